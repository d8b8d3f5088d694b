// The list of the names with the longest waits.

import { $, element, number, pill, who, whom } from './common.js';
import {
  askHistory, askWaits, distinctWaits, duration, omissions, outageNotes, recordLink, showOmittedBlockers, showOutcome,
} from './records.js';
import { instant, moment, spanChoice, wantedSpan } from './span.js';

/** @import { Child } from './common.js' */
/** @import { History, HistoryRecord, Waits } from './records.js' */
/** @import { Span } from './span.js' */
/** @typedef {{spanKey: string, longest: History, found: Promise<Waits>}} Reading */

/** How far an update reaches back into the previous reading, which allows for cached pages and for clock skew. */
const OVERLAP_MS = 30_000;

const showSpan = spanChoice($('list-span'));

/** The waits that searches cover, and the list of longest waits that was current then. @type {Reading | null} */
let reading = null;

/**
 * A wait never changes once it has ended, so this reads only the time since the previous reading.
 * @param {Reading} previous
 * @param {Span} span
 * @param {History} longest
 * @returns {Promise<Waits>}
 */
async function updateWaits(previous, span, longest) {
  const known = await previous.found;
  const sinceMs = Math.max(previous.longest.until_ms - OVERLAP_MS, longest.since_ms);
  const recent = await askWaits({ ...span, since: instant(sinceMs) });
  // A span such as "1 hour" moves, and leaves old waits behind.
  const waits = distinctWaits([...known.waits, ...recent.waits]).filter((it) => it.end_ms >= longest.since_ms);
  return { waits, notes: [...new Set([...known.notes, ...recent.notes])] };
}

/**
 * All waits in a span. They are read in full once, and then updated whenever the list of the longest ones is.
 * @param {Span} span
 * @param {History} longest
 */
function allWaits(span, longest) {
  if (reading?.longest === longest) return reading.found;
  const spanKey = JSON.stringify(span);
  const found = reading?.spanKey === spanKey ? updateWaits(reading, span, longest) : askWaits(span);
  reading = { spanKey, longest, found };
  found.catch(() => {
    if (reading?.found === found) reading = null;
  });
  return found;
}

/**
 * The time up to which a history is known. The members also respond during an outage, but then it ends with a gap.
 * @param {History} history
 */
const knownUntilMs = ({ gaps, until_ms: untilMs }) => gaps.find((gap) => gap.end_ms >= untilMs)?.start_ms ?? untilMs;

/**
 * Answers like `/v1/search`. Without a text, it lists the longest wait for each name. A search covers the other waits too.
 * @param {{text: string, offset: number, limit: number}} search
 */
export async function findWaits({ text, offset, limit }) {
  showSpan();
  const span = wantedSpan();
  const history = await askHistory({ order: 'longest_waits', ...span });
  showSpan(history);
  const cut = history.more ? [`The list shows only the first ${number(history.records.length)} names.`] : [];
  const { waits, notes } = text ? await allWaits(span, history) : { waits: history.records, notes: cut };
  const words = text.toLowerCase().split(' ');
  const found = waits.filter((wait) => {
    const all = [wait.name, ...[wait, ...wait.blockers].flatMap((it) => [it.client, it.host, it.pid])].join(' ').toLowerCase();
    return words.every((word) => all.includes(word));
  });
  /** @param {HistoryRecord} wait */
  const hasExactName = (wait) => wait.name.toLowerCase() === text.toLowerCase();
  found.sort((one, other) => Number(hasExactName(other)) - Number(hasExactName(one)));
  return {
    rows: found.slice(offset, offset + limit),
    total: found.length,
    stale: false,
    updated_ms: knownUntilMs(history),
    notes: [...notes, ...outageNotes(history), ...omissions(history)],
  };
}

export const WAITS = {
  title: 'Longest waits',
  sort: 'waiting',
  empty: ['No waits were recorded in this time range.'],
  find: findWaits,
  /** @type {{title: string, kind?: string, cell: (wait: HistoryRecord) => Child[]}[]} */
  columns: [
    { title: 'Name', cell: (wait) => [recordLink(wait), ...(wait.resource === 'semaphore' ? [' ', pill('', 'semaphore')] : [])] },
    { title: 'Waited', kind: 'number', cell: (wait) => [element('strong', {}, duration(wait))] },
    { title: 'From', kind: 'moment', cell: (wait) => [moment(wait.start_ms)] },
    { title: 'Waiter', cell: (wait) => [who(wait), ...(wait.outcome === 'granted' ? [] : [' ', showOutcome(wait)])] },
    { title: 'Delayed by', cell: (wait) => [
      ...wait.blockers.map((it) => element('p', {}, whom(it))), ...showOmittedBlockers(wait)] },
  ],
};
