// Detects a promise that the application forgot to await.
'use strict';

/** Number of watched promises that the application has not awaited. */
let unawaitedCount = 0;
/**
 * Whether a check is pending or has already warned, so that a loop that never yields does not queue one per promise.
 */
let isCheckScheduled = false;

/**
 * This is a subclass because `await` calls the `then` method of a subclass, but not that of a plain promise.
 * @extends {Promise<void>}
 */
class WatchedPromise extends Promise {
  #isAwaited = false;

  static get [Symbol.species]() {
    return Promise;
  }

  /** @type {Promise<void>['then']} */
  then(onFulfilled, onRejected) {
    if (!this.#isAwaited) unawaitedCount--;
    this.#isAwaited = true;
    return super.then(onFulfilled, onRejected);
  }
}

/**
 * Warns once if the application does not await the result in this turn of the event loop.
 * @param {Promise<void>} promise
 * @param {string} call
 * @returns {Promise<void>}
 */
function mustBeAwaited(promise, call) {
  unawaitedCount++;
  if (!isCheckScheduled) {
    isCheckScheduled = true;
    setImmediate(() => {
      isCheckScheduled = unawaitedCount > 0;
      const message = `${call} was not awaited, so the work would continue without its lock during an outage; add await`;
      if (isCheckScheduled) process.emitWarning(message, 'PlumeriaWarning');
    });
  }
  return new WatchedPromise((resolve) => resolve(promise));
}

module.exports = { mustBeAwaited };
