// Marks the lists and the details as old while the cluster or the service does not answer.

import { $, write } from './common.js';
import { moment } from './span.js';

/** @typedef {'list' | 'details'} Part */

/** @type {Set<Part | 'status'>} */
const failing = new Set();
/** When each part with data was last updated. Null if the service cannot tell. @type {Map<Part, number | null>} */
const updatedMs = new Map();

/** @param {Part} part */
function warning(part) {
  const ms = updatedMs.get(part);
  if (ms === undefined || !(failing.has(part) || failing.has('status'))) return '';
  return ms === null ? 'Stale data: the time of the last update is unknown.' : `Stale data: last updated ${moment(ms)}.`;
}

function show() {
  $('window').classList.toggle('stale', warning('list') !== '');
  write($('list-old'), warning('list'));
  write($('details-old'), warning('details'));
}

/**
 * The status reports an outage first, because the other requests wait for a primary.
 * @param {Part | 'status'} source
 * @param {boolean} isOld
 */
export function markOld(source, isOld) {
  if (isOld) failing.add(source);
  else failing.delete(source);
  show();
}

/** @param {Part} part @param {number | null} ms */
export function markUpdated(part, ms) {
  updatedMs.set(part, ms);
  show();
}

/** A part without data has nothing that could be old. @param {Part} part */
export function markEmpty(part) {
  updatedMs.delete(part);
  show();
}
