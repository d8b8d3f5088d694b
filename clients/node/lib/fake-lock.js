// A fake lock for application unit tests, which needs no server. It is documented in testing.d.ts.
'use strict';

const { RULES, check, checkOptions } = require('./arguments.js');
const { InvalidArgumentError, lostError } = require('./errors.js');

/** The default lease. */
const VALID_FOR_MS = 15_000;

/** @type {typeof import('../testing.js').fakeLock} */
const fakeLock = (name, options = {}) => {
  check('the name', name, RULES.text);
  checkOptions(options, { token: ['a positive whole number', (token) => Number.isSafeInteger(token) && Number(token) > 0], mode: RULES.mode });
  const loss = new AbortController();
  let isReleased = false;
  /** @type {PromiseWithResolvers<void>} */
  const { promise: ended, resolve: end } = Promise.withResolvers();
  /** @type {import('../testing.js').FakeLock} */
  const lock = {
    name,
    token: options.token ?? 1,
    mode: options.mode ?? 'exclusive',
    claimed: false,
    signal: loss.signal,
    get valid() {
      return !isReleased && !loss.signal.aborted;
    },
    get validFor() {
      return lock.valid ? VALID_FOR_MS : 0;
    },
    check() {
      loss.signal.throwIfAborted();
      if (isReleased) throw lostError({ message: `'${name}' was released`, reason: 'released' });
    },
    confirm: async () => lock.check(),
    async publish(value) {
      lock.check();
      lock.value = value;
    },
    transfer: () => Promise.reject(new InvalidArgumentError('a fake lock cannot be transferred; use a test cluster')),
    lost: () => ended,
    lose() {
      if (!isReleased) loss.abort(lostError({ message: `'${name}' is lost, because the test simulated a loss`, reason: 'session_lost' }));
      end();
    },
    release() {
      if (isReleased) return;
      isReleased = true;
      end();
      loss.signal.throwIfAborted();
    },
    [Symbol.dispose]: () => lock.release(),
  };
  return Object.defineProperty(lock, Symbol.for('plumeria.passesEachFence'), { value: options.token === undefined });
};

module.exports = { fakeLock };
