// What a search finds outside the open list. A job that has ended holds no lock.

import { $, element, link, nameLink, number, patch, quiet, searchWords } from './common.js';
import { findJobs, showState } from './jobs.js';
import { duration, recordLink } from './records.js';
import { findWaits } from './waits.js';

/** @import { Child } from './common.js' */

const MATCHES_SHOWN = 3;

/** The latest search, and whether its requests are open. */
let shown = { key: '', isAsking: false };

/**
 * @template Row
 * @param {string} title
 * @param {string} list
 * @param {{rows: Row[], total: number} | null} found
 * @param {(row: Row) => Child[]} show
 */
function showMatches(title, list, found, show) {
  if (!found?.total) return [];
  const all = element('a', { href: link({ list, sort: '', reverse: '', offset: '' }) }, `all ${number(found.total)}`);
  return [element('p', {}, quiet(title), ...found.rows.map((row) => element('span', {}, ...show(row))), found.total > MATCHES_SHOWN ? all : '')];
}

/** @param {{list: string, text: string}} search */
export async function updateElsewhere({ list, text }) {
  const key = `${list} ${text}`;
  if (key !== shown.key) {
    shown = { key, isAsking: false };
    patch($('elsewhere'), []);
  }
  const [asked, name, words] = [shown, text.trim(), searchWords(text).join(' ')];
  if (!name || /^session:\d+$/.test(name)) return patch($('elsewhere'), []);
  if (asked.isAsking) return;
  asked.isAsking = true;
  // Each list reports its own failures when it is open.
  const [jobs, waits] = await Promise.all([
    list === 'jobs' ? null : findJobs({ text: words, limit: `${MATCHES_SHOWN}` }).catch(() => null),
    list === 'waits' ? null : findWaits({ text: words, offset: 0, limit: MATCHES_SHOWN }).catch(() => null),
  ]);
  asked.isAsking = false;
  if (asked !== shown) return;
  const histories = ['lock', 'semaphore'].map((kind) => element('span', {}, `the history of a ${kind} named `, nameLink({ kind, name })));
  patch($('elsewhere'), [
    ...showMatches('Jobs', 'jobs', jobs, (job) => [nameLink({ kind: 'lock', name: job.name }), ' ', ...showState(job)]),
    ...showMatches('Longest waits', 'waits', waits, (wait) => [element('bdi', {}, wait.client), ` waited ${duration(wait)} for `, recordLink(wait)]),
    element('p', {}, quiet('Look up'), ...histories),
  ]);
}
