// One lock or semaphore: its holders, waiters and recent changes.

import { showChain } from './blockers.js';
import {
  $, NO_DETAILS, age, ask, element, firstItems, isOutage, link, patch, pill, place, problemOf, quiet, rescueFocus,
  showForced, term, who, whom,
} from './common.js';
import { updateForce } from './force.js';
import { updateHistory } from './history.js';
import { updateJob } from './jobs.js';
import { markEmpty, markOld, markUpdated } from './outage.js';

const PARTIES_SHOWN = 50;
const CHANGES = {
  granted: 'Granted to',
  waiting: 'Requested by',
  released: 'Released by',
  lost: 'Lost by',
  left: 'Request withdrawn by',
  published: 'New value from',
  downgraded: 'Made shared by',
};

/** The lock or semaphore on the page, and whether its state has been loaded. */
let shown = null;

const spanInAddress = () => ({ since: place().get('since'), until: place().get('until') });
/** The span of the list behind the details. A zoom in the timeline ends with the details. */
let listSpan = {};

/** The lock or semaphore that the address of the page names. */
function wanted() {
  const kind = ['lock', 'semaphore'].find((it) => place().has(it));
  return kind ? { kind, name: place().get(kind) } : null;
}

const isSame = (one, other) => one?.kind === other?.kind && one?.name === other?.name;
const share = (it) => it.mode ?? `weight ${it.weight} of ${it.limit}${it.slot === null ? '' : `, slot ${it.slot}`}`;

function section(title, parties, show) {
  if (parties.length === 0) return [];
  return [element('h3', {}, title), element('ol', {}, ...firstItems(parties, PARTIES_SHOWN, show))];
}

function showHolder(it) {
  const value = it.value ? [element('br'), quiet('Value: '), it.value] : [];
  return element('li', { className: 'holder' },
    element('span', {}, who(it), ` for ${age(it.since_ms)}, ${share(it)}, token ${it.token}`,
      ...showForced(it), ...value),
    element('button', { type: 'button', className: 'take', value: it.token }, 'Take away …'));
}

function showParked({ sender, left_ms: leftMs }) {
  return element('p', { className: 'notice' }, 'Parked by ', who(sender), `. It will be released in ${age(leftMs)} unless a client claims its transfer ticket.`);
}

function showReservation(it) {
  const text = (content) => element('span', { className: 'client' }, content);
  return element('li', { className: 'reservation' }, text(it.holder), ...(it.identity ? [' ', quiet('of ', text(it.identity))] : []),
    `, made ${age(it.since_ms)} ago, id ${it.id} `, term(it), ...(it.borrower === null ? [] : [' ', pill('', 'borrowed')]),
    ...(it.note ? [element('br'), quiet('Note: '), text(it.note)] : []));
}

function showHistory({ changes, watched_ms: watchedMs }) {
  const items = changes.map((it) => element('li', {},
    element('span', { className: 'ago' }, `${age(it.ago_ms)} ago`),
    `${CHANGES[it.change] ?? it.change} `, whom(it.by)));
  if (items.length === 0) return [];
  const note = `This list covers the last ${age(watchedMs)}, because changes are only tracked while this page is in use.`;
  return [element('h3', {}, 'Recent changes'), element('ol', {}, ...items), element('p', { className: 'quiet' }, note)];
}

export async function updateDetails() {
  const asked = wanted();
  if (!asked) {
    listSpan = spanInAddress();
    return $('details').close();
  }
  if (!isSame(asked, shown)) {
    shown = { ...asked, isLoaded: false };
    patch($('details-name'), [quiet(asked.kind === 'lock' ? 'Lock ' : 'Semaphore '), element('span', { className: 'client' }, asked.name)]);
    patch($('details-content'), ['Loading']);
    patch($('details-history'), []);
    markEmpty('details');
    updateForce({ ...asked, holders: null, reservations: [] });
  }
  if (!$('details').open) $('details').showModal();
  updateJob(asked);
  updateHistory(asked);
  const [list, query] = [`${asked.kind}s`, new URLSearchParams(asked)];
  const named = new URLSearchParams({ name: asked.name });
  // The responses can be far apart during an outage, so the time of the last one says nothing about the others.
  const askedMs = Date.now();
  const [state, reserved, why, changes] = await Promise.allSettled(
    [`${list}?${named}`, `reservations?${named}&limit=1000`, `why?${query}`, `changes?${query}`].map((path) => ask(`v1/${path}`)));
  if (!isSame(asked, shown)) return;
  const failure = state.reason ?? reserved.reason;
  markOld('details', Boolean(failure));
  if (failure && shown.isLoaded && isOutage(failure)) return;
  shown.isLoaded = !failure;
  if (failure) {
    markEmpty('details');
    return patch($('details-content'), [element('p', { className: 'problem' }, problemOf(failure))]);
  }
  markUpdated('details', askedMs);
  const { holders: listed = [], waiters = [], parked } = state.value[list][0] ?? {};
  const reservations = reserved.value.reservations.filter((it) => it.kind === asked.kind);
  const holders = listed.map((it) => ({ ...it, reservation: reservations.find(({ id }) => id === it.session) }));
  updateForce({ ...asked, holders, reservations, parked });
  patch($('details-content'), [
    element('div', {}, ...(parked ? [showParked(parked)] : [])),
    element('div', {}, ...section('Reservations', reservations, showReservation)),
    element('div', {}, ...(why.value ? showChain(why.value, holders) : [element('p', { className: 'problem' }, `Cannot load the chain of waits: ${problemOf(why.reason)}`)])),
    element('div', {}, ...(holders.length > 0 ? section('Holders', holders, showHolder) : [element('p', {}, 'There are no holders at the moment.')])),
    ...section('Waiters, in order', waiters, (it) => element('li', {}, who(it), ` for ${age(it.since_ms)}, ${share(it)}`)),
  ]);
  if (changes.value) patch($('details-history'), showHistory(changes.value));
}

addEventListener('hashchange', updateDetails);

$('details').addEventListener('close', () => {
  if ($('details').open) return;
  if (isSame(wanted(), shown)) history.replaceState(null, '', link({ ...NO_DETAILS, ...listSpan }));
  // The browser returns the focus to the link that opened the details, but an update may have replaced that link.
  const sameName = [...$('lists').querySelectorAll('a.name')].find((it) => it.textContent === shown?.name);
  rescueFocus(sameName ?? $('lists'));
  shown = null;
});
