// Runs the application's revoke hook, for one lock at a time.
'use strict';

const { AsyncLocalStorage } = require('node:async_hooks');
const { inspect } = require('node:util');
const { InvalidArgumentError } = require('./errors.js');
const { wait } = require('./waiting.js');

/** @import { Client, Revoked } from './native.js' */
/** @typedef {(revocation: import('../index.js').Revocation) => unknown} OnRevoke */

class Hook {
  /**
   * Identifies code that was started by a call to the hook.
   * @type {AsyncLocalStorage<Revoked>}
   */
  #context = new AsyncLocalStorage();
  /** @type {Revoked | null} */
  #running = null;

  /**
   * Handles the client's revokes until it is closed.
   * @param {Client} client
   * @param {OnRevoke} hook
   */
  constructor(client, hook) {
    void this.#serve(client, hook);
  }

  /**
   * Throws if called from the running hook, which could otherwise wait for a lock that is itself waiting for the hook.
   */
  rejectIfInside() {
    if (this.#running && this.#context.getStore() === this.#running) {
      throw new InvalidArgumentError(
        'a revoke hook must not acquire locks with its own client or close it, because that can deadlock',
      );
    }
  }

  /**
   * @param {Client} client
   * @param {OnRevoke} hook
   */
  async #serve(client, hook) {
    for (;;) {
      const revoked = await wait(() => client.nextRevocation(), undefined, false);
      if (!revoked) return;
      const isRunning = () => this.#running === revoked;
      let hasSucceeded = false;
      this.#running = revoked;
      try {
        await this.#context.run(revoked, hook, {
          ...revoked,
          get validFor() {
            return isRunning() ? client.revocationValidFor() : 0;
          },
        });
        hasSucceeded = true;
      } catch (error) {
        const message = `the revoke hook for '${revoked.name}' failed; the client keeps the lock and tries again`;
        process.emitWarning(message, { type: 'PlumeriaWarning', detail: inspect(error) });
      } finally {
        this.#running = null;
        client.endRevocation(hasSucceeded);
      }
    }
  }
}

exports.Hook = Hook;
