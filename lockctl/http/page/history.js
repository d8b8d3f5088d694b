// The history of the lock or semaphore whose details are open.

import { $, count, element, link, number, patch, place, problemOf, quiet, who } from './common.js';
import { VERBS, addressOf, askHistory, duration, longestWaits, omissions, outageNotes, showBlockers, showOutcome, showValue } from './records.js';
import { selectedRun, updateRunWaits } from './runs.js';
import { moment, spanChoice, wantedSpan } from './span.js';
import { showTimeline } from './timeline.js';

/** @import { Resource } from './common.js' */
/** @import { History, HistoryRecord } from './records.js' */

const showSpan = spanChoice($('history-span'));
/** The parameters of the latest request, and its answer if that is on the page. @type {{key: string, history?: History}} */
let shown = { key: '' };

/**
 * For a job, the highlight belongs to the waits of the selected run, because the longest wait is often a standby's.
 * @param {HistoryRecord[]} records
 */
const showLongestWait = (records) => longestWaits(records).slice(0, 1).map((wait) =>
  element('p', { className: selectedRun(records) ? 'notice plain' : 'notice' },
    element('strong', {}, 'Longest wait by any client: '), who(wait), ' waited ',
    element('a', { href: addressOf(wait) }, `${duration(wait)} from ${moment(wait.start_ms)}`), ...showBlockers(wait, records), '.'));

/** Identifies the name and the span in the address. */
const listKey = () => ['lock', 'semaphore', 'since', 'until'].map((key) => `${place().get(key) ?? ''}*`).join('');

/** The position after which the records begin. It applies only to the name and span for which it was chosen. */
function wantedPage() {
  const page = place().get('page') ?? '';
  return page.startsWith(listKey()) ? page.slice(listKey().length) : '';
}

/** @param {History} history */
function showMore({ more, next, records }) {
  const isFirst = !wantedPage();
  if (!more && isFirst) return [];
  /** @param {string} text @param {string} page */
  const turn = (text, page) => [' ', element('a', { href: link({ page }) }, text)];
  return [element('p', { className: 'notice pages' },
    isFirst ? `Showing only the latest ${number(records.length)} records.` : `Showing ${count(records.length, 'earlier record')}.`,
    ...(next ? turn('Show earlier records', listKey() + next) : more ? [' Choose a shorter time range to see the others.'] : []),
    ...(isFirst ? [] : turn('Back to the latest', '')))];
}

/** @param {HistoryRecord[]} records */
function showTable(records) {
  if (records.length === 0) return [];
  const rows = records.map((it) => element('tr', {},
    element('td', {}, element('a', { href: addressOf(it) }, moment(it.start_ms))),
    element('td', {}, `${VERBS[it.kind]} ${duration(it)}`, it.mode === 'shared' ? quiet(', shared') : ''),
    element('td', {}, who(it), ...showValue(it.value), element('div', { className: 'quiet' }, ...showBlockers(it, []))),
    element('td', {}, showOutcome(it))));
  const head = element('tr', {}, ...['Start', 'What', 'Client', 'Outcome'].map((title) => element('th', { scope: 'col' }, title)));
  return [element('div', { className: 'window records' },
    element('table', { ariaLabel: count(records.length, 'record') }, element('thead', {}, head), element('tbody', {}, ...rows)))];
}

/** @param {Resource} resource */
export async function updateHistory(resource) {
  const parameters = { ...resource, ...wantedSpan(), order: 'number', after: wantedPage() };
  const key = JSON.stringify(parameters);
  if (key !== shown.key) {
    shown = { key };
    patch($('history'), [element('p', { className: 'empty' }, 'Loading')]);
    patch($('history-problem'), []);
    updateRunWaits(undefined);
  }
  showSpan(shown.history);
  try {
    const history = await askHistory(parameters);
    if (key !== shown.key) return;
    updateRunWaits(selectedRun(history.records));
    if (history === shown.history) return;
    shown.history = history;
    showSpan(history);
    patch($('history-problem'), []);
    patch($('history'), [
      element('div', {}, ...showMore(history), ...showLongestWait(history.records),
        ...outageNotes(history).map((text) => element('p', { className: 'notice outages' }, text))),
      ...showTimeline(history),
      ...showTable(history.records),
      ...omissions(history).map((text) => element('p', { className: 'quiet note' }, text)),
    ]);
  } catch (error) {
    if (key !== shown.key) return;
    patch($('history-problem'), [shown.history ? 'Cannot update the history: ' : '', problemOf(error)]);
    if (!shown.history) patch($('history'), []);
  }
}
