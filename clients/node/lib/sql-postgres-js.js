// The adapter for postgres.js. This file does not import the library, so its types are `any`.
//
// In version 3, a transaction keeps using its connection even after the pool has reconnected it for another user. This
// includes the COMMIT or ROLLBACK that the library itself sends when a callback settles.
'use strict';

const { readFile } = require('node:fs/promises');
const { cancelWhile } = require('./sql-cancel.js');
const { requireInternals } = require('./sql-versions.js');

/** @import { Gate } from './sql-gate.js' */

/** Error codes with which a statement reports a lost connection, before the transaction does. */
const CONNECTION_LOST_CODES = ['CONNECTION_CLOSED', 'CONNECTION_DESTROYED', 'ECONNRESET', 'EPIPE', 'ETIMEDOUT'];

/** @type {(db: any, gate: Gate) => import('./sql-orms.js').Adapter} */
const postgresJs = (db, gate) => ({
  dialect: 'postgresql',
  transaction(body, { isolationLevel }) {
    /** @type {Set<any>} */
    const sent = new Set();
    const active = () => !gate.failure && [...sent].find((query) => query.active);
    gate.cancellations.add(async () => {
      let request;
      // In version 3, only `canceller` returns a promise.
      await cancelWhile(active, () => {
        const query = active();
        request = query.canceller ? query.canceller(query) : query.cancel();
        return request;
      });
      // The connection stays in the pool, where a slow cancel request would hit its next user.
      await request;
    });
    /** @param {unknown} callback */
    const begin = (callback) =>
      db.begin(isolationLevel ? `isolation level ${isolationLevel}` : '', callback).catch((/** @type {unknown} */ error) => {
        gate.fail(error);
        // Version 3 never settles statements that are waiting for a lost connection.
        for (const query of sent) query.reject(error);
        throw error;
      });
    return scope(begin, (tx) => body(guarded(tx, gate, sent)), () => gate.failure);
  },
  run: (tx, statement, values) => tx.unsafe(statement, values, { prepare: true }),
  resultOf,
});

/**
 * If a callback returns an array of queries, postgres.js runs them all.
 * @param {unknown} returned
 */
function resultOf(returned) {
  return Array.isArray(returned) ? Promise.all(returned) : returned;
}

/**
 * Runs a transaction or a savepoint. If `obstacle` returns an error after the work, the library never sees its callback
 * settle, so it sends nothing more.
 * @param {(callback: (tx: any) => unknown) => PromiseLike<unknown>} start
 * @param {(tx: any) => unknown} work
 * @param {() => unknown} obstacle
 */
function scope(start, work, obstacle) {
  return new Promise((resolve, reject) => {
    const hangOnObstacle = () => {
      const error = obstacle();
      if (!error) return undefined;
      // The caller gets the error, and the library gets a promise that never settles.
      reject(error);
      return new Promise(() => {});
    };
    const runWork = async (/** @type {unknown} */ tx) => await resultOf(work(tx));
    start((tx) => runWork(tx).finally(hangOnObstacle)).then(resolve, reject);
  });
}

/**
 * Routes every call to `query[key]` through `around`, even if that function is set or replaced later.
 * @param {any} query
 * @param {string} key
 * @param {(call: () => any, first: any) => unknown} around
 */
function intercept(query, key, around) {
  /** @type {unknown} */
  let wrapper;
  /** @param {Function | undefined} inner */
  const set = (inner) => (wrapper = inner && ((/** @type {unknown[]} */ ...all) => around(() => inner.apply(query, all), all[0])));
  set(query[key]);
  Object.defineProperty(query, key, { get: () => wrapper, set });
}

/**
 * Collects errors thrown by the application's row callbacks. Whatever their code, they say nothing about the
 * connection.
 * @param {any} query
 * @param {Gate} gate If the fenced callback fails, we stop waiting for the row callback, which ends the cursor.
 */
function collectCallbackErrors(query, gate) {
  const thrown = new WeakSet();
  /** @param {any} error */
  const rethrow = (error) => {
    if (CONNECTION_LOST_CODES.includes(error?.code)) thrown.add(error);
    throw error;
  };
  for (const key of ['cursorFn', 'forEachFn']) {
    intercept(query, key, (call) => {
      try {
        const returned = call();
        // The promise is only awaited if the library awaits it.
        const then = (/** @type {any[]} */ ...next) => new Promise((resolve, reject) => {
          const cancel = () => reject(gate.rejectionError());
          if (gate.hasThrown) cancel();
          gate.cancellations.add(cancel);
          Promise.resolve(returned).catch(rethrow).then(resolve, reject).then(() => gate.cancellations.delete(cancel));
        }).then(...next);
        return returned?.then ? { then } : returned;
      } catch (error) {
        return rethrow(error);
      }
    });
  }
  return thrown;
}

/**
 * Starts a query, or rejects it if the gate does not admit it. The gate fails if the query loses its connection.
 * @param {any} query
 * @param {(query: any) => unknown} handler The library's function that sends a query.
 * @param {Gate} gate
 * @param {Set<any>} sent The queries in flight.
 */
function sendIfAdmitted(query, handler, gate, sent) {
  if (!gate.admits) return query.reject(gate.rejectionError());

  const thrown = collectCallbackErrors(query, gate);
  // A cursor's iterator installs a new function for each batch.
  intercept(query, 'reject', (reject, error) => {
    const isConnectionLost = CONNECTION_LOST_CODES.includes(error?.code) && !thrown.has(error);
    if (isConnectionLost) gate.fail(error);
    return reject();
  });

  const forget = (/** @type {any} */ result) => {
    sent.delete(query);
    if (result?.pipe) endCopyOnFailure(result, gate);
  };
  sent.add(query);
  Promise.prototype.then.call(query, forget, forget);
  handler(query);
}

/**
 * A COPY stream outlives its query. If the callback fails, this aborts a writable stream and drains a readable one.
 * @param {any} stream
 * @param {Gate} gate
 */
function endCopyOnFailure(stream, gate) {
  const end = () => {
    if (stream.writable) return stream.on('error', () => {}).destroy(gate.rejectionError());
    return stream.unpipe?.().toArray();
  };
  // If the transaction itself has failed, the connection may already belong to another user.
  const cancel = () => gate.failure ?? end();

  // If the callback failed before the stream arrived, the gate has already run its cancellations.
  if (gate.hasThrown) Promise.allSettled([cancel()]);
  gate.cancellations.add(cancel);
  stream.once('close', () => gate.cancellations.delete(cancel));
}

/**
 * Returns a view of `tx` whose queries go through the gate. Queries are lazy, so they are checked when they start.
 * @param {any} tx
 * @param {Gate} gate
 * @param {Set<any>} sent The queries in flight.
 * @returns {any}
 */
function guarded(tx, gate, sent) {
  const { handler } = tx.unsafe('');
  // The guard replaces this function. Bun.SQL has the same methods as postgres.js, but its queries bypass the handler.
  requireInternals('postgres.js', typeof handler === 'function');
  /** @param {any} query */
  const send = (query) => sendIfAdmitted(query, handler, gate, sent);
  /**
   * Makes a query call `start` instead of the library's handler. Other values, such as identifiers, are left unchanged.
   * @type {(made: any, start?: (query: any) => unknown) => unknown}
   */
  const guard = (made, start = send) => {
    if (made?.handler) made.handler = Object.assign(start, handler);
    return made;
  };
  /** @type {(method: string) => (...all: any[]) => Promise<unknown>} */
  const nested = (method) => async (...all) => {
    if (!gate.admits) throw gate.rejectionError();
    // The arguments are either a tagged template with one statement, or options and then a callback.
    const [options, work] = all[0]?.raw ? [[], (/** @type {any} */ sql) => sql(...all)] : [all.slice(0, -1), all.at(-1)];
    const obstacle = () => !gate.admits && gate.rejectionError();
    return await scope((callback) => tx[method](...options, callback), (inner) => work(guarded(inner, gate, sent)), obstacle);
  };
  /** @type {Record<string | symbol, (...all: any[]) => unknown>} */
  const methods = {
    unsafe: (...all) => guard(tx.unsafe(...all)),
    // The transaction can end while the file is being read.
    file: (path, ...rest) =>
      guard(tx.file(path, ...rest), (query) =>
        readFile(path, 'utf8').then((text) => send(Object.assign(query, { strings: [text.replace(/^\ufeff/, '')] })), (error) => query.reject(error))),
    savepoint: nested('savepoint'),
    begin: nested('begin'),
  };
  return new Proxy(tx, {
    apply: (_, __, all) => guard(tx(...all)),
    get: (_, key) => (tx[key] && Object.hasOwn(methods, key) ? methods[key] : tx[key]),
  });
}

module.exports = { postgresJs };
