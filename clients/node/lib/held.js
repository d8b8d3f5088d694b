// The use of a lock or permit. index.d.ts describes the classes.
'use strict';

const { inspect } = require('node:util');
const { RULES, check, checkOptions } = require('./arguments.js');
const { lostError, typed } = require('./errors.js');
const { keepAlive, wait } = require('./waiting.js');

/** @import * as api from '../index.js' */
/** @import { LockLostError } from './errors.js' */
/** @import { Client, Grant, Loss, Period } from './native.js' */

/** @implements {Omit<api.Held, 'token'>} */
class Held {
  /**
   * `token` is an own property, so that a copy of the object has it. It is a getter, because a read ends the grant after
   * this use. All objects share the getter, which keeps them fast.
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
  #isTokenRead = false;
  #isBlock = false;
  #isReleased = false;
  /**
   * Resolves when the release of a block has left the process.
   * @type {Promise<void> | undefined}
   */
  #sent;
  /**
   * Set when the loss is first seen. A release is no loss.
   * @type {LockLostError | undefined}
   */
  #loss;
  /**
   * Made at the first use of `signal`, so that other uses of a cached lock start no operation.
   * @type {AbortController | undefined}
   */
  #controller;
  /**
   * The one operation that waits for the end of this use.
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
  constructor(client, { key, name, token }, readLate) {
    this.#readLate = readLate;
    this.#client = client;
    this.#key = key;
    this.#token = token;
    this.name = name;
    Object.defineProperty(this, 'token', Held.#TOKEN);
  }

  /**
   * Makes a close of the client wait for the release. Throws unless the use is valid.
   * @param {Held} held
   */
  static beginBlock(held) {
    held.#isBlock = true;
    held.#note(held.#client.beginBlock(held.#key));
    if (held.#loss) throw held.#loss;
  }

  /**
   * Lets a close of the client go on without the release.
   * @param {Held} held
   */
  static endBlock(held) {
    held.#client.endBlock(held.#key);
  }

  /**
   * Returns what the end of a block must wait for after the release, if anything.
   * @param {Held} held
   */
  static sent(held) {
    return held.#sent;
  }

  get valid() {
    this.#look();
    return !this.#isReleased && !this.#loss;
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
    if (!this.valid) throw this.#loss ?? lostError({ message: `'${this.name}' was released`, reason: 'released' });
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
    const ending = this.#client.release(this.#key, this.#isBlock);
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

  /**
   * @param {Client} client
   * @param {Grant} grant
   * @param {() => number} [readLate]
   */
  constructor(client, grant, readLate) {
    super(client, grant, readLate);
    this.#client = client;
    this.#key = grant.key;
    this.mode = grant.mode;
  }

  /** @param {string} value */
  async publish(value) {
    check('the value', value, RULES.text);
    this.check();
    await wait(() => this.#client.publish(this.#key, value));
  }

  /** @param {api.TransferOptions} options */
  async transfer(options) {
    checkOptions(options, { within: RULES.time });
    check('within', options.within, RULES.time);
    this.check();
    const operation = typed(() => this.#client.transfer(this.#key, options.within));
    // The operation has the lock, so this only ends the use.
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

module.exports = { Held, Lock, Permit, Run };
