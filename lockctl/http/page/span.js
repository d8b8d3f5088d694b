// The span of time that the history covers. It is a part of the page's address.

import { element, link, patch, place, quiet } from './common.js';

const MINUTE_MS = 60_000;
const DEFAULT_SINCE = '24h';
/** Local hours at which a night begins and ends. */
const [EVENING, MORNING] = [18, 8];
const DAY = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short' });
const DAY_OF_YEAR = new Intl.DateTimeFormat('en-GB', { dateStyle: 'medium' });
const CLOCK = new Intl.DateTimeFormat('en-GB', { timeStyle: 'medium' });
export const ZONE = CLOCK.resolvedOptions().timeZone;

/** @typedef {{since: string, until: string}} Span As `/v1/history` accepts it. An empty end means now. */

/** @param {number} ms */
export const day = (ms) => (new Date(ms).getFullYear() === new Date().getFullYear() ? DAY : DAY_OF_YEAR).format(ms);
/** @param {number} ms */
export const clock = (ms) => CLOCK.format(ms);
/** "27 Dec, 03:00:00" in the browser's time zone. Clients can report any time. @param {number} ms */
export const moment = (ms) => (Number.isNaN(new Date(ms).getTime()) ? 'out of range' : `${day(ms)}, ${clock(ms)}`);

/** @returns {Span} */
export const wantedSpan = () => ({ since: place().get('since') ?? DEFAULT_SINCE, until: place().get('until') ?? '' });

/** In UTC, so that a link means the same in every time zone. @param {number} ms */
export const instant = (ms) => new Date(ms).toJSON()?.replace(/\.\d+/, '') ?? '';

/** A span that shows a record with some time before and after it. @param {{start_ms: number, end_ms: number}} record */
export function around({ start_ms: start, end_ms: end }) {
  const margin = Math.max((end - start) / 2, 5000);
  return { since: instant(start - margin), until: instant(end + margin) };
}

/** @returns {[string, Span][]} */
function presets() {
  const evening = new Date();
  evening.setDate(evening.getDate() - 1);
  return [
    ['1 hour', { since: '1h', until: '' }],
    ['Last night', { since: instant(evening.setHours(EVENING, 0, 0)), until: instant(new Date().setHours(MORNING, 0, 0)) }],
    ['24 hours', { since: DEFAULT_SINCE, until: '' }],
    ['7 days', { since: '7d', until: '' }],
    ['30 days', { since: '30d', until: '' }],
  ];
}

/** @param {number} ms */
const inputValue = (ms) => instant(ms - new Date(ms).getTimezoneOffset() * MINUTE_MS).slice(0, 16);

/**
 * Fills an element with the choice of the span. Returns the function that updates it with an answer's span.
 * @param {HTMLElement} target
 * @returns {(answer?: {since_ms: number, until_ms: number}) => void}
 */
export function spanChoice(target) {
  const choices = element('nav', { className: 'choices', ariaLabel: 'Time range' });
  const [from, to] = ['From', 'To'].map((ariaLabel) => element('input', { type: 'datetime-local', required: true, ariaLabel }));
  const form = element('form', {}, from, quiet('to'), to, element('button', {}, 'Show'), quiet(ZONE));
  let isEdited = false;
  form.addEventListener('input', () => {
    isEdited = true;
    to.setCustomValidity(to.value > from.value ? '' : 'The end must be after the start.');
  });
  form.addEventListener('submit', (event) => {
    event.preventDefault();
    location.hash = link({ since: instant(Date.parse(from.value)), until: instant(Date.parse(to.value)) });
  });
  addEventListener('hashchange', () => {
    isEdited = false;
    to.setCustomValidity('');
  });
  target.append(choices, form);
  return (answer) => {
    const { since, until } = wantedSpan();
    patch(choices, presets().map(([title, span]) =>
      element('a', { href: link(span), ariaCurrent: span.since === since && span.until === until ? 'true' : null }, title)));
    if (!answer || isEdited || form.matches(':focus-within')) return;
    [from.value, to.value] = [inputValue(answer.since_ms), inputValue(answer.until_ms + MINUTE_MS - 1)];
  };
}
