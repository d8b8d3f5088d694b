// Draws the records of one name on a time axis, with a lane for each client.

import { element, quiet } from './common.js';
import { VERBS, addressOf, duration, gapText, lengthMs, outageText, showOutcome } from './records.js';
import { clock, day, moment } from './span.js';

/** @import { History, HistoryRecord } from './records.js' */

/** Most lanes of a group. The clients with the least time share the last one. */
const LANES_MAX = 7;
/** Most rows of a lane. Further simultaneous records overlap. */
const TRACKS_MAX = 4;
const TICKS_MAX = 8;
const DAY_S = 86_400;
const STEPS_S = [1, 5, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200];
const GROUPS = { run: 'Runs', hold: 'Holders', wait: 'Waiters' };
const KEYS = { hold: 'Held', wait: 'Waited', succeeded: 'Succeeded', failed: 'Failed', lost: 'Lost', forced: 'Taken by force', gap: 'Gap', outage: 'Outage' };

/** Round local times within the span, with their labels. @param {History} history */
function ticks({ since_ms: since, until_ms: until }) {
  const leastS = Math.round((until - since) / 1000 / TICKS_MAX);
  const stepS = STEPS_S.find((it) => it >= leastS) ?? Math.ceil(leastS / DAY_S) * DAY_S;
  const start = new Date(since);
  const first = Math.floor((start.getHours() * 3600 + start.getMinutes() * 60 + start.getSeconds()) / stepS);
  const times = Array.from({ length: TICKS_MAX + 2 }, (_, index) => new Date(since).setHours(0, 0, (first + index) * stepS, 0));
  return [...new Set(times)].filter((ms) => ms > since && ms < until)
    .map((ms) => ({ ms, label: clock(ms) === '00:00:00' ? day(ms) : clock(ms).slice(0, stepS < 60 ? 8 : 5) }));
}

/**
 * Positions an element on the axis.
 * @param {HTMLElement} target
 * @param {{start_ms: number, end_ms: number}} part
 * @param {History} history
 */
function placed(target, part, { since_ms: since, until_ms: until }) {
  const [left, right] = [part.start_ms, part.end_ms].map((ms) => Math.min(1, Math.max(0, (ms - since) / (until - since))) * 100);
  target.style.left = `${left.toFixed(2)}%`;
  target.style.width = `${(right - left).toFixed(2)}%`;
  return target;
}

/** @param {HistoryRecord[]} records */
function lanes(records) {
  /** @type {Map<string, {client: string, host: string, totalMs: number, records: HistoryRecord[]}>} */
  const byClient = new Map();
  for (const record of records) {
    const key = JSON.stringify([record.client, record.host]);
    const lane = byClient.get(key) ?? { client: record.client, host: record.host, totalMs: 0, records: [] };
    lane.records.push(record);
    lane.totalMs += lengthMs(record);
    byClient.set(key, lane);
  }
  const all = [...byClient.values()].sort((one, other) => other.totalMs - one.totalMs);
  if (all.length <= LANES_MAX) return all;
  const rest = all.splice(LANES_MAX - 1);
  return [...all, { client: `${rest.length} others`, host: '', records: rest.flatMap((lane) => lane.records) }];
}

/** Gives simultaneous records of one lane separate rows. @param {HistoryRecord[]} records */
function tracks(records) {
  /** @type {HistoryRecord[][]} */
  const rows = Array.from({ length: TRACKS_MAX }, () => []);
  for (const record of [...records].sort((one, other) => one.start_ms - other.start_ms)) {
    (rows.find((row) => (row.at(-1)?.end_ms ?? 0) <= record.start_ms) ?? rows[TRACKS_MAX - 1]).push(record);
  }
  return rows.filter((row) => row.length > 0);
}

/**
 * The table below the timeline has the same links, for the keyboard.
 * @param {HistoryRecord} record
 * @param {History} history
 */
function bar(record, history) {
  const title = [`${record.client} on ${record.host}, pid ${record.pid}`,
    `${VERBS[record.kind]} ${duration(record)} from ${moment(record.start_ms)}`, showOutcome(record).textContent, record.value];
  const className = `stretch ${record.kind} ${record.outcome}${record.end_ms > history.until_ms ? ' cut' : ''}`;
  const label = element('span', {}, [duration(record), record.value].filter(Boolean).join(' · '));
  return placed(element('a', { className, href: addressOf(record), title: title.filter(Boolean).join('\n'), tabIndex: -1 }, label), record, history);
}

/** @param {History} history */
export function showTimeline(history) {
  const axis = element('div', { className: 'axis' },
    ...ticks(history).map(({ ms, label }) =>
      placed(element('div', { className: 'tick' }, quiet(label)), { start_ms: ms, end_ms: ms }, history)),
    ...history.gaps.map((gap) => placed(element('div', { className: 'gap', title: gapText(gap) }), gap, history)),
    ...history.outages.map((outage) => placed(element('div', { className: 'outage', title: outageText(outage) }), outage, history)));
  if (history.more) {
    const unread = { start_ms: history.since_ms, end_ms: history.records.at(-1)?.start_ms ?? history.until_ms };
    axis.append(placed(element('div', { className: 'gap', title: 'Earlier records are not shown.' }), unread, history));
  }
  const groups = Object.entries(GROUPS).flatMap(([kind, title]) => {
    const rows = lanes(history.records.filter((it) => it.kind === kind)).map(({ client, host, records }) =>
      element('div', { className: 'lane' },
        element('div', { className: 'label', title: `${client} ${host}` }, element('bdi', {}, client), ' ', quiet(host)),
        ...tracks(records).map((row) => element('div', { className: 'track' }, ...row.map((record) => bar(record, history))))));
    return rows.length > 0 ? [element('h4', {}, title), ...rows] : [];
  });
  const chart = element('div', { className: 'timeline', role: 'img', ariaLabel: 'Timeline of the records in the table below' }, axis, ...groups);
  const keys = Object.entries(KEYS).filter(([kind]) => chart.querySelector(`.${kind}`))
    .map(([kind, text]) => element('span', {}, element('span', { className: `key ${kind}` }), text));
  return [chart, element('div', { className: 'keys' }, ...keys, groups.length > 0 ? 'Select a bar to zoom in.' : 'No records in this time range.')];
}
