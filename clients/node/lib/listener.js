// Delivers a client's acquisitions and state changes to the application's listener (C15).
'use strict';

const { performance } = require('node:perf_hooks');
const { clearTimeout, setTimeout } = require('node:timers');
const { setImmediate: nextTurn } = require('node:timers/promises');
const { inspect } = require('node:util');
const { wait } = require('./waiting.js');

/** @import * as api from '../index.js' */

/** Minimum interval between reports of listener failures. */
const FAILURE_INTERVAL_MS = 60_000;
/** How long `close` waits for the listener at most. */
const CLOSE_WAIT_MS = 1000;
/** A method on the listener from otel.js, which may come from a separate copy of this package. */
const ATTACH = Symbol.for('plumeria.attach');

/**
 * The `Delivery` for each native client that has a listener.
 * @type {WeakMap<object, Delivery>}
 */
const deliveries = new WeakMap();

class Delivery {
  #listener;
  #events;
  #ended;
  #nextReport = 0;

  /**
   * Delivers the client's events until it is closed.
   * @param {import('./native.js').Client} client
   * @param {api.Listener} listener
   * @param {import('./events.js').SessionEvents} events
   */
  constructor(client, listener, events) {
    this.#listener = listener;
    this.#events = events;
    this.#ended = this.#follow(client);
  }

  /** @param {import('./native.js').Client} client */
  async #follow(client) {
    const detach = Reflect.get(this.#listener, ATTACH)?.(client);
    while (await wait(() => client.untilObserved(), undefined, false)) {
      // Yield, so that `connect` returns before the first event, and a listener that causes events cannot starve
      // timers.
      await nextTurn();
      for (const event of client.takeObserved()) {
        const delivered = this.#callSafely(() => this.#listener(event));
        // A metrics export must not see events that have left the queue but have not been recorded yet.
        if (!detach) await delivered;
      }
    }
    detach?.();
  }

  /** Waits until a closed client's last event has been delivered. */
  async finish() {
    let timer;
    await Promise.race([this.#ended, new Promise((resume) => (timer = setTimeout(resume, CLOSE_WAIT_MS)))]);
    clearTimeout(timer);
  }

  /**
   * @template T
   * @param {string} name
   * @param {api.UseEvent['kind']} kind
   * @param {() => Promise<T>} call
   */
  waiting(name, kind, call) {
    /** @type {((error?: unknown) => unknown) | undefined} */
    let end;
    void this.#callSafely(() => (end = this.#listener.waiting?.(name, kind)));
    const result = call();
    result.then(() => this.#callSafely(() => end?.()), (error) => this.#callSafely(() => end?.(error)));
    return result;
  }

  /** @param {() => unknown} call */
  async #callSafely(call) {
    try {
      await call();
    } catch (error) {
      if (performance.now() < this.#nextReport) return;
      this.#nextReport = performance.now() + FAILURE_INTERVAL_MS;
      this.#events.warn(`the listener failed: ${inspect(error)}`);
    }
  }
}

/**
 * Runs a call that missed the cache.
 * @template T
 * @param {object} client
 * @param {string} name
 * @param {api.UseEvent['kind']} kind
 * @param {() => Promise<T>} call
 */
function waiting(client, name, kind, call) {
  return deliveries.get(client)?.waiting(name, kind, call) ?? call();
}

module.exports = { Delivery, deliveries, waiting };
