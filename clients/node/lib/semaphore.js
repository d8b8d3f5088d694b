// Semaphores. The class is documented in index.d.ts.
'use strict';

const { RULES, checkOptions, optionsAndCallback, rejectCallback } = require('./arguments.js');
const { Held, Permit } = require('./held.js');
const { waiting } = require('./listener.js');
const { waitForGrant } = require('./waiting.js');

/** @import { Callback, PermitOptions } from '../index.js' */

const { allow, count, flag, signal, time } = RULES;
const PERMIT_OPTIONS = {
  weight: count, ifAvailable: flag, signal, timeout: time, maxHold: time, outageGrace: time, allow,
};

class Semaphore {
  #client;
  #callbacks;

  /**
   * @param {import('./native.js').Client} client
   * @param {import('./callbacks.js').Callbacks} callbacks
   * @param {string} name
   * @param {number} limit
   */
  constructor(client, callbacks, name, limit) {
    this.#client = client;
    this.#callbacks = callbacks;
    this.name = name;
    this.limit = limit;
  }

  /**
   * @template T
   * @param {[Callback<Permit | null, T>] | [PermitOptions | undefined, Callback<Permit | null, T>]} rest
   */
  async request(...rest) {
    const [options, callback] = optionsAndCallback(rest);
    const permit = await this.acquire(options);
    return await this.#callbacks.run(permit ? [permit] : [], options.signal, () => callback(permit));
  }

  /**
   * @param {PermitOptions} options
   * @param {unknown} [extra]
   */
  async acquire(options = {}, extra = undefined) {
    rejectCallback(options, extra);
    checkOptions(options, PERMIT_OPTIONS);
    const { weight = 1, maxHold, outageGrace } = options;
    const { name, limit } = this;
    const grant = await waiting(this.#client, name, 'permit', () =>
      waitForGrant((ms) => this.#client.acquirePermit(name, limit, weight, ms, maxHold, outageGrace), options));
    return grant && Held.allow(new Permit(this.#client, grant), options.allow);
  }
}

module.exports = { Semaphore };
