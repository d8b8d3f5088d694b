// The acquisition of a lock or permit. index.d.ts describes the classes.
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
const [BY_PROGRAM, BEFORE_STEP, AT_END] = /** @type {const} */ ([0, 1, 2]);
/** sql.js can belong to a separate copy of this package. */
const CHECK_STEP = Symbol.for('plumeria.checkStep');
const REPORTER = Symbol.for('plumeria.reporter');
const ALLOWED = Symbol.for('plumeria.allowed');

/** @implements {Omit<api.Held, 'token'>} */
class Held {
  /**
   * `token` is an own property, so that a copy of the object has it. It is a getter, because a read ends the grant after
   * this acquisition. All objects share the getter, which keeps them fast.
   */
  static #TOKEN = {
    enumerable: true,
    configurable: true,
    /** @this {Held} */
    get() {
      if (this.#isTokenRead) return this.#token;
      if (!this.#isReleased) this.#client.tokenWasRead(this.#key);
      else if (this.#readLate) this.#token = this.#readLate();
      this.#isTokenRead = true;
      return this.#token;
    },
  };

  #client;
  #key;
  #token;
  #readLate;
  #hasGrace;
  #isTokenRead = false;
  #isSection = false;
  #isEndConfirmed = false;
  #isReleased = false;
  /**
   * Resolves when the release of a critical section has left the process.
   * @type {Promise<void> | undefined}
   */
  #sent;
  /**
   * Set when the loss is first seen. A release or a suspension is no loss.
   * @type {LockLostError | undefined}
   */
  #loss;
  /**
   * Made at the first use of `signal`, so that other acquisitions of a cached lock start no operation.
   * @type {AbortController | undefined}
   */
  #controller;
  /**
   * The one operation that waits for the end of this acquisition.
   * @type {Promise<void> | undefined}
   */
  #ended;
  /**
   * The result of all calls of `lost`.
   * @type {Promise<void> | undefined}
   */
  #lost;

  /**
   * @param {Client} client
   * @param {Grant} grant
   * @param {() => number} [readLate] Returns the token if its first read comes after the release.
   */
  constructor(client, { key, name, token, hasGrace = false }, readLate) {
    this.#readLate = readLate;
    this.#hasGrace = hasGrace;
    this.#client = client;
    this.#key = key;
    this.#token = token;
    this.name = name;
    Object.defineProperty(this, 'token', Held.#TOKEN);
  }

  /**
   * Records the option `allow`. Most uses have none, so it is no field.
   * @template {Held} H
   * @param {H} held
   * @param {api.WaitOptions['allow']} names
   */
  static allow(held, names) {
    return names ? Object.defineProperty(held, ALLOWED, { value: names }) : held;
  }

  /**
   * Makes a close of the client wait for the release. Throws if the acquisition is lost.
   * @param {Held} held
   */
  static beginSection(held) {
    held.#isSection = true;
    held.#note(held.#client.beginSection(held.#key));
    if (held.#loss) throw held.#loss;
  }

  /**
   * Lets a close of the client go on without the release.
   * @param {Held} held
   */
  static endSection(held) {
    held.#client.endSection(held.#key);
  }

  /**
   * Returns what the end of a critical section must wait for after the release, if anything.
   * @param {Held} held
   */
  static sent(held) {
    return held.#sent;
  }

  /**
   * Whether the end of a successful critical section must confirm the acquisition.
   * @param {Held} held
   */
  static needsConfirmation(held) {
    return held.#hasGrace && !held.#isReleased && !held.#isEndConfirmed;
  }

  /**
   * Confirms the acquisition after the work of its critical section has succeeded. The release reports a loss, so this
   * does not.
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
    this.#look();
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
    this.#look();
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
      await this.#confirm(BY_PROGRAM, options.signal);
    })();
    return this.#hasGrace ? mustBeAwaited(confirmed, 'confirm()') : confirmed;
  }

  /**
   * Like `check`, before a step of the library, which does not count as a read by the program. If the acquisition is
   * suspended, it returns the function that confirms it.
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
    // If this call overflows the stack, the lock is still held, and the program can release it again.
    const ending = this.#client.release(this.#key, this.#isSection);
    this.#isReleased = true;
    if (ending) {
      const { loss, sent } = ending;
      if (sent) this.#sent = wait(() => sent);
      this.#note(loss);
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
    this.#look();
    if (this.#loss) throw this.#loss;
    if (this.#isReleased) throw lostError({ message: `'${this.name}' was released`, reason: 'released' });
  }

  #untilEnded() {
    return (this.#ended ??= wait(() => this.#client.lost(this.#key), undefined, false).then(() => this.#look()));
  }

  #look() {
    if (!this.#isReleased && !this.#loss) this.#note(this.#client.loss(this.#key));
  }

  /** @param {Loss | null | undefined} loss */
  #note(loss) {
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
    // The operation has the lock, so this only ends the acquisition.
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
