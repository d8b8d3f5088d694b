// Lock watches.
'use strict';

const { typed } = require('./errors.js');
const { offAbort, onAbort, wait } = require('./waiting.js');

/** @import * as api from '../index.js' */
/** @typedef {{ holders: api.Holder[], waiters: api.Waiter[] }} Lists */

/** The abort reason that `return` and `throw` use to stop waiting for the next event. */
const ITERATION_ENDED = Symbol('left');

/**
 * @param {import('./native.js').Client} client
 * @param {string} name
 * @param {api.WatchOptions} options
 */
function watch(client, name, options) {
  const ending = new AbortController();
  const events = follow(client, name, options, ending);
  // A generator would queue these calls behind a `next` that may wait forever.
  for (const method of /** @type {const} */ (['return', 'throw'])) {
    const end = events[method].bind(events);
    events[method] = (/** @type {void} */ value) => {
      ending.abort(ITERATION_ENDED);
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
  // The application may never ask for another event.
  const abort = () => {
    client.endWatch(key);
    ending.abort(signal?.reason);
  };
  /** @type {Map<string, api.LockState>} */
  const locks = new Map();
  /**
   * Changes are applied to these lists. The application gets copies, so it cannot corrupt them, for example by sorting.
   * @type {Map<string, Lists>}
   */
  const lists = new Map();
  /** @type {(name: string, own: Lists) => api.LockState} */
  const keep = (name, own) => {
    const lock = snapshot(name, own);
    if (own.holders.length > 0 || own.waiters.length > 0) {
      locks.set(name, lock);
      lists.set(name, own);
    } else {
      locks.delete(name);
      lists.delete(name);
    }
    return lock;
  };
  try {
    if (signal) onAbort(signal, abort);
    for (;;) {
      const update = await wait(() => client.nextChange(key), ending.signal);
      let lock = null;
      if (update.locks) {
        locks.clear();
        lists.clear();
        for (const it of update.locks) keep(it.name, { holders: [...it.holders], waiters: [...it.waiters] });
      } else if (update.name && update.splices) {
        const own = lists.get(update.name) ?? { holders: [], waiters: [] };
        for (const { list, at, entry } of update.splices) {
          if (entry) /** @type {api.Waiter[]} */ (own[list]).splice(at, 0, entry);
          else own[list].splice(at, 1);
        }
        lock = keep(update.name, own);
      }
      if (!prefix) lock = locks.get(name) ?? snapshot(name, { holders: [], waiters: [] });
      yield { kind: update.kind, lock, locks };
    }
  } catch (error) {
    if (error !== ITERATION_ENDED) throw error;
  } finally {
    client.endWatch(key);
    if (signal) offAbort(signal, abort);
  }
}

/**
 * @param {string} name
 * @param {Lists} lists
 * @returns {api.LockState}
 */
function snapshot(name, { holders, waiters }) {
  return { name, value: holders[0]?.value ?? null, holders: holders.slice(), waiters: waiters.slice() };
}

module.exports = { watch };
