// Reports changes in a client's session to the application.
'use strict';

const { debuglog, inspect } = require('node:util');
const { lostError } = require('./errors.js');
const { wait } = require('./waiting.js');

/** @import * as api from '../index.js' */

const debug = debuglog('plumeria');

/** @type {api.Logger} */
const DEFAULT_LOGGER = {
  info: (message) => debug('%s', message),
  warn: (message) => process.emitWarning(message, 'PlumeriaWarning'),
};

/**
 * The events of each native client.
 * @type {WeakMap<object, SessionEvents>}
 */
const eventsOf = new WeakMap();

class SessionEvents {
  #client;
  #logger;
  #onSessionLost;

  /**
   * Reports the client's events until it is closed.
   * @param {import('./native.js').Client} client
   * @param {api.ConnectOptions} options
   */
  constructor(client, { logger = DEFAULT_LOGGER, onSessionLost, strict = false }) {
    eventsOf.set(client, this);
    this.isStrict = strict;
    this.#client = client;
    this.#logger = logger;
    this.#onSessionLost = onSessionLost;
    void this.#follow();
  }

  /** Reports pending changes now, so that none arrives after the call that caused it has returned. */
  report() {
    for (let event; (event = this.#client.takeEvent()); ) this.#report(event);
  }

  /** @param {string} message */
  warn(message) {
    void callSafely('the logger', () => this.#logger.warn(message));
  }

  async #follow() {
    for (let event; (event = await wait(() => this.#client.nextEvent(), undefined, false)); ) this.#report(event);
  }

  /** @param {import('./native.js').SessionEvent} event */
  #report({ kind, isWarning, message }) {
    void callSafely('the logger', () => this.#logger[isWarning ? 'warn' : 'info'](message));
    const onSessionLost = this.#onSessionLost;
    if (kind === 'lost' && onSessionLost) {
      void callSafely('onSessionLost', () => onSessionLost(lostError({ message, reason: 'session_lost' })));
    }
  }
}

/**
 * Calls an application function, making sure that its failure does not stop later reports.
 * @param {string} what
 * @param {() => unknown} call
 */
async function callSafely(what, call) {
  try {
    await call();
  } catch (error) {
    process.emitWarning(`${what} failed`, { type: 'PlumeriaWarning', detail: inspect(error) });
  }
}

exports.SessionEvents = SessionEvents;
exports.eventsOf = eventsOf;
