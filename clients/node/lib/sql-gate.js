// Decides whether a statement may still use a fenced transaction.
//
// A statement after the end of the transaction would commit without a fence, or join the transaction of the connection's
// next user. So the adapter of each library asks the gate at the point where the library accepts a statement.
'use strict';

const { setImmediate } = require('node:timers/promises');
const { unsafe } = require('./sql-errors.js');
const { enclosing, openCalls } = require('./transactions.js');

class Gate {
  /** Whether the program's callback runs, or is still to come. */
  isOpen = true;
  /** Whether the callback has failed, so that its statements are cancelled. */
  hasThrown = false;
  /** Whether the library may have begun to commit or roll back, or has lost the connection. */
  isOver = false;
  /** @type {unknown} The library's error, if the transaction has failed under a running callback. */
  failure;
  /** @type {Set<() => unknown>} Each function ends statements or a stream after a failure of the callback. */
  cancellations = new Set();
  /** @type {Set<Promise<unknown>>} The calls of `admit` that are under way. */
  #running = new Set();
  /** The context of the statements of the fence, and of those of the library itself. */
  #own = openCalls();

  /** @param {any} source The pool or connection. */
  constructor(source) {
    this.source = source;
  }

  /** Whether the calling code belongs to the fence or the library, and not to the program's callback. */
  get isOwn() {
    return enclosing.getStore() === this.#own;
  }

  get admits() {
    return !this.isOver && (this.isOpen || this.isOwn);
  }

  /** The error of a statement that the gate does not admit. */
  refusal() {
    return this.failure ?? unsafe('late');
  }

  /** Leaves the transaction to the library's commit or rollback, also if no callback has run. */
  close() {
    this.isOpen = false;
    this.isOver = true;
  }

  /** @param {unknown} error */
  fail(error) {
    if (!this.isOver) this.failure = error;
    this.isOver = true;
  }

  /**
   * @template T
   * @param {() => T} code
   */
  runOwn(code) {
    return enclosing.run(this.#own, code);
  }

  /**
   * Runs an operation that may send its statements later. The end of the callback waits for it.
   * @param {() => unknown} operation
   */
  async admit(operation) {
    if (!this.admits) throw this.refusal();
    const result = Promise.resolve(operation());
    this.#running.add(result);
    return await result.finally(() => this.#running.delete(result));
  }

  /** @param {() => unknown} callback */
  async runCallback(callback) {
    try {
      return await enclosing.run([...this.#own, this], async () => await callback()).finally(() => (this.isOpen = false));
    } catch (error) {
      // A library needs some microtasks to pass an admitted statement to its driver.
      await setImmediate();
      this.hasThrown = true;
      await Promise.allSettled([...this.cancellations].map(async (cancel) => await cancel()));
      throw error;
    } finally {
      await Promise.allSettled(this.#running);
    }
  }
}

exports.Gate = Gate;
