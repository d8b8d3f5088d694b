// Waits for operations in the native module.
'use strict';

const { addAbortListener } = require('node:events');
const { setImmediate } = require('node:timers');
const { timeoutOf } = require('./arguments.js');
const { LockTimeoutError, typed } = require('./errors.js');
const { Operations } = require('./native.js');

/**
 * For each operation, the function that resumes its waiter.
 * @type {Map<number, () => void>}
 */
const resumers = new Map();
const operations = new Operations((operation) => resumers.get(operation)?.());

/** Number of waits and clients that keep the event loop alive. */
let keepAliveCount = 0;
/** Whether the native module keeps the event loop alive. */
let isAlive = false;
let isIdleCheckScheduled = false;

/**
 * Adjusts the keep-alive count. The event loop is only released on its next turn, because a loop over a cached lock
 * would otherwise toggle it twice per acquisition.
 * @param {1 | -1} change
 */
function keepAlive(change) {
  keepAliveCount += change;
  if (keepAliveCount > 0) {
    if (!isAlive) operations.keepAlive((isAlive = true));
  } else if (!isIdleCheckScheduled) {
    isIdleCheckScheduled = true;
    setImmediate(allowExitIfIdle);
  }
}

function allowExitIfIdle() {
  isIdleCheckScheduled = false;
  if (keepAliveCount === 0) operations.keepAlive((isAlive = false));
}

/**
 * The steps to run when each signal aborts. They share one listener, because Node warns about more than ten.
 * @type {WeakMap<AbortSignal, { steps: Set<() => void>, listener: Disposable }>}
 */
const abortHandlers = new WeakMap();

/**
 * @param {AbortSignal} signal
 * @param {() => void} step
 */
function onAbort(signal, step) {
  const group = abortHandlers.getOrInsertComputed(signal, () => {
    /** @type {Set<() => void>} */
    const steps = new Set();
    return { steps, listener: addAbortListener(signal, () => steps.forEach((step) => step())) };
  });
  group.steps.add(step);
}

/**
 * @param {AbortSignal} signal
 * @param {() => void} step
 */
function offAbort(signal, step) {
  const group = abortHandlers.get(signal);
  if (group?.steps.delete(step) && group.steps.size === 0) {
    abortHandlers.delete(signal);
    group.listener[Symbol.dispose]();
  }
}

/**
 * Starts an operation and returns its result. The first poll is synchronous, so requests are queued in call order.
 * Aborting the signal cancels the operation.
 *
 * All cleanup happens before each poll, so nothing can throw between receiving a grant and returning it. Any error
 * leaves the grant in the operation, and cancelling the operation frees it.
 * @template T
 * @param {() => import('./native.js').Operation<T>} start
 * @param {AbortSignal} [signal]
 * @param {boolean} [keepsAlive] Whether to keep the process alive until there is a result.
 * @returns {Promise<T>}
 */
async function wait(start, signal, keepsAlive = true) {
  signal?.throwIfAborted();
  const operation = typed(start);
  const poll = () => operations.poll(operation);
  const wake = () => resumers.get(operation)?.();
  try {
    for (;;) {
      const result = typed(poll);
      if (result) return result[0];
      if (keepsAlive) keepAlive(1);
      try {
        if (signal) onAbort(signal, wake);
        await new Promise((resume) => resumers.set(operation, /** @type {() => void} */ (resume)));
      } finally {
        resumers.delete(operation);
        if (keepsAlive) keepAlive(-1);
        if (signal) offAbort(signal, wake);
      }
      signal?.throwIfAborted();
    }
  } catch (error) {
    operations.cancel(operation);
    throw error;
  }
}

/**
 * Waits for a grant. Returns null if `ifAvailable` is set and the lock or permit is not available.
 * @template T
 * @param {(timeout: number | undefined) => import('./native.js').Operation<T>} start
 * @param {{ ifAvailable?: boolean, timeout?: number, signal?: AbortSignal }} options
 */
async function waitForGrant(start, options) {
  const timeout = timeoutOf(options);
  try {
    return await wait(() => start(timeout), options.signal);
  } catch (error) {
    if (options.ifAvailable && error instanceof LockTimeoutError && !error.unavailable) return null;
    throw error;
  }
}

/** Whether any of the application's calls is still in progress. */
function isBusy() {
  return keepAliveCount > 0;
}

module.exports = { isBusy, keepAlive, offAbort, onAbort, operations, wait, waitForGrant };
