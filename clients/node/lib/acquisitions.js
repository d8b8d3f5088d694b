// Keeps track of a client's locks after the application has released or dropped them.
'use strict';

const { setImmediate } = require('node:timers');

/** @import { Held } from './held.js' */

/**
 * Counts the acquisitions of one grant. It stays alive as long as any of their `Lock` objects does.
 * @typedef {{ token: number, acquisitions: number }} Counter
 */

/**
 * Shared by all clients, because an application can drop its client together with the lock.
 * @type {FinalizationRegistry<() => void>}
 */
const guards = new FinalizationRegistry((onDrop) => onDrop());

/**
 * The counting is done in JavaScript, because a native object with a finalizer would slow down every acquisition of a
 * cached lock.
 */
class Acquisitions {
  #client;
  #events;
  #usesExplicitCaching;
  /**
   * Manual guards created in this turn of the event loop. Most are released within the turn, and need no finalizer.
   * @type {{ lock: Held, key: number }[]}
   */
  #recentGuards = [];
  /**
   * The latest grant for each lock name.
   * @type {Map<string, WeakRef<Counter>>}
   */
  #latestGrants = new Map();
  /** @type {FinalizationRegistry<string>} */
  #counters = new FinalizationRegistry(
    (name) => this.#latestGrants.get(name)?.deref() ?? this.#latestGrants.delete(name),
  );

  /**
   * @param {import('./native.js').Client} client
   * @param {import('./events.js').SessionEvents} events
   * @param {boolean} caches Whether the client uses explicit caching.
   */
  constructor(client, events, caches) {
    this.#client = client;
    this.#events = events;
    this.#usesExplicitCaching = caches;
  }

  /**
   * Counts an acquisition of a grant. An exclusive acquisition without explicit caching needs its own token (C3), so in
   * that case this returns a function to call if the application first reads the token after the release. That function
   * ends the grant and returns the token, or returns 0 if a later acquisition has reused the grant.
   * @param {import('./native.js').Grant} grant
   * @returns {(() => number) | undefined}
   */
  count({ name, token, mode }, cache = this.#usesExplicitCaching) {
    const latest = this.#latestGrants.get(name)?.deref();
    const known = latest?.token === token ? latest : undefined;
    if (known) known.acquisitions++;
    if (cache || mode === 'shared') return undefined;
    const counter = known ?? { token, acquisitions: 1 };
    if (token > (latest?.token ?? 0)) {
      this.#latestGrants.set(name, new WeakRef(counter));
      this.#counters.register(counter, name);
    }
    const number = counter.acquisitions;
    return () => {
      if (counter.acquisitions === number && this.#client.endGrant(name, token)) return token;
      this.#events.warn(
        `the token of '${name}' was first read after the lock was released and reused, so you get token 0, ` +
          'which every fence rejects; read the token while you hold the lock',
      );
      return 0;
    };
  }

  /**
   * Warns if `lock` is garbage-collected while it is still held.
   * @param {Held} lock
   * @param {import('./native.js').Grant} grant
   */
  expectRelease(lock, { key }) {
    if (this.#recentGuards.length === 0) {
      setImmediate(() => this.#recentGuards.splice(0).forEach((guard) => this.#register(guard)));
    }
    this.#recentGuards.push({ lock, key });
  }

  /** @param {{ lock: Held, key: number }} guard */
  #register({ lock, key }) {
    if (this.#client.loss(key)) return;
    const { name } = lock;
    guards.register(lock, () => {
      if (this.#client.loss(key)) return;
      this.#events.warn(
        `the lock '${name}' was garbage-collected without being released, so it stays held until the client is closed`,
      );
    });
  }
}

exports.Acquisitions = Acquisitions;
