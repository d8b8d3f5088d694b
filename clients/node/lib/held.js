// The use of a lock or permit. index.d.ts describes the classes.
'use strict';

const { RULES, check } = require('./arguments.js');
const { LockLostError } = require('./errors.js');
const { keepAlive, wait } = require('./waiting.js');

/** @import * as api from '../index.js' */
/** @import { Client, Grant } from './native.js' */

/** @implements {api.Held} */
class Held {
  #client;
  #key;
  #isReleased = false;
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
   */
  constructor(client, { key, name, token }) {
    this.#client = client;
    this.#key = key;
    this.name = name;
    this.token = token;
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
    if (!this.valid) throw this.#loss ?? new LockLostError(`'${this.name}' was released`);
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
    this.#isReleased = true;
    this.#note(this.#client.release(this.#key));
    if (this.#loss) throw this.#loss;
  }

  [Symbol.dispose]() {
    this.release();
  }

  #untilEnded() {
    return (this.#ended ??= wait(() => this.#client.lost(this.#key), undefined, false).then(() => this.#look()));
  }

  #look() {
    if (!this.#isReleased && !this.#loss) this.#note(this.#client.loss(this.#key));
  }

  /** @param {string | null} cause */
  #note(cause) {
    if (cause === null || this.#loss) return;
    this.#loss = new LockLostError(cause);
    this.#controller?.abort(this.#loss);
  }
}

/** @implements {api.Lock} */
class Lock extends Held {
  #client;
  #key;

  /**
   * @param {Client} client
   * @param {Grant} grant
   */
  constructor(client, grant) {
    super(client, grant);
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
}

/** @implements {api.Run} */
class Run extends Lock {
  /**
   * @param {Client} client
   * @param {Grant & { periodStart: number }} grant
   */
  constructor(client, grant) {
    super(client, grant);
    this.periodStart = new Date(grant.periodStart);
  }
}

/** @implements {api.Permit} */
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
