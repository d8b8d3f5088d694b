// Reports the changes of a client's session to the program.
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
   * Follows the client until it is closed.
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

  /** Reports the changes that have already happened, so that none comes after the call that has caused it. */
  report() {
    for (let event; (event = this.#client.takeEvent()); ) this.#report(event);
  }

  /** @param {string} message */
  warn(message) {
    void shielded('the logger', () => this.#logger.warn(message));
  }

  async #follow() {
    for (let event; (event = await wait(() => this.#client.nextEvent(), undefined, false)); ) this.#report(event);
  }

  /** @param {import('./native.js').SessionEvent} event */
  #report({ kind, isWarning, message }) {
    void shielded('the logger', () => this.#logger[isWarning ? 'warn' : 'info'](message));
    const onSessionLost = this.#onSessionLost;
    if (kind === 'lost' && onSessionLost) {
      void shielded('onSessionLost', () => onSessionLost(lostError({ message, reason: 'session_lost' })));
    }
  }
}

/**
 * Calls a function of the program, whose failure must not end the reports.
 * @param {string} what
 * @param {() => unknown} call
 */
async function shielded(what, call) {
  try {
    await call();
  } catch (error) {
    process.emitWarning(`${what} failed`, { type: 'PlumeriaWarning', detail: inspect(error) });
  }
}

exports.SessionEvents = SessionEvents;
exports.eventsOf = eventsOf;
