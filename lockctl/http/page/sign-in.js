// The dialog that asks for the access token. The tab stores a token only after the service has accepted it.

import { $, Failure, TOKEN, ask, problemOf, write } from './common.js';

const dialog = /** @type {HTMLDialogElement} */ ($('sign-in'));
const field = /** @type {HTMLInputElement} */ ($('sign-in-token'));

/** What to say about a failed request with a token that the user has entered. @param {unknown} error */
export const problemWithToken = (error) =>
  (error instanceof Failure && error.status === 401 ? 'That is not this service’s access token.' : problemOf(error));

/** @param {() => void} onSuccess */
export function handleSignIn(onSuccess) {
  $('sign-in-form').addEventListener('submit', async (event) => {
    event.preventDefault();
    const token = field.value.trim();
    write($('sign-in-problem'), '');
    try {
      await ask('v1/status', { token });
    } catch (error) {
      field.select();
      return write($('sign-in-problem'), problemWithToken(error));
    }
    sessionStorage.setItem(TOKEN, token);
    field.value = '';
    dialog.close();
    onSuccess();
  });
}
