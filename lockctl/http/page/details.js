// One lock or semaphore: its holders, waiters and recent changes, and its forced release.

import { showChain } from './blockers.js';
import { $, age, ask, element, link, number, patch, pill, place, problemOf, quiet, report, term, who, write } from './common.js';
import { updateHistory } from './history.js';
import { updateJob } from './jobs.js';

const PARTIES_SHOWN = 20;
const CHANGES = {
  granted: 'Granted to',
  waiting: 'Requested by',
  released: 'Released by',
  lost: 'Lost by',
  left: 'Request withdrawn by',
  published: 'New value from',
  downgraded: 'Made shared by',
};

/** The lock or semaphore on the page, with its holders. */
let shown = null;
/** The holders that lose it if the operator confirms. They all have one token. */
let losers = [];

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
  const rest = parties.length - PARTIES_SHOWN;
  return [element('h3', {}, title), element('ol', {}, ...parties.slice(0, PARTIES_SHOWN).map(show),
    ...(rest > 0 ? [element('li', {}, quiet(`and ${number(rest)} more`))] : []))];
}

function showHolder(it) {
  const value = it.value ? [element('br'), quiet('Value: '), it.value] : [];
  return element('li', { className: 'holder' },
    element('span', {}, who(it), ` for ${age(it.since_ms)}, ${share(it)}, token ${it.token}`, ...value),
    element('button', { type: 'button', className: 'take', value: it.token }, 'Take away …'));
}

function showParked({ sender, left_ms: leftMs }) {
  return element('p', { className: 'notice' }, 'Parked by ', who(sender), `. It is released in ${age(leftMs)} unless its ticket is claimed.`);
}

function showReservation(it) {
  const text = (content) => element('span', { className: 'client' }, content);
  return element('li', { className: 'reservation' }, text(it.holder), ...(it.identity ? [' ', quiet('of ', text(it.identity))] : []),
    `, made ${age(it.since_ms)} ago, id ${it.id} `, term(it), ...(it.borrower === null ? [] : [' ', pill('', 'borrowed')]),
    ...(it.note ? [element('br'), quiet('Note: '), text(it.note)] : []));
}

function showHistory({ changes, watched_ms: watchedMs }) {
  const items = changes.map((it) => element('li', {},
    element('span', { className: 'ago' }, `${age(it.ago_ms)} ago`), `${CHANGES[it.change] ?? it.change} `, who(it.by)));
  if (items.length === 0) return [];
  const note = `The service records changes while this page is in use, without a gap for the last ${age(watchedMs)}.`;
  return [element('h3', {}, 'Recent changes'), element('ol', {}, ...items), element('p', { className: 'quiet' }, note)];
}

export async function updateDetails() {
  const asked = wanted();
  if (!asked) {
    listSpan = spanInAddress();
    return $('details').close();
  }
  if (!isSame(asked, shown)) {
    shown = { ...asked, holders: [] };
    patch($('details-name'), [quiet(asked.kind === 'lock' ? 'Lock ' : 'Semaphore '), element('span', { className: 'client' }, asked.name)]);
    patch($('details-content'), ['Loading']);
    patch($('details-history'), []);
    [$('force').hidden, $('force-done').hidden] = [true, true];
  }
  if (!$('details').open) $('details').showModal();
  updateJob(asked);
  updateHistory(asked);
  const [list, query] = [`${asked.kind}s`, new URLSearchParams(asked)];
  const named = new URLSearchParams({ name: asked.name });
  const [state, reserved, why, changes] = await Promise.allSettled(
    [`${list}?${named}`, `reservations?${named}&limit=1000`, `why?${query}`, `changes?${query}`].map((path) => ask(`v1/${path}`)));
  if (!isSame(asked, shown)) return;
  const failure = state.reason ?? reserved.reason;
  if (failure) return patch($('details-content'), [element('p', { className: 'problem' }, problemOf(failure))]);
  const { holders = [], waiters = [], parked } = state.value[list][0] ?? {};
  shown.parked = parked;
  shown.reservations = reserved.value.reservations.filter((it) => it.kind === asked.kind);
  shown.holders = holders.map((it) => ({ ...it, reservation: shown.reservations.find(({ id }) => id === it.session) }));
  patch($('details-content'), [
    element('div', {}, ...(parked ? [showParked(parked)] : [])),
    element('div', {}, ...section('Reservations', shown.reservations, showReservation)),
    element('div', {}, ...(why.value ? showChain(why.value) : [])),
    element('div', {}, ...(holders.length > 0 ? section('Holders', holders, showHolder) : [element('p', {}, 'No session holds it now.')])),
    ...section('Waiters, in order', waiters, (it) => element('li', {}, who(it), ` for ${age(it.since_ms)}, ${share(it)}`)),
  ]);
  if (changes.value) patch($('details-history'), showHistory(changes.value));
}

addEventListener('hashchange', updateDetails);

$('details').addEventListener('close', () => {
  if ($('details').open) return;
  if (isSame(wanted(), shown)) history.replaceState(null, '', link({ lock: '', semaphore: '', page: '', ...listSpan }));
  shown = null;
});

const nameLosers = () => losers.map((it) => it.reservation?.holder ?? `${it.client} on ${it.host}`).join(', ');
const othersKeepIt = () => shown.holders.some((it) => it.token !== losers[0].token);

/** What follows if the operator confirms. */
function consequence() {
  if (shown.parked) return 'Its ticket becomes invalid at once.';
  if (losers[0].reservation) {
    return 'The reservation ends at once, or within about 15 minutes if an HTTP caller was promised that time. '
      + 'Its holder is not notified, and can reserve it again.';
  }
  if (othersKeepIt()) return 'The other holders keep it.';
  const lender = shown.reservations.find((it) => it.borrower === losers[0].session);
  const next = lender ? `The reservation of ${lender.holder} stays, and gets it back` : 'The next client gets it';
  return `${next} when the loss is confirmed, or when the lease of the holder has ended.`;
}

$('details-content').addEventListener('click', ({ target }) => {
  if (!target.matches('.take')) return;
  losers = shown.holders.filter((it) => `${it.token}` === target.value);
  write($('force-text'), `This takes “${shown.name}” from ${nameLosers()}. ${consequence()}`);
  write($('force-problem'), '');
  [$('force').hidden, $('force-done').hidden] = [false, true];
  $('force-token').focus();
});

$('force-cancel').addEventListener('click', () => {
  $('force').hidden = true;
});

$('force').addEventListener('submit', async (event) => {
  event.preventDefault();
  const { kind, name } = shown;
  const headers = { Authorization: `Bearer ${$('force-token').value}`, 'Content-Type': 'application/json' };
  const body = JSON.stringify({ kind, name, token: losers[0].token });
  try {
    const { ended } = await ask('v1/force-release', { method: 'POST', headers, body });
    const withheldMs = ended[0].withheld_ms;
    const [what, when] = losers[0].reservation ? ['reservation', 'its promised time is over'] : ['grant', 'the loss is confirmed'];
    const next = withheldMs === null ? `The ${what} has ended.` : `The ${what} ends when ${when}, in ${age(withheldMs)} at the latest.`;
    $('force-token').value = '';
    report(`“${name}” was taken from ${nameLosers()}`);
    write($('force-done'), `This ${kind === 'lock' ? 'lock' : 'permit'} was taken from ${nameLosers()}. ${next}`);
    [$('force').hidden, $('force-done').hidden] = [true, false];
  } catch (error) {
    write($('force-problem'), error.status === 401 ? 'This is not the token of the service.' : error.message);
  }
});
