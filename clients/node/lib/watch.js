// Watches of locks.
'use strict';

const { typed } = require('./errors.js');
const { offAbort, onAbort, wait } = require('./waiting.js');

/** @import * as api from '../index.js' */

/** Reason of the abort with which `return` and `throw` end a wait for the next event. */
const LEFT = Symbol('left');

/**
 * @param {import('./native.js').Client} client
 * @param {string} name
 * @param {api.WatchOptions} options
 */
function watch(client, name, options) {
  const ending = new AbortController();
  const events = follow(client, name, options, ending);
  // A generator would queue these calls behind a `next` that may wait for ever.
  for (const method of /** @type {const} */ (['return', 'throw'])) {
    const end = events[method].bind(events);
    events[method] = (/** @type {void} */ value) => {
      ending.abort(LEFT);
      return end(value);
    };
  }
  return events;
}

/**
 * @param {import('./native.js').Client} client
 * @param {string} name
 * @param {api.WatchOptions} options
 * @param {AbortController} ending
 * @returns {AsyncGenerator<api.WatchEvent<api.LockState | null>, void, void>}
 */
async function* follow(client, name, { prefix = false, signal }, ending) {
  signal?.throwIfAborted();
  const key = typed(() => client.watch(name, prefix));
  // The program may never ask for another event.
  const abort = () => {
    client.endWatch(key);
    ending.abort(signal?.reason);
  };
  /** @type {Map<string, api.LockState>} */
  const locks = new Map();
  try {
    if (signal) onAbort(signal, abort);
    for (;;) {
      const { kind, locks: changed } = await wait(() => client.nextChange(key), ending.signal);
      if (kind === 'state') locks.clear();
      for (const lock of changed) {
        if (lock.holders.length > 0 || lock.waiters.length > 0) locks.set(lock.name, lock);
        else locks.delete(lock.name);
      }
      if (prefix) yield { kind, lock: kind === 'state' ? null : (changed[0] ?? null), locks };
      else yield { kind, lock: locks.get(name) ?? { name, value: null, holders: [], waiters: [] }, locks };
    }
  } catch (error) {
    if (error !== LEFT) throw error;
  } finally {
    client.endWatch(key);
    if (signal) offAbort(signal, abort);
  }
}

module.exports = { watch };
