// The waits during one run of a job.
//
// The history links a wait to a run only if both have the same session. A command inside `lockctl run` waits in a
// session of its own, and the history does not record the nesting, so the page cannot say which waits are the job's.

import { $, element, firstItems, patch, place, problemOf, who } from './common.js';
import { askHistory, askWaits, duration, recordLink, showBlockers } from './records.js';
import { instant, moment } from './span.js';

/** @import { HistoryRecord } from './records.js' */

const WAITS_SHOWN = 5;
/** A run begins just after the wait that delayed it, but the history's timestamps are only approximate. */
const START_SLACK_MS = 2000;

/** Identifies the run whose waits are on the page, and the record through which it was selected. */
let shownKey = '';
/** Whether the user has selected that run, and has yet to be shown its waits. */
let mustScroll = false;

/**
 * The run that the address selects, or else the latest one. A wait or hold selects the next run of its own session,
 * or the next run of any session if its own has none.
 * @param {HistoryRecord[]} records Highest number first.
 * @returns {HistoryRecord | undefined}
 */
export function selectedRun(records) {
  const runs = records.filter((it) => it.kind === 'run');
  const number = Number(place().get('record') ?? Infinity);
  const session = records.find((it) => it.number === number)?.session;
  const later = runs.filter((it) => it.number >= number).reverse();
  return later.find((it) => it.session === session) ?? later[0] ?? runs[0];
}

/** @param {HistoryRecord} run */
async function showWaits(run) {
  const isRunning = run.outcome === 'ongoing';
  const sinceMs = run.start_ms - START_SLACK_MS;
  const span = { since: instant(sinceMs), until: isRunning ? '' : instant(run.end_ms + 1000) };
  // The other records are only needed for the values that the blockers had published.
  const [{ waits, notes }, { records }] = await Promise.all([askWaits(span), askHistory({ ...span, order: 'number' })]);
  const overlapping = waits.filter((it) => it.end_ms >= sinceMs && (isRunning || it.start_ms <= run.end_ms));
  const own = overlapping.filter((it) => it.session === run.session);
  const others = overlapping.filter((it) => it.session !== run.session && it.start_ms >= run.start_ms);
  others.sort((one, other) => Number(other.host === run.host) - Number(one.host === run.host));
  /** @param {HistoryRecord} it */
  const item = (it) => element('li', {}, who(it), ` waited ${duration(it)} for `, recordLink(it),
    ...showBlockers(it, records), own.includes(it) && it.number < run.number ? ', before the run could start.' : '.');
  /** @param {string} text */
  const note = (text) => element('p', { className: 'quiet note' }, text);
  /** @param {string} className @param {string} title @param {HistoryRecord[]} found @param {string[]} remarks */
  const group = (className, title, found, ...remarks) => (found.length === 0 ? [] : [element('div', { className },
    element('strong', {}, title), ...remarks.map(note), element('ul', {}, ...firstItems(found, WAITS_SHOWN, item)))]);
  const when = `the run of ${moment(run.start_ms)}`;
  return [
    ...group('notice own', `Waits by this job’s session for ${when}`, own),
    ...group('notice plain others', `Waits by any ${own.length > 0 ? 'other ' : ''}client during ${when}`, others,
      'The history does not record whether these belong to this job. Waits on the job’s host are listed first.'),
    ...(own.length + others.length === 0 ? [note(`No waits were recorded for ${when}.`)] : []),
    ...notes.map(note),
  ];
}

/** @param {HistoryRecord | undefined} run */
export async function updateRunWaits(run) {
  const key = run ? `${run.session} ${run.number} ${place().get('record')}` : '';
  if (key !== shownKey) {
    patch($('run-waits'), []);
    mustScroll = place().has('record');
  }
  shownKey = key;
  if (!run) return;
  const content = await showWaits(run).catch((error) =>
    [element('p', { className: 'problem' }, `Cannot load the waits during this run: ${problemOf(error)}`)]);
  if (key !== shownKey) return;
  patch($('run-waits'), content);
  if (mustScroll) $('run-waits').scrollIntoView();
  mustScroll = false;
}
