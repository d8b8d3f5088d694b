// Runs the application's callbacks under locks or permits.
//
// To find the callbacks that are awaiting a call, we inspect V8's async stack trace, because AsyncLocalStorage cannot
// tell an awaited call from one that the callback has only started.
'use strict';

const { setImmediate: nextTurn } = require('node:timers/promises');
const { checkResult } = require('./arguments.js');
const { lostError } = require('./errors.js');
const { ALLOWED, Held, Lock } = require('./held.js');
const { keepAlive } = require('./waiting.js');

/** @import { LockLostError } from './errors.js' */

/**
 * Runs one callback at a time. Its `run` function has a unique name, which identifies the callback in a stack trace.
 * @typedef {object} Runner
 * @property {Held[]} locks The locks of the running callback.
 * @property {<T>(signal: AbortSignal | undefined, callback: () => T | PromiseLike<T>) => Promise<T>} run
 */

/** Maximum number of idle runners that a client keeps for reuse. */
const IDLE_MAX = 64;
/** @type {Held[]} */
const NO_LOCKS = [];
/** Random, because a process can load several copies of this package. */
const NAME_PREFIX = `run_${Math.random().toString(36).slice(2)}_`;
let lastRunner = 0;

/**
 * A client's running callbacks. They keep the process alive, because a callback may be waiting only for `lock.signal`.
 */
class Callbacks {
  #running = 0;
  #isClosed = false;
  /** @type {Set<Runner>} */
  #runners = new Set();
  /** @type {Runner[]} */
  #idle = [];

  /**
   * Runs the callback, then releases all locks and waits until the releases have been sent. If the callback succeeds,
   * locks with a grace period are confirmed first. If a lock was lost, the call rejects with that loss, and any error
   * from the callback becomes its cause.
   * @template T
   * @param {Held[]} locks
   * @param {AbortSignal | undefined} signal Can still abort the call between the grant and the start of the callback.
   * @param {() => T | PromiseLike<T>} callback
   * @returns {Promise<T>}
   */
  run(locks, signal, callback) {
    const runner = this.#idle.pop() ?? this.#addRunner();
    runner.locks = locks;
    return runner.run(signal, callback);
  }

  /**
   * Allows the process to exit, even if a callback never finishes. Callbacks that are awaiting this call cannot finish
   * before the client is closed, so their locks become manual guards.
   */
  async close() {
    if (this.#running > 0 && !this.#isClosed) keepAlive(-1);
    this.#isClosed = true;
    if (this.#running === 0) return;
    // The callers only start awaiting once this call has returned.
    await nextTurn();
    const waiting = callerNames();
    for (const { run, locks } of this.#runners) {
      if (waiting.has(run.name)) locks.forEach(Held.endSection);
    }
  }

  /**
   * Whether a callback running under one of these locks is awaiting this call.
   * @param {string[]} names
   */
  async isNestedUnder(names) {
    await nextTurn();
    const waiting = callerNames();
    const isNamed = (/** @type {Held} */ held) => held instanceof Lock && names.includes(held.name);
    return [...this.#runners].some(({ run, locks }) => waiting.has(run.name) && locks.some(isNamed));
  }

  #addRunner() {
    /** @type {Runner} */
    const runner = {
      locks: NO_LOCKS,
      run: async (signal, callback) => {
        const { locks } = runner;
        let value, failure;
        if (this.#running++ === 0 && !this.#isClosed) keepAlive(1);
        try {
          signal?.throwIfAborted();
          for (const lock of locks) Held.beginSection(lock);
          value = await callback();
          if (locks.length > 0) checkResult(value, Reflect.get(locks[0], ALLOWED));
          if (locks.some(Held.needsConfirmation)) await Promise.all(locks.map(Held.confirmEnd));
        } catch (error) {
          failure = { cause: error };
        }
        const loss = releaseAll(locks);
        this.#retire(runner);
        if (locks.some(Held.sent)) await Promise.all(locks.map(Held.sent));
        if (failure) throw !loss || failure.cause === loss ? failure.cause : lostError(loss, failure);
        if (loss) throw loss;
        return /** @type {Awaited<ReturnType<typeof callback>>} */ (value);
      },
    };
    Object.defineProperty(runner.run, 'name', { value: NAME_PREFIX + ++lastRunner });
    this.#runners.add(runner);
    return runner;
  }

  /** @param {Runner} runner */
  #retire(runner) {
    if (--this.#running === 0 && !this.#isClosed) keepAlive(-1);
    runner.locks = NO_LOCKS;
    if (this.#idle.length < IDLE_MAX) this.#idle.push(runner);
    else this.#runners.delete(runner);
  }
}

/**
 * Returns the names of the functions awaiting the current one, from V8's async stack trace, which stops at a
 * `Promise.race`.
 */
function callerNames() {
  const { prepareStackTrace, stackTraceLimit } = Error;
  /** @type {NonNullable<typeof prepareStackTrace>} */
  const names = (_error, sites) => sites.map((site) => site.getFunctionName());
  // A plain assignment would throw if the application has frozen `Error`.
  Reflect.set(Error, 'prepareStackTrace', names);
  Reflect.set(Error, 'stackTraceLimit', Infinity);
  try {
    return new Set(new Error().stack);
  } finally {
    Reflect.set(Error, 'prepareStackTrace', prepareStackTrace);
    Reflect.set(Error, 'stackTraceLimit', stackTraceLimit);
  }
}

/**
 * Releases the locks, and returns the error for the first one that was lost, if any.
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

exports.Callbacks = Callbacks;
