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

class Failure extends Error {
  constructor(status, reason) {
    super(reason);
    this.status = status;
  }
}

export async function ask(path, options = {}) {
  const token = sessionStorage.getItem(TOKEN);
  const headers = { ...(token && { Authorization: `Bearer ${token}` }), ...options.headers };
  const response = await fetch(path, { ...options, headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
  const answer = await response.json();
  if (response.status === 401 && !options.headers) $('sign-in').open || $('sign-in').showModal();
  if (!response.ok) throw new Failure(response.status, answer.error);
  return answer;
}

/** "12 s", "7m 5s", "3h 20m", "2d 4h". */
export function age(ms) {
  const s = Math.floor(ms / 1000);
  if (s < 1) return '<1 s';
  if (s < 60) return `${s} s`;
  if (s < 3600) return `${Math.floor(s / 60)}m ${s % 60}s`;
  if (s < 86_400) return `${Math.floor(s / 3600)}h ${Math.floor((s % 3600) / 60)}m`;
  return `${Math.floor(s / 86_400)}d ${Math.floor((s % 86_400) / 3600)}h`;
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

/** Gives `target` these children. It keeps the nodes that exist, and with them the focus and the selected text. */
export function patch(target, children) {
  const wanted = [...element('div', {}, ...children).childNodes];
  wanted.forEach((node, index) => {
    const old = target.childNodes[index];
    if (!old) target.append(node);
    else if (old.nodeType === Node.TEXT_NODE && node.nodeType === Node.TEXT_NODE) write(old, node.textContent);
    else if (old.cloneNode().isEqualNode(node.cloneNode())) patch(old, [...node.childNodes]);
    else old.replaceWith(node);
  });
  while (target.childNodes.length > wanted.length) target.lastChild.remove();
}

export const quiet = (...children) => element('span', { className: 'quiet' }, ...children);
export const pill = (kind, text) => element('span', { className: `pill ${kind}` }, text);
export const problemOf = (error) => (error.status ? error.message : 'The service does not answer.');

/** A session with its host and process. */
export const who = (it) => element('span', { className: 'who' },
  element('span', { className: 'client' }, it.client), ' ', quiet(`on ${it.host}, pid\u00a0${it.pid}`));

/** The rest of a reservation's term. */
export function term({ left_ms: leftMs, forced }) {
  if (forced) return pill('bad', `taken by force, ends in ${age(leftMs)}`);
  return pill('', leftMs === null ? 'no end' : `${age(leftMs)} left`);
}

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

/** A link to the details of a lock or semaphore. */
export const nameLink = ({ kind, name }) =>
  element('a', { className: 'name', href: link({ lock: '', semaphore: '', [kind]: name }) }, name);
