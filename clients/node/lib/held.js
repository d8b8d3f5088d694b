// Guards for acquisitions of locks and permits. The classes are documented in index.d.ts.
'use strict';

const { inspect } = require('node:util');
const { RULES, check, checkOptions } = require('./arguments.js');
const { mustBeAwaited } = require('./awaited.js');
const { LockLostError, lostError, typed } = require('./errors.js');
const { eventsOf } = require('./events.js');
const { openCalls } = require('./transactions.js');
const { keepAlive, wait } = require('./waiting.js');

/** @import * as api from '../index.js' */
/** @import { Client, Confirmation, Grant, Loss, Period } from './native.js' */

/** The values of `native.Confirmation`. */
const [BY_APPLICATION, BEFORE_STEP, AT_END] = /** @type {const} */ ([0, 1, 2]);
/** A global symbol, because sql.js may come from a separate copy of this package. */
const CHECK_STEP = Symbol.for('plumeria.checkStep');
const REPORTER = Symbol.for('plumeria.reporter');
const ALLOWED = Symbol.for('plumeria.allowed');

/** @implements {Omit<api.Held, 'token'>} */
class Held {
  /**
   * `token` is an own property so that copies of the object include it. It is a getter because reading it ends the
   * grant after this acquisition. All objects share one getter, which keeps them fast.
   */
  static #TOKEN = {
    enumerable: true,
    configurable: true,
    /** @this {Held} */
    get() {
      if (this.#isTokenRead) return this.#token;
      if (!this.#isReleased) this.#client.tokenWasRead(this.#key);
      else if (this.#readTokenLate) this.#token = this.#readTokenLate();
      this.#isTokenRead = true;
      return this.#token;
    },
  };

  #client;
  #key;
  #token;
  #readTokenLate;
  #hasGrace;
  #isTokenRead = false;
  #isSection = false;
  #isEndConfirmed = false;
  #isReleased = false;
  /**
   * Resolves once a critical section's release has been sent.
   * @type {Promise<void> | undefined}
   */
  #releaseSent;
  /**
   * Set when the loss is first noticed. A release or a suspension does not count as a loss.
   * @type {LockLostError | undefined}
   */
  #loss;
  /**
   * Created on first use of `signal`, so that other acquisitions of a cached lock need not start an operation.
   * @type {AbortController | undefined}
   */
  #controller;
  /**
   * The single operation that waits for this acquisition to end.
   * @type {Promise<void> | undefined}
   */
  #ended;
  /**
   * The promise that all calls to `lost` return.
   * @type {Promise<void> | undefined}
   */
  #lost;

  /**
   * @param {Client} client
   * @param {Grant} grant
   * @param {() => number} [readLate] Returns the token if it is first read after the release.
   */
  constructor(client, { key, name, token, hasGrace = false }, readLate) {
    this.#readTokenLate = readLate;
    this.#hasGrace = hasGrace;
    this.#client = client;
    this.#key = key;
    this.#token = token;
    this.name = name;
    Object.defineProperty(this, 'token', Held.#TOKEN);
  }

  /**
   * Records the `allow` option. It is not a field because most acquisitions do not set it.
   * @template {Held} H
   * @param {H} held
   * @param {api.WaitOptions['allow']} names
   */
  static allow(held, names) {
    return names ? Object.defineProperty(held, ALLOWED, { value: names }) : held;
  }

  /**
   * Makes the client's `close` wait for the release. Throws if the lock has been lost.
   * @param {Held} held
   */
  static beginSection(held) {
    held.#isSection = true;
    held.#recordLoss(held.#client.beginSection(held.#key));
    if (held.#loss) throw held.#loss;
  }

  /**
   * Lets the client's `close` proceed without waiting for the release.
   * @param {Held} held
   */
  static endSection(held) {
    held.#client.endSection(held.#key);
  }

  /**
   * Returns the promise, if any, that a critical section must await after the release.
   * @param {Held} held
   */
  static sent(held) {
    return held.#releaseSent;
  }

  /**
   * Whether a successful critical section must confirm the acquisition before it ends.
   * @param {Held} held
   */
  static needsConfirmation(held) {
    return held.#hasGrace && !held.#isReleased && !held.#isEndConfirmed;
  }

  /**
   * Confirms the acquisition after its critical section has succeeded. Reporting a loss is left to the release.
   * @param {Held} held
   */
  static async confirmEnd(held) {
    try {
      await held.#confirm(AT_END);
      held.#isEndConfirmed = true;
    } catch (error) {
      if (!(error instanceof LockLostError)) throw error;
    }
  }

  get valid() {
    this.#pollLoss();
    return !this.#isReleased && !this.#loss && !(this.#hasGrace && this.#client.check(this.#key));
  }

  get validFor() {
    return this.#client.validFor(this.#key);
  }

  get signal() {
    if (!this.#controller) {
      this.#controller = new AbortController();
      if (this.#loss) this.#controller.abort(this.#loss);
      void this.#untilEnded();
    }
    this.#pollLoss();
    return this.#controller.signal;
  }

  check() {
    const invalidity = this.#hasGrace && this.#client.check(this.#key);
    this.#checkNotLost();
    if (invalidity) throw lostError(invalidity);
  }

  /** @param {{ signal?: AbortSignal }} options */
  confirm(options = {}) {
    const confirmed = (async () => {
      checkOptions(options, { signal: RULES.signal });
      await this.#confirm(BY_APPLICATION, options.signal);
    })();
    return this.#hasGrace ? mustBeAwaited(confirmed, 'confirm()') : confirmed;
  }

  /**
   * Like `check`, but for the library's own steps, so it does not count as a read by the application. If the
   * acquisition is suspended, returns a function that confirms it.
   */
  [CHECK_STEP]() {
    this.#checkNotLost();
    if (!this.#hasGrace || !typed(() => this.#client.mustWait(this.#key))) return undefined;
    return () => this.#confirm(BEFORE_STEP);
  }

  /** Where the fence reports a mistake. */
  get [REPORTER]() {
    return eventsOf.get(this.#client);
  }

  lost() {
    if (!this.#lost) {
      keepAlive(1);
      this.#lost = this.#untilEnded().finally(() => keepAlive(-1));
    }
    return this.#lost;
  }

  release() {
    if (this.#isReleased) return;
    // If this call overflows the stack, the lock is still held, and the application can release it again.
    const ending = this.#client.release(this.#key, this.#isSection);
    this.#isReleased = true;
    if (ending) {
      const { loss, sent } = ending;
      if (sent) this.#releaseSent = wait(() => sent);
      this.#recordLoss(loss);
    }
    if (this.#loss) throw this.#loss;
  }

  [Symbol.dispose]() {
    this.release();
  }

  /**
   * Shows the token instead of its getter.
   * @param {number} _depth
   * @param {import('node:util').InspectOptions} options
   */
  [inspect.custom](_depth, options) {
    return `${this.constructor.name} ${inspect({ ...this }, options)}`;
  }

  /**
   * @param {Confirmation} confirmation
   * @param {AbortSignal} [signal]
   */
  async #confirm(confirmation, signal) {
    try {
      await wait(() => this.#client.confirm(this.#key, confirmation, openCalls().length > 0), signal);
    } catch (error) {
      if (error instanceof LockLostError && error !== signal?.reason) this.#checkNotLost();
      throw error;
    }
  }

  #checkNotLost() {
    this.#pollLoss();
    if (this.#loss) throw this.#loss;
    if (this.#isReleased) throw lostError({ message: `'${this.name}' was released`, reason: 'released' });
  }

  #untilEnded() {
    return (this.#ended ??= wait(() => this.#client.lost(this.#key), undefined, false).then(() => this.#pollLoss()));
  }

  #pollLoss() {
    if (!this.#isReleased && !this.#loss) this.#recordLoss(this.#client.loss(this.#key));
  }

  /** @param {Loss | null | undefined} loss */
  #recordLoss(loss) {
    if (!loss || this.#loss) return;
    this.#loss = lostError(loss);
    this.#controller?.abort(this.#loss);
  }
}

/** @implements {Omit<api.Lock, 'token'>} */
class Lock extends Held {
  #client;
  #key;
  #isClaimed;

  /**
   * @param {Client} client
   * @param {Grant} grant
   * @param {() => number} [readLate]
   */
  constructor(client, grant, readLate) {
    super(client, grant, readLate);
    this.#client = client;
    this.#key = grant.key;
    this.#isClaimed = grant.isClaimed ?? false;
    this.mode = grant.mode;
  }

  get claimed() {
    return this.#isClaimed;
  }

  /** @param {string} value */
  async publish(value) {
    check('the value', value, RULES.text);
    const confirm = this[CHECK_STEP]();
    if (confirm) await confirm();
    await wait(() => this.#client.publish(this.#key, value));
  }

  /** @param {api.TransferOptions} options */
  async transfer(options) {
    checkOptions(options, { within: RULES.time });
    check('within', options.within, RULES.time);
    const confirm = this[CHECK_STEP]();
    if (confirm) await confirm();
    const operation = typed(() => this.#client.transfer(this.#key, options.within));
    // The operation now owns the lock, so this only ends the acquisition.
    this.release();
    return await wait(() => operation);
  }
}

/** @implements {Omit<api.Run, 'token'>} */
class Run extends Lock {
  /**
   * @param {Client} client
   * @param {Grant & Period} grant
   */
  constructor(client, grant) {
    super(client, grant);
    this.periodStart = new Date(grant.periodStart);
    this.periodEnd = new Date(grant.periodEnd);
  }
}

/** @implements {Omit<api.Permit, 'token'>} */
class Permit extends Held {
  /**
   * @param {Client} client
   * @param {Grant & { slot: number }} grant
   */
  constructor(client, grant) {
    super(client, grant);
    this.slot = grant.slot;
  }
}

exports.ALLOWED = ALLOWED;
exports.CHECK_STEP = CHECK_STEP;
exports.Held = Held;
exports.Lock = Lock;
exports.Permit = Permit;
exports.Run = Run;
