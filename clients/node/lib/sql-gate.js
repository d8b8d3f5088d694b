// Decides whether a statement may still use a fenced transaction.
//
// A statement sent after the transaction has ended would commit without a fence, or join the transaction of the
// connection's next user. Each library's adapter therefore consults the gate at the point where the library accepts a
// statement.
'use strict';

const { setImmediate } = require('node:timers/promises');
const { unsafe } = require('./sql-errors.js');
const { enclosing, openCalls } = require('./transactions.js');

class Gate {
  /** Whether the application's callback is running or has yet to start. */
  isOpen = true;
  /** Whether the callback has failed, in which case its statements are cancelled. */
  hasThrown = false;
  /** Whether the library may have begun to commit or roll back, or has lost the connection. */
  isOver = false;
  /** @type {unknown} The library's error, if the transaction failed while the callback was running. */
  failure;
  /** @type {Set<() => unknown>} Functions that cancel statements or a stream if the callback fails. */
  cancellations = new Set();
  /** @type {Set<Promise<unknown>>} The `admit` calls in progress. */
  #running = new Set();
  /** The async context for statements issued by the fence or by the library itself. */
  #ownContext = openCalls();

  /** @param {any} source The pool or connection. */
  constructor(source) {
    this.source = source;
  }

  /** Whether the caller is the fence or the library, as opposed to the application's callback. */
  get isOwn() {
    return enclosing.getStore() === this.#ownContext;
  }

  get admits() {
    return !this.isOver && (this.isOpen || this.isOwn);
  }

  /** Returns the error for a statement that the gate rejects. */
  rejectionError() {
    return this.failure ?? unsafe('late');
  }

  /** Hands the transaction over to the library to commit or roll back, even if no callback has run. */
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
    return enclosing.run(this.#ownContext, code);
  }

  /**
   * Runs an operation that may send its statements later. `runCallback` waits for it before returning.
   * @param {() => unknown} operation
   */
  async admit(operation) {
    if (!this.admits) throw this.rejectionError();
    const result = Promise.resolve(operation());
    this.#running.add(result);
    return await result.finally(() => this.#running.delete(result));
  }

  /** @param {() => unknown} callback */
  async runCallback(callback) {
    try {
      return await enclosing.run([...this.#ownContext, this], async () => await callback())
        .finally(() => (this.isOpen = false));
    } catch (error) {
      // Libraries need a few microtasks to pass an admitted statement to their driver.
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
