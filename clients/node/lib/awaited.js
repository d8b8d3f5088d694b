// Notices a promise that the program has forgotten to await.
'use strict';

let hasWarned = false;

/**
 * `await` calls the method `then` of a subclass, but not that of a plain promise.
 * @extends {Promise<void>}
 */
class Watched extends Promise {
  isAwaited = false;

  static get [Symbol.species]() {
    return Promise;
  }

  /** @type {Promise<void>['then']} */
  then(onFulfilled, onRejected) {
    this.isAwaited = true;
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
  if (hasWarned) return promise;
  const watched = new Watched((resolve) => resolve(promise));
  setImmediate(() => {
    if (watched.isAwaited || hasWarned) return;
    hasWarned = true;
    process.emitWarning(`${call} was not awaited, so the work goes on without its lock in an outage`, 'PlumeriaWarning');
  });
  return watched;
}

module.exports = { mustBeAwaited };
