// The list of the names with the longest waits.

import { $, element, number, pill, who } from './common.js';
import { askHistory, askWaits, duration, omissions, outageNotes, recordLink, showOutcome } from './records.js';
import { moment, spanChoice, wantedSpan } from './span.js';

/** @import { Child } from './common.js' */
/** @import { HistoryRecord } from './records.js' */

const showSpan = spanChoice($('list-span'));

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
  const { waits, notes } = text ? await askWaits(span) : { waits: history.records, notes: cut };
  const words = text.toLowerCase().split(' ');
  const found = waits.filter((wait) => {
    const all = [wait.name, ...[wait, ...wait.blockers].flatMap((it) => [it.client, it.host, it.pid])].join(' ').toLowerCase();
    return words.every((word) => all.includes(word));
  });
  return { rows: found.slice(offset, offset + limit), total: found.length, stale: false, notes: [...notes, ...outageNotes(history), ...omissions(history)] };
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
    { title: 'Delayed by', cell: (wait) => wait.blockers.map((it) => element('p', {}, who(it))) },
  ],
};
