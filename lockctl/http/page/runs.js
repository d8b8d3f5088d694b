// The waits during one run of a job.
//
// The history links a wait to a run only if both have the same session. A command inside `lockctl run` waits in a
// session of its own, and the history does not record the nesting, so the page cannot say which waits are the job's.

import { $, element, firstItems, patch, place, problemOf, who } from './common.js';
import { askWaits, duration, recordLink, showBlockers } from './records.js';
import { instant, moment } from './span.js';

/** @import { HistoryRecord } from './records.js' */

const WAITS_SHOWN = 5;

/** The session and the start of the run whose waits are on the page. */
let shownKey = '';

/**
 * The run that the address selects, or else the latest one. Selecting the wait or hold before a run selects that run.
 * @param {HistoryRecord[]} records Highest number first.
 * @returns {HistoryRecord | undefined}
 */
export function selectedRun(records) {
  const runs = records.filter((it) => it.kind === 'run');
  return runs.filter((it) => it.number >= Number(place().get('record') ?? Infinity)).at(-1) ?? runs[0];
}

/** @param {HistoryRecord} run */
async function showWaits(run) {
  const isRunning = run.outcome === 'ongoing';
  const { waits, records, notes } = await askWaits({ since: instant(run.start_ms), until: isRunning ? '' : instant(run.end_ms + 1000) });
  const during = waits.filter((it) => it.start_ms >= run.start_ms && (isRunning || it.start_ms <= run.end_ms));
  const others = during.filter((it) => it.session !== run.session);
  others.sort((one, other) => Number(other.host === run.host) - Number(one.host === run.host));
  /** @param {HistoryRecord} it */
  const item = (it) => element('li', {}, who(it), ` waited ${duration(it)} for `, recordLink(it), ...showBlockers(it, records), '.');
  /** @param {string} text */
  const note = (text) => element('p', { className: 'quiet note' }, text);
  /** @param {string} className @param {string} title @param {HistoryRecord[]} found @param {string[]} remarks */
  const group = (className, title, found, ...remarks) => (found.length === 0 ? [] : [element('div', { className },
    element('strong', {}, title), ...remarks.map(note), element('ul', {}, ...firstItems(found, WAITS_SHOWN, item)))]);
  const when = `the run of ${moment(run.start_ms)}`;
  return [
    ...group('notice own', `Waits by this job’s session during ${when}`, during.filter((it) => it.session === run.session)),
    ...group('notice plain others', `Waits by any ${others.length < during.length ? 'other ' : ''}client during ${when}`, others,
      'The history does not record whether these belong to this job. Waits on the job’s host are listed first.'),
    ...(during.length === 0 ? [note(`No waits were recorded during ${when}.`)] : []),
    ...notes.map(note),
  ];
}

/** @param {HistoryRecord | undefined} run */
export async function updateRunWaits(run) {
  const key = run ? `${run.session} ${run.start_ms}` : '';
  if (key !== shownKey) patch($('run-waits'), []);
  shownKey = key;
  if (!run) return;
  const content = await showWaits(run).catch((error) =>
    [element('p', { className: 'problem' }, `Cannot load the waits during this run: ${problemOf(error)}`)]);
  if (key === shownKey) patch($('run-waits'), content);
}
