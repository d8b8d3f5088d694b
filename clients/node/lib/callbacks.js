// Runs the program's callbacks while it holds locks or permits.
'use strict';

const { LockLostError } = require('./errors.js');
const { keepAlive } = require('./waiting.js');

/** @import { Held } from './held.js' */

/** The running callbacks of one client. They keep the process alive, because one may wait only for `lock.signal`. */
class Callbacks {
  #running = 0;
  #isClosed = false;

  /**
   * Runs the callback, then releases all locks. A loss replaces the callback's result. If the callback has failed, its
   * error becomes the cause.
   * @template T
   * @param {Held[]} locks
   * @param {AbortSignal | undefined} signal Can still abort between the grant and the callback.
   * @param {() => T | PromiseLike<T>} callback
   * @returns {Promise<T>}
   */
  async run(locks, signal, callback) {
    let value;
    if (this.#running++ === 0 && !this.#isClosed) keepAlive(1);
    try {
      signal?.throwIfAborted();
      for (const lock of locks) lock.check();
      value = await callback();
    } catch (error) {
      const loss = releaseAll(locks);
      throw !loss || error === loss ? error : new LockLostError(loss.message, { cause: error });
    } finally {
      if (--this.#running === 0 && !this.#isClosed) keepAlive(-1);
    }
    const loss = releaseAll(locks);
    if (loss) throw loss;
    return value;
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
