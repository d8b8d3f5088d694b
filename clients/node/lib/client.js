// The client. Its methods are documented in index.d.ts.
'use strict';

const { basename } = require('node:path');
const { setImmediate: nextTurn } = require('node:timers/promises');
const {
  RULES, check, checkOptions, checkResult, checkTicket, checkWork, notSupported, optionsAndCallback, rejectCallback, testMembers, timeoutOf,
} = require('./arguments.js');
const { Callbacks } = require('./callbacks.js');
const { InvalidArgumentError, PlumeriaError, typed } = require('./errors.js');
const { SessionEvents } = require('./events.js');
const { closeAtExit, forget } = require('./exit.js');
const { CHECK_STEP, Held, Lock, Run } = require('./held.js');
const { Hook } = require('./hook.js');
const { Delivery, deliveries, waiting } = require('./listener.js');
const native = require('./native.js');
const { Semaphore } = require('./semaphore.js');
const { Acquisitions } = require('./acquisitions.js');
const { operations, wait, waitForGrant } = require('./waiting.js');
const { watch } = require('./watch.js');

/** @import * as api from '../index.js' */

/**
 * @template T
 * @typedef {api.Callback<Map<string, Lock> | null, T>} SetCallback
 */

/**
 * @template T
 * @typedef {[api.Callback<Lock, T>] | [api.WaitOptions | undefined, api.Callback<Lock, T>]} Work
 */

/**
 * Number of requests after which to yield to the event loop. Otherwise, a loop over a cached lock would starve timers
 * and I/O.
 */
const REQUESTS_PER_TURN = 1024;
/**
 * The values of `native.Purpose`. A critical section is a callback under a lock, and a guard is a lock that the
 * application releases itself. The purpose determines whether a request waits for a stale critical section, one that
 * has lost its lock but is still running (C11). `SECTION` waits. `GUARD` and `NESTED_SECTION` do not, because the stale
 * section may be waiting for them. `MAYBE_NESTED_SECTION` waits too, but fails after one lease unless it has a timeout.
 */
const [GUARD, SECTION, NESTED_SECTION, MAYBE_NESTED_SECTION] = /** @type {const} */ ([0, 1, 2, 3]);

const { allow, callback: CALLBACK, count, date, flag, logger, mode, object, signal, text, texts, textOrTexts, time } = RULES;
// The options that each kind of call accepts, with a validation rule for each.
const CONNECT_OPTIONS = {
  endpoints: textOrTexts,
  name: text,
  lease: time,
  lockDelay: time,
  connectTimeout: time,
  credentials: text,
  tls: object,
  cache: flag,
  onRevoke: CALLBACK,
  onSessionLost: CALLBACK,
  logger,
  strict: flag,
  listener: CALLBACK,
};
const TLS_OPTIONS = { cert: text, key: text, ca: text, cluster: text };
const WAIT_OPTIONS = { signal, timeout: time, maxHold: time, outageGrace: time, allow };
const LOCK_OPTIONS = { mode, ifAvailable: flag, steal: flag, cache: flag, ticket: RULES.any, ...WAIT_OPTIONS };
const SET_OPTIONS = { shared: texts, ifAvailable: flag, cache: flag, ...WAIT_OPTIONS };
const ONCE_OPTIONS = {
  period: time, offset: time, start: date, end: date, retry: flag, maxHold: time, outageGrace: time, allow,
};
const WATCH_OPTIONS = { prefix: flag, signal };

/** @type {typeof api.createClient} */
function createClient(options = {}) {
  checkOptions(options, CONNECT_OPTIONS);
  return wrap(nativeClient(options), options);
}

/** @type {typeof api.connect} */
async function connect(options = {}) {
  checkOptions(options, { ...CONNECT_OPTIONS, signal });
  const client = nativeClient(options);
  try {
    await wait(() => client.connect(), options.signal);
  } catch (error) {
    client.exit();
    throw error;
  }
  return wrap(client, options);
}

/** The default client name, truncated so that it stays within 255 bytes even if a split character gets replaced. */
function scriptName() {
  return Buffer.from(basename(process.argv[1] ?? 'node')).toString('utf8', 0, 253);
}

/** @param {api.ConnectOptions} options */
function nativeClient(options) {
  const { endpoints, name, lease, lockDelay, connectTimeout, tls = {}, cache, onRevoke, listener } = options;
  checkOptions(tls, TLS_OPTIONS);
  // A client of a test cluster must ignore the credentials in the environment.
  const isOfTest = String(endpoints).split(',').every((member) => testMembers.has(member));
  const settings = {
    endpoints: typeof endpoints === 'string' ? endpoints : endpoints?.join(','),
    name: name ?? scriptName(),
    lease,
    lockDelay,
    connectTimeout,
    credentials: options.credentials ?? (isOfTest ? 'test-cluster' : undefined),
    tlsCert: tls.cert,
    tlsKey: tls.key,
    tlsCa: tls.ca,
    tlsCluster: tls.cluster,
    cache,
    hasRevokeHook: onRevoke !== undefined,
    hasListener: listener !== undefined,
  };
  return typed(() => new native.Client(operations, settings));
}

/**
 * Wraps a native client in the public one, and attaches its events, listener and revoke hook.
 * @param {native.Client} client
 * @param {api.ConnectOptions} options
 */
function wrap(client, options) {
  const { cache, onRevoke, listener } = options;
  closeAtExit(client, onRevoke !== undefined);
  const events = new SessionEvents(client, options);
  if (listener) deliveries.set(client, new Delivery(client, listener, events));
  const acquisitions = new Acquisitions(client, events, cache ?? onRevoke !== undefined);
  const wrapper = new Client(client, events, acquisitions, onRevoke && new Hook(client, onRevoke));
  // The compiler cannot see the locks' `token` property.
  return /** @type {api.Client} */ (/** @type {unknown} */ (wrapper));
}

class Client {
  #client;
  #events;
  #acquisitions;
  #hook;
  #callbacks = new Callbacks();
  #requestCount = 0;
  /**
   * The last key used for a cached lock. Keys identify acquisitions in the native module, whose own keys are positive.
   */
  #lastKey = 0;

  /**
   * @param {native.Client} client
   * @param {SessionEvents} events
   * @param {Acquisitions} acquisitions
   * @param {Hook | undefined} hook
   */
  constructor(client, events, acquisitions, hook) {
    this.#client = client;
    this.#events = events;
    this.#acquisitions = acquisitions;
    this.#hook = hook;
  }

  get state() {
    return this.#client.state();
  }

  /**
   * @template T
   * @param {string} name
   * @param {[api.Callback<Lock | null, T>] | [api.LockOptions | undefined, api.Callback<Lock | null, T>]} rest
   */
  async request(name, ...rest) {
    const [options, callback] = optionsAndCallback(rest);
    const lock = await this.#acquire(name, options, SECTION);
    return await this.#callbacks.run(lock ? [lock] : [], options.signal, () => callback(lock));
  }

  /**
   * @param {string} name
   * @param {api.LockOptions} options
   * @param {unknown} [extra]
   */
  async acquire(name, options = {}, extra = undefined) {
    rejectCallback(options, extra);
    return await this.#acquire(name, options, GUARD);
  }

  /**
   * Acquires one lock, from the cache if possible. Returns null if `ifAvailable` is set and the lock is in use.
   * @param {string} name
   * @param {api.LockOptions} options
   * @param {native.Purpose} purpose
   */
  async #acquire(name, options, purpose) {
    check('the name', name, text);
    checkOptions(options, LOCK_OPTIONS);
    const { mode = 'exclusive', cache, maxHold, outageGrace, signal, ticket } = options;
    if (ticket !== undefined) checkTicket(ticket);
    if (options.steal) throw notSupported('steal is not supported; an operator can use lockctl force-release');
    // This throws for conflicting options, which a cached lock would otherwise accept.
    timeoutOf(options);
    signal?.throwIfAborted();
    this.#hook?.rejectIfInside();

    const client = this.#client;
    const isShared = mode === 'shared';
    const key = --this.#lastKey;
    // The synchronous path supports none of these options. It returns a token only if the lock is cached and free.
    const isPlain = maxHold === undefined && !outageGrace && ticket === undefined;
    const token = isPlain ? client.acquireCached(key, name, isShared, cache, purpose) : null;
    try {
      if (token === null && purpose === SECTION && client.hasStaleSection(name)) {
        purpose = await this.#purposeBeside([name]);
      }
      const grant = token !== null
        ? { key, token, name, mode }
        : (await waiting(client, name, 'lock', () =>
          waitForGrant((ms) => client.acquire([[name, isShared]], ms, cache, maxHold, outageGrace, purpose, ticket), options)))?.[0];
      const lock = grant
        ? Held.allow(new Lock(client, grant, this.#acquisitions.count(grant, cache)), options.allow)
        : null;
      if (grant && lock && purpose === GUARD) this.#acquisitions.expectRelease(lock, grant);
      if (++this.#requestCount % REQUESTS_PER_TURN === 0) await nextTurn();
      return lock;
    } catch (error) {
      // The caller's stack can overflow after a cached lock has been acquired.
      client.release(key, false);
      throw error;
    }
  }

  /**
   * Claims a parked lock. With a callback it works like `request`, and without one like `acquire`.
   * @template T
   * @param {string} ticket
   * @param {[api.WaitOptions?] | Work<T>} rest
   */
  async claim(ticket, ...rest) {
    checkTicket(ticket);
    const [first = {}] = rest;
    const isGuard = rest.length < 2 && typeof first !== 'function';
    const [options, callback] = isGuard ? [first] : optionsAndCallback(/** @type {Work<T>} */ (rest));
    checkOptions(options, WAIT_OPTIONS);
    this.#hook?.rejectIfInside();
    const client = this.#client;
    const name = typed(() => client.nameIn(ticket));
    /** @type {native.Purpose} */
    let purpose = callback ? SECTION : GUARD;
    if (callback && client.hasStaleSection(name)) purpose = await this.#purposeBeside([name]);
    const { timeout, maxHold, outageGrace } = options;
    const grant = await waiting(client, name, 'lock', () => wait(() => client.claim(ticket, timeout, maxHold, outageGrace, purpose), options.signal));
    const lock = Held.allow(new Lock(client, grant, this.#acquisitions.count(grant)), options.allow);
    if (callback) return await this.#callbacks.run([lock], options.signal, () => callback(lock));
    this.#acquisitions.expectRelease(lock, grant);
    return lock;
  }

  /** @param {string} ticket */
  async cancelTicket(ticket) {
    checkTicket(ticket);
    this.#hook?.rejectIfInside();
    return await wait(() => this.#client.cancelTicket(ticket));
  }

  /**
   * Returns the purpose of a new callback while other callbacks that have lost these locks are still running. A timer
   * or a `Promise.race` hides the callers, so we can never be sure that a request is not nested in those callbacks.
   * @param {string[]} names
   */
  async #purposeBeside(names) {
    return (await this.#callbacks.isNestedUnder(names)) ? NESTED_SECTION : MAYBE_NESTED_SECTION;
  }

  /**
   * @template T
   * @param {string[]} names
   * @param {[SetCallback<T>] | [api.TrySetOptions | undefined, SetCallback<T>]} rest
   */
  async requestAll(names, ...rest) {
    const [options, callback] = optionsAndCallback(rest);
    check('the names', names, texts);
    checkOptions(options, SET_OPTIONS);
    this.#hook?.rejectIfInside();
    const { shared = [], cache, maxHold, outageGrace, signal } = options;
    /** @type {(list: readonly string[], isShared: boolean) => [string, boolean][]} */
    const pairs = (list, isShared) => list.map((name) => [name, isShared]);
    const all = [...pairs(names, false), ...pairs(shared, true)];
    const lost = [...names, ...shared].filter((name) => this.#client.hasStaleSection(name));
    const purpose = lost.length > 0 ? await this.#purposeBeside(lost) : SECTION;
    const grants = await waiting(this.#client, all[0]?.[0], 'lock', () =>
      waitForGrant((ms) => this.#client.acquire(all, ms, cache, maxHold, outageGrace, purpose), options));
    const locks =
      grants?.map((grant) =>
        Held.allow(new Lock(this.#client, grant, this.#acquisitions.count(grant, cache)), options.allow),
      ) ?? [];
    return await this.#callbacks.run(locks, signal, () => callback(grants && new Map(locks.map((lock) => [lock.name, lock]))));
  }

  /**
   * @param {string} name
   * @param {number} limit
   */
  semaphore(name, limit) {
    check('the name', name, text);
    check('the limit', limit, count);
    return new Semaphore(this.#client, this.#callbacks, name, limit);
  }

  /**
   * @template T
   * @param {string} name
   * @param {api.OnceOptions | api.OnceBetweenOptions} options
   * @param {api.Callback<Run, T>} job
   * @returns {Promise<api.OnceResult<T>>}
   */
  async runOnce(name, options, job) {
    check('the name', name, text);
    checkOptions(options, ONCE_OPTIONS);
    const { retry = false, maxHold, outageGrace } = options;
    const schedule = scheduleOf(options);
    checkWork('the job', job, options);
    this.#hook?.rejectIfInside();
    const purpose = this.#client.hasStaleSection(name) ? await this.#purposeBeside([name]) : SECTION;
    const turn = await waiting(this.#client, name, 'run', () => wait(() => this.#client.runOnce(name, schedule, retry, maxHold, outageGrace, purpose)));
    if (turn.status !== 'ran') return { status: turn.status, by: turn.by };
    this.#acquisitions.count(turn.grant);
    const run = Held.allow(new Run(this.#client, turn.grant), options.allow);
    return await this.#callbacks.run([run], undefined, async () => {
      let value;
      try {
        value = await job(run);
        checkResult(value, options.allow);
      } catch (error) {
        // A failure to record this must not hide the job's error.
        await wait(() => this.#client.failed(turn.grant.key)).catch(() => {});
        throw error;
      }
      if (Held.needsConfirmation(run)) await Held.confirmEnd(run);
      // With `retry`, the period is only marked as done on success, which requires the lock. This throws if the lock
      // was lost.
      if (retry) run[CHECK_STEP]();
      await wait(() => this.#client.succeeded(turn.grant.key)).catch((error) => {
        // Without `retry`, the period has already been marked.
        if (retry) throw error;
      });
      return { status: turn.status, value };
    });
  }

  /**
   * @param {string} name
   * @param {{ signal?: AbortSignal }} options
   */
  async inspect(name, options = {}) {
    check('the name', name, text);
    checkOptions(options, { signal });
    return await wait(() => this.#client.inspect(name), options.signal);
  }

  /**
   * @param {string} name
   * @param {{ signal?: AbortSignal }} options
   */
  async inspectSemaphore(name, options = {}) {
    check('the name', name, text);
    checkOptions(options, { signal });
    return await wait(() => this.#client.inspectSemaphore(name), options.signal);
  }

  /**
   * @param {string} name
   * @param {api.WatchOptions} options
   */
  watch(name, options = {}) {
    check('the name', name, text);
    checkOptions(options, WATCH_OPTIONS);
    return watch(this.#client, name, options);
  }

  async close() {
    this.#hook?.rejectIfInside();
    try {
      await Promise.all([this.#callbacks.close(), wait(() => this.#client.close())]);
    } catch (error) {
      // Only a failed hook leaves the session open, so that the exit handler is still needed. That error is a plain
      // `PlumeriaError`.
      if (Object.getPrototypeOf(error) !== PlumeriaError.prototype) forget(this.#client);
      throw error;
    } finally {
      this.#events.report();
      await deliveries.get(this.#client)?.finish();
    }
    forget(this.#client);
  }

  /** For testing.js, which a bundler or a test framework can load as a separate copy of this package. */
  async [Symbol.for('plumeria.loseLocks')]() {
    await wait(() => this.#client.loseLocks());
    // The call can complete on its first poll. Signals abort in the I/O phase, which runs between any two turns.
    await nextTurn();
    await nextTurn();
    this.#events.report();
  }

  [Symbol.asyncDispose]() {
    return this.close();
  }
}

/** @param {{ period?: number, offset?: number, start?: Date | number, end?: Date | number }} options */
function scheduleOf({ period, offset, start, end }) {
  if (start === undefined && end === undefined) {
    check('period', period, time);
    return { period, offset };
  }
  if (period !== undefined || offset !== undefined) {
    throw new InvalidArgumentError('start and end cannot be combined with period or offset');
  }
  check('start', start, date);
  check('end', end, date);
  return { start: Number(start), end: Number(end) };
}

module.exports = { connect, createClient };
