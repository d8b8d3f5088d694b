// The records of the members' history: how the page asks for them, and its words for them.

import { NO_DETAILS, age, ask, count, element, link, pill, quiet, whom } from './common.js';
import { around, moment } from './span.js';

/** @import { Client } from './common.js' */
/** @import { Span } from './span.js' */
/**
 * @typedef {Client & {kind: 'wait' | 'hold' | 'run', name: string, resource: string, start_ms: number, end_ms: number,
 *   start_estimated: boolean, outcome: string, status: number | null, mode: string | null, number: number,
 *   value: string | null, blockers: (Client & {token: number})[]}} HistoryRecord
 * @typedef {{start_ms: number, end_ms: number, cause: string}} Gap
 * @typedef {{start_ms: number, end_ms: number, start_estimated: boolean, shortest_lease_ms: number | null, impact: string}} Outage
 * @typedef {{since_ms: number, until_ms: number, threshold_ms: number, more: boolean, records: HistoryRecord[],
 *   gaps: Gap[], outages: Outage[], unanswered: string[], next?: string}} History
 * @typedef {{waits: HistoryRecord[], notes: string[]}} Waits
 */

/** Time for which an answer is reused. Each request reads files on all members. */
const KEPT_MS = 10_000;
const FAILURE_KEPT_MS = 2000;
const RECORDS_MAX = 1000;
/** Most answers that one search for waits reads. */
const PAGES_MAX = 20;
/** Most blockers that the members record for one wait. They do not count the others. */
const BLOCKERS_MAX = 3;
const GAPS_SHOWN = 3;
const OUTAGES_SHOWN = 5;

/** The colour and the text of each outcome, and of each state of a job. @type {Record<string, [string, string]>} */
const OUTCOMES = {
  ongoing: ['busy', 'Ongoing'],
  running: ['busy', 'Running'],
  released: ['', 'Released'],
  upgraded: ['', 'Upgraded'],
  granted: ['', 'Granted'],
  started: ['', 'Not reported'],
  unknown: ['', 'Not reported'],
  succeeded: ['good', 'Succeeded'],
  gave_up: ['warn', 'Gave up'],
  overdue: ['warn', 'Overdue'],
  failed: ['bad', 'Failed'],
  hung: ['bad', 'Hung'],
  lost: ['bad', 'Lost'],
  forced: ['bad', 'Taken by force'],
};

/** @type {Record<string, string>} */
const CAUSES = {
  off: 'recording was disabled',
  not_kept: 'the history does not go back this far',
  down: 'no member was recording',
  disk: 'a history file could not be written or read',
  dropped: 'there were too many records, so some were dropped',
  unread: 'the query timed out (try a shorter time range)',
};

/** @type {Record<string, string>} */
const IMPACTS = {
  no_sessions: 'No sessions were open.',
  harmless: 'The outage was too short for any lease to expire.',
  lease_at_risk: 'Clients may have lost their locks, unless they had an outage grace period.',
  lease_exceeded: 'Clients with that lease lost their locks, unless they had an outage grace period.',
};

export const VERBS = { wait: 'waited', hold: 'held', run: 'ran' };

/** @type {Map<string, Promise<History>>} */
const answers = new Map();

/** @param {Record<string, string>} parameters */
export function askHistory(parameters) {
  const path = `v1/history?${new URLSearchParams({ ...parameters, limit: `${RECORDS_MAX}` })}`;
  let answer = answers.get(path);
  if (!answer) {
    answer = ask(path);
    answers.set(path, answer);
    answer.then(() => KEPT_MS, () => FAILURE_KEPT_MS).then((ms) => setTimeout(() => answers.delete(path), ms));
  }
  return answer;
}

/** @param {HistoryRecord} record */
export const lengthMs = (record) => record.end_ms - record.start_ms;
/** @param {HistoryRecord} record */
export const duration = (record) => `${record.start_estimated ? '≥ ' : ''}${age(lengthMs(record))}`;
/** @param {HistoryRecord[]} records */
export const longestWaits = (records) => records.filter((it) => it.kind === 'wait').sort((one, other) => lengthMs(other) - lengthMs(one));

/**
 * Each wait once, longest first. The last copy of a wait replaces the earlier ones.
 * @param {HistoryRecord[]} records
 */
export function distinctWaits(records) {
  /** @param {HistoryRecord} it */
  const key = (it) => `${it.number} ${it.session} ${it.kind} ${it.resource} ${it.name}`;
  return longestWaits([...new Map(records.map((it) => [key(it), it])).values()]);
}

/**
 * The waits in a span, longest first. The members cannot list only the waits, so each page starts at the next one,
 * which skips any number of holds in between. If there are still too many pages, a note says so.
 * @param {Span} span
 * @returns {Promise<Waits>}
 */
export async function askWaits(span) {
  /** @type {HistoryRecord[]} */
  const waits = [];
  let after = '';
  for (let page = 0; page < PAGES_MAX; page += 1) {
    const history = await askHistory({ ...span, order: 'number', skip_to_wait: 'true', after });
    waits.push(...history.records.filter((it) => it.kind === 'wait'));
    if (!history.next) return { waits: longestWaits(waits), notes: [] };
    after = history.next;
  }
  const note = 'Some older waits are missing, apart from the longest one for each name. Try a shorter time range.';
  const longest = await askHistory({ order: 'longest_waits', ...span });
  return { waits: distinctWaits([...waits, ...longest.records]), notes: [note] };
}

/** @param {{outcome: string, status?: number | null}} ended */
export function showOutcome({ outcome, status = null }) {
  const [colour, text] = OUTCOMES[outcome] ?? ['', outcome];
  return pill(colour, status === null ? text : `${text}, status ${status}`);
}

/** The address of the timeline around a record, which it selects. @param {HistoryRecord} record */
export const addressOf = (record) => link({ ...NO_DETAILS, [record.resource]: record.name, record: `${record.number}`, ...around(record) });
/** @param {HistoryRecord} record */
export const recordLink = (record) => element('a', { className: 'name', href: addressOf(record) }, record.name);
/** @param {string | null | undefined} value */
export const showValue = (value) => (value ? [' ', element('q', { className: 'client' }, value)] : []);

/** Says so if a wait may have had more blockers than its record lists. @param {HistoryRecord} wait */
export const showOmittedBlockers = (wait) => (wait.blockers.length < BLOCKERS_MAX ? []
  : [quiet(` and possibly others (only the ${BLOCKERS_MAX} longest are recorded)`)]);

/**
 * The holders that were in the way of a wait, with their values if `records` has their holds.
 * @param {HistoryRecord} wait
 * @param {HistoryRecord[]} records
 */
export const showBlockers = (wait, records) => wait.blockers.flatMap((blocker, index) => {
  const hold = records.find((it) => it.value && it.number === blocker.token && it.session === blocker.session && it.name === wait.name);
  return [index === 0 ? ' behind ' : '; ', whom(blocker), ...showValue(hold?.value)];
}).concat(showOmittedBlockers(wait));

/** @param {Gap} gap */
export const gapText = (gap) => `Gap from ${moment(gap.start_ms)} to ${moment(gap.end_ms)}: ${CAUSES[gap.cause] ?? gap.cause}.`;

/** @param {Outage} outage */
export const outageText = ({ start_ms: start, end_ms: end, start_estimated: isEstimated, shortest_lease_ms: leaseMs, impact }) => [
  `Outage of ${isEstimated ? 'at most ' : ''}${age(end - start)} from ${moment(start)}.`,
  ...(leaseMs === null ? [] : [`The shortest lease in use was ${age(leaseMs)}.`]),
  IMPACTS[impact] ?? impact,
].join(' ');

/** Sentences about the latest outages of the cluster. @param {History} history */
export const outageNotes = ({ outages }) => [
  ...outages.slice(-OUTAGES_SHOWN).map(outageText),
  ...(outages.length > OUTAGES_SHOWN ? [`Not shown: ${count(outages.length - OUTAGES_SHOWN, 'earlier outage')}.`] : []),
];

/** Sentences about the records that an answer can lack. @param {History} history */
export const omissions = ({ gaps, unanswered, threshold_ms: thresholdMs }) => [
  ...gaps.slice(-GAPS_SHOWN).map(gapText),
  ...(gaps.length > GAPS_SHOWN ? [`Not shown: ${count(gaps.length - GAPS_SHOWN, 'earlier gap')}.`] : []),
  ...unanswered.map((member) => `No response from ${member}, so some records may be missing.`),
  ...(thresholdMs > 0 ? [`Locks are only recorded if a client held or waited for them for at least ${thresholdMs / 1000} s.`] : []),
];
