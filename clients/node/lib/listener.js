// Passes the acquisitions and state changes of a client to the program's listener (C15).
'use strict';

const { performance } = require('node:perf_hooks');
const { clearTimeout, setTimeout } = require('node:timers');
const { setImmediate: nextTurn } = require('node:timers/promises');
const { inspect } = require('node:util');
const { wait } = require('./waiting.js');

/** @import * as api from '../index.js' */

/** Shortest time between two reports of a listener's failure. */
const FAILURE_INTERVAL_MS = 60_000;
/** Longest wait of a close for the listener. */
const CLOSE_WAIT_MS = 1000;
/** The method of the listener of otel.js, which can belong to a separate copy of this package. */
const ATTACH = Symbol.for('plumeria.attach');

/**
 * The delivery of each native client that has a listener.
 * @type {WeakMap<object, Delivery>}
 */
const deliveries = new WeakMap();

class Delivery {
  #listener;
  #events;
  #ended;
  #nextReport = 0;

  /**
   * Follows the client until it is closed.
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
      // So `connect` returns before the first event, and a listener that causes events starves no timer.
      await nextTurn();
      for (const event of client.takeObserved()) {
        const delivered = this.#shielded(() => this.#listener(event));
        // An export must find no event between the queue and its metrics.
        if (!detach) await delivered;
      }
    }
    detach?.();
  }

  /** Waits for the last event of a closed client. */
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
    void this.#shielded(() => (end = this.#listener.waiting?.(name, kind)));
    const result = call();
    result.then(() => this.#shielded(() => end?.()), (error) => this.#shielded(() => end?.(error)));
    return result;
  }

  /** @param {() => unknown} call */
  async #shielded(call) {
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
 * Runs a call that the cache has not served.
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
