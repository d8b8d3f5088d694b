// Watches of locks.
'use strict';

const { typed } = require('./errors.js');
const { wait } = require('./waiting.js');

/** @import * as api from '../index.js' */

/**
 * @param {import('./native.js').Client} client
 * @param {string} name
 * @param {api.WatchOptions} options
 * @returns {AsyncGenerator<api.WatchEvent<api.LockState | null>, void, void>}
 */
async function* watch(client, name, { prefix = false, signal }) {
  const key = typed(() => client.watch(name, prefix));
  /** @type {Map<string, api.LockState>} */
  const locks = new Map();
  try {
    for (;;) {
      const { kind, locks: changed } = await wait(() => client.nextChange(key), signal);
      if (kind === 'state') locks.clear();
      for (const lock of changed) {
        if (lock.holders.length > 0 || lock.waiters.length > 0) locks.set(lock.name, lock);
        else locks.delete(lock.name);
      }
      if (prefix) yield { kind, lock: kind === 'state' ? null : (changed[0] ?? null), locks };
      else yield { kind, lock: locks.get(name) ?? { name, value: null, holders: [], waiters: [] }, locks };
    }
  } finally {
    client.endWatch(key);
  }
}

module.exports = { watch };
