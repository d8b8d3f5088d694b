// The lists of locks, jobs, waits and sessions. The service searches and sorts, and the page shows one part.

import {
  $, age, ask, count, element, link, nameLink, number, patch, pill, place, problemOf, searchWords, showForced, term,
  who,
} from './common.js';
import { updateElsewhere } from './elsewhere.js';
import { JOBS } from './jobs.js';
import { markEmpty, markOld, markUpdated } from './outage.js';
import { wantedSpan } from './span.js';
import { WAITS } from './waits.js';

const PAGE = 50;
/** Pause in typing after which the search begins. */
const TYPING_MS = 150;
/** How long the previous rows may stay while another list or search loads, so that fast responses do not flicker. */
const LOADING_MS = 200;
const READING = 'The service is still loading all locks. For now, the list shows only those with waiters.';

const line = (...children) => element('p', {}, ...children);
const small = (text) => element('p', { className: 'quiet small' }, text);
const more = (shown, all) => (all > shown ? [small(`and ${number(all - shown)} more`)] : []);
/** A search can skip waiters. Then each one shows its position in the queue. */
const position = ({ waiters }, waiter) => (waiters.at(-1).position > waiters.length ? [`${number(waiter.position)}. `] : []);

function state(row) {
  if (row.kind === 'semaphore') return `${number(row.used)} of ${number(row.limit)} used`;
  if (row.holder_count === 0) return 'No holder';
  if (row.holders.filter((it) => 'blocked_ms' in it).length === row.holder_count) return 'Taken by force';
  const reservation = row.holders.find((it) => it.reservation)?.reservation;
  if (reservation) return reservation.borrower === null ? 'Reserved' : 'Reserved, borrowed';
  return (row.use === 'in_use' ? 'In use' : 'Held') + (row.mode === 'shared' ? ', shared' : '');
}

function showHolder(it) {
  const { reservation, waits_for: wanted } = it;
  const lender = reservation?.borrower ? [element('br'), 'borrowed from ',
    element('span', { className: 'client' }, [reservation.holder, reservation.note].filter(Boolean).join(': '))] : [];
  const wait = wanted ? [element('br'), pill('warn', 'waiting'), ' for ', Object.assign(nameLink(wanted), { title: 'Show who is blocking it' })] : [];
  return line(who(it), ...showForced(it), ...lender, ...(reservation ? [' ', term(reservation)] : []), ...wait);
}

/** Each column has a title, a class, the cell's content, and its order with that order's direction. */
const LISTS = {
  locks: {
    title: 'Locks and semaphores',
    sort: 'waiting',
    empty: ['No locks are held. To acquire one, run:', 'lockctl run demo -- sleep 60'],
    columns: [
      { title: 'Name', sort: ['name', 'ascending'], cell: (row) => [
        nameLink(row), ...(row.kind === 'semaphore' ? [' ', pill('', 'semaphore')] : []), ...(row.value ? [small(row.value)] : [])] },
      { title: 'State', kind: 'short', cell: (row) => [state(row)] },
      { title: 'Holder', sort: ['holder', 'ascending'], cell: (row) => [...row.holders.map(showHolder), ...more(row.holders.length, row.holder_count)] },
      { title: 'Held for', kind: 'number', sort: ['time', 'descending'],
        cell: (row) => row.holders.map((it) => line(age(it.since_ms))) },
      { title: 'Waiting', sort: ['waiting', 'descending'], cell: (row) => [
        ...row.waiters.map((it) => line(...position(row, it), who(it), ' ', pill('warn', age(it.since_ms)))), ...more(row.waiters.length, row.waiter_count)] },
    ],
  },
  jobs: JOBS,
  waits: WAITS,
  sessions: {
    title: 'Sessions',
    sort: 'waiting',
    empty: ['There are no sessions.'],
    columns: [
      { title: 'Client', sort: ['name', 'ascending'], cell: (row) => [
        element('a', { href: `#${new URLSearchParams({ text: `session:${row.session}` })}`, title: 'Show its locks' }, who(row))] },
      { title: 'Session', kind: 'number', cell: (row) => [`${row.session}`] },
      { title: 'Locks', kind: 'number', sort: ['holder', 'descending'], cell: (row) => [number(row.locks)] },
      { title: 'Permits', kind: 'number', cell: (row) => [number(row.permits)] },
      { title: 'Waits for', kind: 'number', sort: ['waiting', 'descending'], cell: (row) => [number(row.waits)] },
      { title: 'Lease', kind: 'number', cell: (row) => [age(row.lease_ms)] },
      { title: 'Lease left', kind: 'number', sort: ['time', 'ascending'],
        cell: (row) => [row.lease_left_ms === null ? pill('bad', 'Dead') : age(row.lease_left_ms)] },
    ],
  },
};

/** The search that the address of the page asks for. */
function wanted() {
  const parts = place();
  if (parts.get('list') === 'marks') parts.set('list', 'jobs');
  const list = Object.hasOwn(LISTS, parts.get('list')) ? parts.get('list') : 'locks';
  const [text, sort] = [parts.get('text') ?? '', parts.get('sort') ?? LISTS[list].sort];
  return { list, text, sort, reverse: parts.has('reverse'), offset: Number(parts.get('offset')) || 0, limit: PAGE };
}

function heading({ title, kind = '', sort: [sort, direction] = [] }, search) {
  if (!sort) return element('th', { className: kind, scope: 'col' }, title);
  const isUsed = sort === search.sort;
  const href = link({ sort, reverse: isUsed && !search.reverse ? 'true' : '', offset: '' });
  const ariaSort = (direction === 'ascending') === search.reverse ? 'descending' : 'ascending';
  return element('th', { className: kind, scope: 'col', ariaSort: isUsed ? ariaSort : null }, element('a', { href }, title));
}

function row(columns, content) {
  const cells = columns.map(({ title, kind = '', cell }) => {
    const made = element('td', { className: kind }, ...cell(content));
    made.dataset.title = title;
    return made;
  });
  return element('tr', { className: content.waiter_count > 0 ? 'contended' : '' }, ...cells);
}

function showEmpty([text, command]) {
  patch($('empty'), command ? [text, element('br'), element('code', {}, command)] : [text]);
  patch($('rows'), []);
  patch($('count'), []);
  [$('table').hidden, $('empty').hidden] = [true, false];
}

function show(search, { rows, total, partial }) {
  const { columns, empty } = LISTS[search.list];
  if (total === 0 && partial) return showEmpty([READING]);
  if (total === 0) return showEmpty(search.text.trim() ? [`Nothing in this list contains “${search.text}”.`] : empty);
  // The list has become shorter.
  if (rows.length === 0) return location.replace(link({ offset: Math.floor((total - 1) / PAGE) * PAGE }));
  patch($('head'), columns.map((column) => heading(column, search)));
  patch($('rows'), rows.map((content) => row(columns, content)));
  const end = search.offset + rows.length;
  const turn = (text, offset) => element('a', { href: link({ offset }) }, text);
  patch($('count'), [
    partial ? READING : total > rows.length ? `${number(search.offset + 1)} to ${number(end)} of ${number(total)}` : count(total, 'row'),
    ...(search.offset > 0 ? [turn('Previous', Math.max(0, search.offset - PAGE))] : []),
    ...(end < total ? [turn('Next', end)] : []),
  ]);
  [$('table').hidden, $('empty').hidden] = [false, true];
}

const wantedQuery = () => JSON.stringify([wanted(), wanted().list === 'waits' && wantedSpan()]);

/** The query whose rows are on the page. */
let shown = null;
/** The list, text and span that the rows or the message on the page belong to. */
let shownSubject = '';

const wantedSubject = () => JSON.stringify([wanted().list, wanted().text, wanted().list === 'waits' && wantedSpan()]);

/** Removes the rows of another list or search, which would otherwise pass for the result of this one. */
function dropOtherRows() {
  if (shownSubject === wantedSubject()) return;
  shownSubject = wantedSubject();
  shown = null;
  markEmpty('list');
  patch($('notes'), []);
  showEmpty(['Loading']);
}

export async function updateList() {
  const search = wanted();
  const query = wantedQuery();
  patch($('tabs'), Object.entries(LISTS).map(([list, { title }]) => element('a', {
    href: link({ list, sort: '', reverse: '', offset: '' }), ariaCurrent: list === search.list ? 'page' : null }, title)));
  $('list-span').hidden = search.list !== 'waits';
  updateElsewhere(search);
  const sent = { ...search, text: searchWords(search.text).join(' ') };
  const asked = LISTS[search.list].find?.(sent) ?? ask(`v1/search?${new URLSearchParams(sent)}`);
  const loading = setTimeout(dropOtherRows, LOADING_MS);
  const [answer, error] = await asked.then((found) => [found], (failure) => [null, failure]);
  clearTimeout(loading);
  if (query !== wantedQuery()) return;
  shownSubject = wantedSubject();
  markOld('list', answer?.stale ?? true);
  if (answer) markUpdated('list', answer.updated_ms);
  else if (query !== shown) markEmpty('list');
  if (answer || query !== shown) patch($('notes'), (answer?.notes ?? []).map((text) => element('p', { className: 'quiet note' }, text)));
  if (answer) show(search, answer);
  else if (query !== shown) showEmpty([problemOf(error)]);
  if (query !== shown) $('window').scrollTop = 0;
  shown = answer || query === shown ? query : null;
}

let typing = null;

$('search').addEventListener('input', () => {
  clearTimeout(typing);
  typing = setTimeout(() => {
    history.replaceState(null, '', link({ text: $('search').value, offset: '' }));
    updateList();
  }, TYPING_MS);
});

addEventListener('hashchange', () => {
  $('search').value = wanted().text;
  updateList();
});

$('search').value = wanted().text;
