// Notices a promise that the program has forgotten to await.
'use strict';

/** Number of watched promises that the program has not awaited. */
let unawaited = 0;
/** Whether a check is due or has warned. A loop that never yields must not queue a check for each promise. */
let isChecked = false;

/**
 * `await` calls the method `then` of a subclass, but not that of a plain promise.
 * @extends {Promise<void>}
 */
class Watched extends Promise {
  #isAwaited = false;

  static get [Symbol.species]() {
    return Promise;
  }

  /** @type {Promise<void>['then']} */
  then(onFulfilled, onRejected) {
    if (!this.#isAwaited) unawaited--;
    this.#isAwaited = true;
    return super.then(onFulfilled, onRejected);
  }
}

/**
 * Warns once if the program does not await the result in this turn of the event loop.
 * @param {Promise<void>} promise
 * @param {string} call
 * @returns {Promise<void>}
 */
function mustBeAwaited(promise, call) {
  unawaited++;
  if (!isChecked) {
    isChecked = true;
    setImmediate(() => {
      isChecked = unawaited > 0;
      const message = `${call} was not awaited, so the work would continue without its lock during an outage; add await`;
      if (isChecked) process.emitWarning(message, 'PlumeriaWarning');
    });
  }
  return new Watched((resolve) => resolve(promise));
}

module.exports = { mustBeAwaited };
