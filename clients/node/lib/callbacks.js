// Runs the program's callbacks while it holds locks or permits.
'use strict';

const { lostError } = require('./errors.js');
const { Held } = require('./held.js');
const { keepAlive } = require('./waiting.js');

/** @import { LockLostError } from './errors.js' */

/** The running callbacks of one client. They keep the process alive, because one may wait only for `lock.signal`. */
class Callbacks {
  #running = 0;
  #isClosed = false;

  /**
   * Runs the callback, then releases all locks and waits until the releases have left the process. A loss replaces the
   * callback's result. If the callback has failed, its error becomes the cause.
   * @template T
   * @param {Held[]} locks
   * @param {AbortSignal | undefined} signal Can still abort between the grant and the callback.
   * @param {() => T | PromiseLike<T>} callback
   * @returns {Promise<T>}
   */
  async run(locks, signal, callback) {
    let value, failure;
    if (this.#running++ === 0 && !this.#isClosed) keepAlive(1);
    try {
      signal?.throwIfAborted();
      for (const lock of locks) Held.beginBlock(lock);
      value = await callback();
    } catch (error) {
      failure = { cause: error };
    }
    const loss = releaseAll(locks);
    if (--this.#running === 0 && !this.#isClosed) keepAlive(-1);
    if (locks.some(Held.sent)) await Promise.all(locks.map(Held.sent));
    if (failure) throw !loss || failure.cause === loss ? failure.cause : lostError(loss, failure);
    if (loss) throw loss;
    return /** @type {T} */ (value);
  }

  /** Lets the process end, even if a callback never does. */
  close() {
    if (this.#running > 0 && !this.#isClosed) keepAlive(-1);
    this.#isClosed = true;
  }
}

/**
 * Returns the first loss.
 * @param {Held[]} locks
 */
function releaseAll(locks) {
  /** @type {LockLostError | undefined} */
  let loss;
  for (const lock of locks) {
    try {
      lock.release();
    } catch (error) {
      loss ??= /** @type {LockLostError} */ (error);
    }
  }
  return loss;
}

module.exports = { Callbacks };
