// What all parts of the page use: requests, elements, times, and the address of the page.
// All text from the cluster is set as text nodes, so it stays text.

const UPDATE_MS = 1000;
const TIMEOUT_MS = 10_000;
const EVENTS_MAX = 8;
export const TOKEN = 'plumeria-token';

export const $ = (id) => document.getElementById(id);

export function element(tag, properties = {}, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
}

/** Changes the document only if the text is another one. */
export function write(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

/** An error response. `outcome` is set if the service says what became of a change. */
export class Failure extends Error {
  constructor(status, { error, outcome }) {
    super(error);
    Object.assign(this, { status, outcome });
  }
}

/** Sends a request with the tab's access token, or with one that the user has just entered. A body makes it a POST. */
export async function ask(path, { token: entered, body } = {}) {
  const token = entered?.trim() ?? sessionStorage.getItem(TOKEN);
  // The service accepts only ASCII, and with other characters fetch would fail as if the network were down.
  if (/[^ -~]/.test(token ?? '')) throw new Failure(401, { error: 'the access token is wrong' });
  const headers = { ...(token && { Authorization: `Bearer ${token}` }), ...(body && { 'Content-Type': 'application/json' }) };
  const method = body ? 'POST' : 'GET';
  const response = await fetch(path, { method, headers, body: JSON.stringify(body), signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (response.ok) return response.json();
  const answer = await response.json().catch(() => null);
  // A response to a request from before the sign-in says nothing about the new token.
  const needsToken = response.status === 401 && entered === undefined && token === sessionStorage.getItem(TOKEN);
  if (needsToken && !$('sign-in').open) $('sign-in').showModal();
  const ofProxy = { error: `a proxy in front of the service responded with status ${response.status}` };
  throw new Failure(response.status, typeof answer?.error === 'string' ? answer : ofProxy);
}

/** Whether the cluster or the service did not answer, as opposed to rejecting the request. */
export const isOutage = (error) => !(error.status < 500);

/** "12 s", "7 min 5 s", "3 h", "2 days 4 h". */
export function age(ms) {
  const s = Math.floor(ms / 1000);
  const [minutes, hours, days] = [60, 3600, 86_400].map((unit) => Math.floor(s / unit));
  const rest = (value, unit) => (value > 0 ? ` ${value} ${unit}` : '');
  if (s < 1) return '<1 s';
  if (minutes < 1) return `${s} s`;
  if (hours < 1) return `${minutes} min${rest(s % 60, 's')}`;
  if (days < 1) return `${hours} h${rest(minutes % 60, 'min')}`;
  return `${count(days, 'day')}${rest(hours % 24, 'h')}`;
}

export const number = (value) => (value === null || value === undefined ? '–' : value.toLocaleString('en'));
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? '' : 's'}`;

export function report(text) {
  const at = new Date();
  const time = element('time', { dateTime: at.toISOString() }, at.toLocaleTimeString('en-GB'));
  $('events').prepend(element('li', {}, time, text));
  while ($('events').children.length > EVENTS_MAX) $('events').lastElementChild.remove();
}

/** Updates while the page can be seen. */
export async function follow(update, pauseMs = UPDATE_MS) {
  for (;;) {
    if (!document.hidden) await update();
    await new Promise((resolve) => { setTimeout(resolve, pauseMs); });
  }
}

function reuseNodes(target, wanted) {
  wanted.forEach((node, index) => {
    const old = target.childNodes[index];
    if (!old) target.append(node);
    else if (old.nodeType === Node.TEXT_NODE && node.nodeType === Node.TEXT_NODE) write(old, node.textContent);
    else if (old.cloneNode().isEqualNode(node.cloneNode())) reuseNodes(old, [...node.childNodes]);
    else old.replaceWith(node);
  });
  while (target.childNodes.length > wanted.length) target.lastChild.remove();
}

/**
 * Focuses `target` if the focused element has been removed or hidden. Otherwise a keyboard user would have to start
 * again from the top of the page.
 * @param {HTMLElement | null | undefined} target
 * @param {FocusOptions} [options]
 */
export function rescueFocus(target, options) {
  const focused = document.activeElement;
  if (focused === document.body || focused.getClientRects().length === 0) target?.focus(options);
}

/**
 * Gives `target` these children. It keeps the nodes that exist, and with them the selected text. The focus follows its
 * link or button, even if that moves to another row. If it disappears, the surrounding region gets the focus.
 */
export function patch(target, children) {
  const describe = (it) => JSON.stringify([it.tagName, it.className, it.title, it.value, it.textContent]);
  const focused = target.contains(document.activeElement) ? describe(document.activeElement) : null;
  const alike = () => (focused ? [...target.querySelectorAll('a, button')].filter((it) => describe(it) === focused) : []);
  const index = alike().indexOf(document.activeElement);
  reuseNodes(target, [...element('div', {}, ...children).childNodes]);
  alike()[index]?.focus({ preventScroll: true });
  if (focused) rescueFocus(target.closest('[tabindex]'), { preventScroll: true });
}

export const quiet = (...children) => element('span', { className: 'quiet' }, ...children);
export const pill = (kind, text) => element('span', { className: `pill ${kind}` }, text);
export function problemOf(error) {
  if (error.status === 401) return 'Sign in with the access token.';
  return error.status ? error.message : 'The service is not responding.';
}

/** A session with its host and process. */
export const who = (it) => element('span', { className: 'who' },
  element('span', { className: 'client' }, it.client), ' ', quiet(`on ${it.host}, pid\u00a0${it.pid}`));

/**
 * A holder's name for use after a word such as "by" or "behind". The cluster calls the holders that have no process
 * "reserved by Ann" and "parked for 10m by web", which only read well on their own.
 * @param {string} client
 */
export const asNoun = (client) => client.replace(/^reserved by /, 'a reservation for ')
  .replace(/^parked for /, 'a transfer parked for ');

/** Like `who`, but within a sentence. @param {import('./common.js').Client} it */
export const whom = (it) => who({ ...it, client: asNoun(it.client) });

/** The rest of a reservation's term. */
export function term({ left_ms: leftMs, forced }) {
  if (forced) return pill('bad', `taken by force, ends in ${age(leftMs)}`);
  return pill('', leftMs === null ? 'never expires' : `${age(leftMs)} left`);
}

/**
 * Marks a holder whose lock or permit was taken away, but who still blocks it.
 * @param {{blocked_ms?: number | null}} holder
 */
export const showForced = ({ blocked_ms: blockedMs = null }) =>
  (blockedMs === null ? [] : [' ', pill('bad', `taken by force, available within ${age(blockedMs)}`)]);

/**
 * The words of a search, without the labels and punctuation that come with text copied from the page, such as
 * "backup on db1, pid 4242".
 */
export const searchWords = (text) => text.replace(/(^|\s)(on(?=\s+\S)|(pid|session)(?=\s+\d))/gi, ' ').split(/\s+/)
  .map((word) => word.replace(/^[“(]+|[”),;.]+$/g, '') || word).filter(Boolean);

/** What the page shows is in its address, so every view has a link. */
export const place = () => new URLSearchParams(location.hash.slice(1));

/** The address of this page with some parts changed. An empty value removes its part. */
export function link(changes) {
  const parts = place();
  for (const [key, value] of Object.entries(changes)) {
    if (value) parts.set(key, value);
    else parts.delete(key);
  }
  return `#${parts}`;
}

/** The changes to the address that close the details. */
export const NO_DETAILS = { lock: '', semaphore: '', page: '', record: '', all: '' };

/** A link to the details of a lock or semaphore. */
export const nameLink = ({ kind, name }) =>
  element('a', { className: 'name', href: link({ ...NO_DETAILS, [kind]: name }) }, name);

/** List items for the first entries, followed by a link that shows the others too. */
export function firstItems(entries, limit, show) {
  if (entries.length <= limit || place().has('all')) return entries.map(show);
  const all = element('a', { className: 'all', href: link({ all: 'true' }) }, `Show all ${number(entries.length)}`);
  return [...entries.slice(0, limit).map(show), element('li', {}, all)];
}
