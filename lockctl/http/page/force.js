// The form that takes a lock or permit away from its holder.

import { $, Failure, age, asNoun, ask, isOutage, report, rescueFocus, write } from './common.js';
import { problemWithToken } from './sign-in.js';

/** @import { Client, Resource } from './common.js' */
/**
 * @typedef {{holder: string, borrower: number | null}} Reservation
 * @typedef {Client & {token: number, blocked_ms?: number | null, reservation?: Reservation}} Holder
 * @typedef {Resource & {holders: Holder[] | null, reservations: Reservation[], parked?: object}} State Without holders while it loads.
 * @typedef {{token: number, names: string, isReservation: boolean}} Grant What the operator wants to end.
 * @typedef {{grant: Grant, text: string, status: 'sending' | 'done' | 'unknown', withheldMs?: number | null}} Result
 */

const form = /** @type {HTMLFormElement} */ ($('force'));
const field = /** @type {HTMLInputElement} */ ($('force-token'));

/** @type {State} */
let state = { kind: '', name: '', holders: null, reservations: [] };
/** The grant for which the form is open. @type {Grant | null} */
let chosen = null;
/** The latest request for each name that was not rejected. @type {Map<string, Result>} */
const results = new Map();

/** @param {Resource} resource */
const keyOf = ({ kind, name }) => `${kind} ${name}`;
/** Shared holders can have the same token. @param {number} token */
const holdersWith = (token) => (state.holders ?? []).filter((it) => it.token === token);
/** @param {Holder[]} holders */
const namesOf = (holders) =>
  holders.map((it) => it.reservation?.holder ?? `${asNoun(it.client)} on ${it.host}`).join(', ');

/** What follows if the operator confirms. @param {Holder[]} losers */
function consequence(losers) {
  if (state.parked) return 'The lock is being transferred to another client, which will no longer be able to claim it.';
  if (losers[0].reservation) {
    return 'The reservation will end immediately, or within about 15 minutes if an HTTP client may still be relying '
      + 'on it. The holder is not notified, and can make a new reservation.';
  }
  if (losers.length !== state.holders?.length) return 'The other holders are not affected.';
  const lender = state.reservations.find((it) => it.borrower === losers[0].session);
  const next = lender ? `The lock returns to ${lender.holder}’s reservation` : 'The next client can acquire it';
  return `${next} once the holder acknowledges the forced release or its lease expires.`;
}

/** @param {Grant} grant */
const goneText = ({ names, token }) => `“${state.name}” is no longer held by ${names} with token ${token}.`;

/**
 * When the lock will become available. That only applies while the former holder is still listed.
 * @param {Result} result
 */
function forecast({ grant, withheldMs = null }) {
  const [holder] = holdersWith(grant.token);
  if (!holder || withheldMs === null) return '';
  const left = age(holder.blocked_ms ?? withheldMs);
  if (grant.isReservation) {
    return ` It will become available within ${left}, once no HTTP client can still be relying on it.`;
  }
  return ` It will become available as soon as that client responds, or in ${left} if it does not.`;
}

/** @param {Result} result */
function resultText(result) {
  const { grant, text, status } = result;
  const isSettled = status === 'unknown' && state.holders !== null && holdersWith(grant.token).length === 0;
  return isSettled ? `The forced release was never confirmed, but ${goneText(grant)}` : text + forecast(result);
}

function show() {
  const result = results.get(keyOf(state));
  write($('force-result'), result ? resultText(result) : '');
  $('force-result').className = `notice ${result?.status ?? ''}`;
  [form.hidden, form.inert] = [chosen === null, result?.status === 'sending'];
  if (chosen === null || form.inert) return;
  const losers = holdersWith(chosen.token);
  const isGone = losers.length === 0;
  // The request names the token, so it could not affect a later holder.
  write($('force-text'), isGone ? `The holder has changed: ${goneText(chosen)} Check the holders above.`
    : `This will take “${state.name}” away from ${namesOf(losers)}. ${consequence(losers)}`);
  [$('force-fields').hidden, $('force-confirm').hidden] = [isGone, isGone];
  // Closing the form does not stop an earlier request.
  write($('force-cancel'), isGone || result?.status === 'unknown' ? 'Close' : 'Keep it');
  if (isGone) rescueFocus($('force-cancel'));
}

/** @param {Grant | null} grant */
function choose(grant) {
  chosen = grant;
  form.reset();
  write($('force-problem'), '');
  show();
}

/** @param {State} current */
export function updateForce(current) {
  state = current;
  if (current.holders !== null) return show();
  // Reopening the details dismisses a success, but not a request that may still take effect.
  if (results.get(keyOf(state))?.status === 'done') results.delete(keyOf(state));
  choose(null);
}

/**
 * Sends the request. It throws only if the request was definitely not executed.
 * @param {Resource} resource
 * @param {Grant} grant
 * @returns {Promise<Result>}
 */
async function send({ kind, name }, grant) {
  try {
    /** @type {{ended: {withheld_ms: number | null}[]}} */
    const { ended: [{ withheld_ms: withheldMs }] } = await ask('v1/force-release', { token: field.value, body: { kind, name, token: grant.token } });
    report(`“${name}” was taken from ${grant.names}`);
    const text = `This ${kind === 'lock' ? 'lock' : 'permit'} was taken from ${grant.names}.`;
    return { grant, status: 'done', text, withheldMs };
  } catch (error) {
    if (!isOutage(error) || (error instanceof Failure && error.outcome === 'not_executed')) throw error;
    const silent = error instanceof Failure && error.outcome ? 'cluster' : 'service';
    report(`Outcome unknown: “${name}” may have been taken from ${grant.names}`);
    return { grant, status: 'unknown', text: `The outcome is unknown: the ${silent} did not confirm the forced release, but it may still `
      + `take effect and cannot be cancelled. Once the ${silent} responds, check whether ${grant.names} is still listed as a holder.` };
  }
}

$('details-content').addEventListener('click', ({ target }) => {
  if (!(target instanceof HTMLButtonElement && target.matches('.take'))) return;
  const token = Number(target.value);
  const holders = holdersWith(token);
  if (results.get(keyOf(state))?.status === 'done') results.delete(keyOf(state));
  choose({ token, names: namesOf(holders), isReservation: holders.some((it) => it.reservation) });
  field.focus();
});

$('force-cancel').addEventListener('click', () => {
  const opener = [...$('details-content').querySelectorAll('button')].find((it) => Number(it.value) === chosen?.token);
  choose(null);
  rescueFocus(opener ?? $('details-content'));
});
$('details').addEventListener('close', () => choose(null));

form.addEventListener('submit', async (event) => {
  event.preventDefault();
  if (chosen === null || form.inert) return;
  const [resource, grant, key] = [state, chosen, keyOf(state)];
  const earlier = results.get(key);
  results.set(key, { grant, status: 'sending', text: `Taking “${resource.name}” from ${grant.names} …` });
  show();
  try {
    results.set(key, await send(resource, grant));
    if (chosen === grant) chosen = null;
    form.reset();
  } catch (error) {
    if (earlier) results.set(key, earlier);
    else results.delete(key);
    if (chosen === grant) write($('force-problem'), problemWithToken(error));
    else report(`Could not take “${resource.name}” from ${grant.names}: ${problemWithToken(error)}`);
  }
  show();
  if (chosen === grant) field.select();
  else if (keyOf(state) === key) $('force-result').scrollIntoView({ block: 'nearest' });
  // The form lost the focus when it became inert.
  rescueFocus(chosen === grant ? field : $('force-result'));
});
