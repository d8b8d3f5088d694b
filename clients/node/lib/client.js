// The client. index.d.ts describes its methods.
'use strict';

const { basename } = require('node:path');
const { setImmediate: nextTurn } = require('node:timers/promises');
const { RULES, check, checkOptions, notSupported, optionsAndCallback, timeoutOf } = require('./arguments.js');
const { Callbacks } = require('./callbacks.js');
const { PlumeriaError, typed } = require('./errors.js');
const { endAtExit, forget } = require('./exit.js');
const { Lock, Run } = require('./held.js');
const { runHook } = require('./hook.js');
const native = require('./native.js');
const { Semaphore } = require('./semaphore.js');
const { operations, wait, waitForGrant } = require('./waiting.js');
const { watch } = require('./watch.js');

/** @import * as api from '../index.js' */

/** Requests after which one waits for a turn of the event loop. A loop over a cached lock would starve timers and I/O. */
const REQUESTS_PER_TURN = 1024;

const { callback: CALLBACK, count, flag, mode, object, signal, text, texts, textOrTexts, time } = RULES;
const CONNECT = {
  endpoints: textOrTexts,
  name: text,
  lease: time,
  lockDelay: time,
  connectTimeout: time,
  tls: object,
  onRevoke: CALLBACK,
  signal,
};
const TLS = { cert: text, key: text, ca: text, cluster: text };
const WAIT = { signal, timeout: time, maxHold: time };
const LOCK = { mode, ifAvailable: flag, steal: flag, cache: flag, ...WAIT };
const SET = { shared: texts, cache: flag, ...WAIT };
const ONCE = { period: time, offset: time, retry: flag, maxHold: time };
const WATCH = { prefix: flag, signal };

/** @type {typeof api.connect} */
async function connect(options = {}) {
  checkOptions(options, CONNECT);
  const { endpoints, name, lease, lockDelay, connectTimeout, tls = {}, onRevoke } = options;
  checkOptions(tls, TLS);
  const settings = {
    endpoints: typeof endpoints === 'string' ? endpoints : endpoints?.join(','),
    name: name ?? basename(process.argv[1] ?? 'node'),
    lease,
    lockDelay,
    connectTimeout,
    tlsCert: tls.cert,
    tlsKey: tls.key,
    tlsCa: tls.ca,
    tlsCluster: tls.cluster,
    hasRevokeHook: onRevoke !== undefined,
  };
  const client = typed(() => new native.Client(operations, settings));
  try {
    await wait(() => client.connect(), options.signal);
  } catch (error) {
    client.exit();
    throw error;
  }
  endAtExit(client, settings.hasRevokeHook);
  if (onRevoke) void runHook(client, onRevoke);
  return /** @type {api.Client} */ (new Client(client));
}

class Client {
  #client;
  #callbacks = new Callbacks();
  #requests = 0;

  /** @param {native.Client} client */
  constructor(client) {
    this.#client = client;
  }

  /**
   * @template T
   * @param {string} name
   * @param {[api.Callback<Lock | null, T>] | [api.LockOptions | undefined, api.Callback<Lock | null, T>]} rest
   */
  async request(name, ...rest) {
    const [options, callback] = optionsAndCallback(rest);
    const lock = await this.acquire(name, options);
    return await this.#callbacks.run(lock ? [lock] : [], options.signal, () => callback(lock));
  }

  /**
   * @param {string} name
   * @param {api.LockOptions} options
   */
  async acquire(name, options = {}) {
    check('the name', name, text);
    checkOptions(options, LOCK);
    const { mode = 'exclusive', cache = true, maxHold, signal } = options;
    if (options.steal) throw notSupported('steal is not supported; an operator can use lockctl force-release');
    timeoutOf(options);
    signal?.throwIfAborted();

    const client = this.#client;
    const isShared = mode === 'shared';
    const cached = maxHold === undefined ? client.acquireCached(name, isShared, cache) : null;
    const grant = cached
      ? { key: cached[0], token: cached[1], name, mode }
      : (await waitForGrant((timeout) => client.acquire([[name, isShared]], timeout, cache, maxHold), options))?.[0];
    if (++this.#requests % REQUESTS_PER_TURN === 0) await nextTurn();
    return grant ? new Lock(client, grant) : null;
  }

  /**
   * @template T
   * @param {string[]} names
   * @param {[api.Callback<Map<string, Lock>, T>] | [api.SetOptions | undefined, api.Callback<Map<string, Lock>, T>]} rest
   */
  async requestAll(names, ...rest) {
    const [options, callback] = optionsAndCallback(rest);
    check('the names', names, texts);
    checkOptions(options, SET);
    const { shared = [], cache = true, timeout, maxHold, signal } = options;
    /** @type {(list: readonly string[], isShared: boolean) => [string, boolean][]} */
    const pairs = (list, isShared) => list.map((name) => [name, isShared]);
    const all = [...pairs(names, false), ...pairs(shared, true)];
    const grants = await wait(() => this.#client.acquire(all, timeout, cache, maxHold), signal);
    const locks = grants.map((grant) => new Lock(this.#client, grant));
    return await this.#callbacks.run(locks, signal, () => callback(new Map(locks.map((lock) => [lock.name, lock]))));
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
   * @param {api.OnceOptions} options
   * @param {api.Callback<Run, T>} job
   * @returns {Promise<api.OnceResult<T>>}
   */
  async runOnce(name, options, job) {
    check('the name', name, text);
    checkOptions(options, ONCE);
    const { period, offset, retry = false, maxHold } = options;
    check('period', period, time);
    check('the job', job, CALLBACK);
    const turn = await wait(() => this.#client.runOnce(name, period, offset, retry, maxHold));
    if (turn.status !== 'ran') return { status: turn.status, by: turn.by };
    const run = new Run(this.#client, turn.grant);
    return await this.#callbacks.run([run], undefined, async () => {
      const value = await job(run);
      if (retry) {
        run.check();
        await wait(() => this.#client.succeeded(turn.grant.key));
      }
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
   * @param {api.WatchOptions} options
   */
  watch(name, options = {}) {
    check('the name', name, text);
    checkOptions(options, WATCH);
    return watch(this.#client, name, options);
  }

  async close() {
    this.#callbacks.close();
    try {
      await wait(() => this.#client.close());
    } catch (error) {
      // Only a failed hook leaves the session open.
      if (Object.getPrototypeOf(error) !== PlumeriaError.prototype) forget(this.#client);
      throw error;
    }
    forget(this.#client);
  }

  [Symbol.asyncDispose]() {
    return this.close();
  }
}

module.exports = { connect };
