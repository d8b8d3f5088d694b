// Runs steps in a top-level transaction of a driver or ORM. This file imports none of them, so their types are `any`.
'use strict';

const { isAsyncFunction } = require('node:util').types;
const { cancelOn } = require('./sql-cancel.js');
const { borrow, driverOf, isSqlite } = require('./sql-drivers.js');
const { UnsafeTransactionError, unsafe } = require('./sql-errors.js');
const { Gate } = require('./sql-gate.js');
const { ormAdapter } = require('./sql-orms.js');
const { requireInternals } = require('./sql-versions.js');
const { openCalls } = require('./transactions.js');

/** @import { Adapter, FenceOptions } from '../sql.js' */
/**
 * Steps use `yield` instead of `await`, so that they can also run synchronously.
 * @typedef {Generator<unknown, any, any>} Steps
 */
/**
 * @typedef {object} Session
 * @property {Adapter<unknown>['dialect']} dialect
 * @property {object} [adapter] The application's own adapter.
 * @property {boolean} [isInTest] Whether the transaction is a savepoint inside a test's transaction.
 * @property {(statement: string, values?: unknown[]) => unknown} run
 * @property {(work: (tx: any) => unknown) => unknown} call Calls the application's code with the transaction.
 */

/** Connections in use by a call, even if its transaction has not begun yet. */
const busyConnections = new WeakSet();
/** The marker set by `rolledBack` in testing.js. */
const ROLLED_BACK = Symbol.for('plumeria.rolledBack');
/** Connection methods that run a statement, end the transaction or release the connection. */
const GUARDED_METHODS = ['query', 'execute', 'release', 'commit', 'beginTransaction'];
/** The equivalents of BEGIN, COMMIT and ROLLBACK inside a test's transaction. */
const SAVEPOINT_STATEMENTS = ['SAVEPOINT', 'RELEASE SAVEPOINT', 'ROLLBACK TO SAVEPOINT']
  .map((verb) => `${verb} plumeria_test`);

/**
 * Chooses the adapter for `db`, runs the steps in a new transaction, and returns their result.
 * @param {any} db
 * @param {FenceOptions} options
 * @param {(session: Session) => Steps} steps
 * @returns {Promise<any>}
 */
async function transact(db, options, steps) {
  const gate = new Gate(db?.$client ?? db);
  const outer = openCalls();
  const isTransaction = db?.isTransaction || db?.nestedIndex !== undefined;
  const isDeclared = isDeclaredByTest(gate.source);
  if (isTransaction && !isDeclared) throw unsafe('enclosed');
  // A nested call could wait forever for the row that its caller has locked.
  if (outer.some(({ source }) => source === gate.source)) throw unsafe('enclosed');
  if (isSqlite(gate.source)) return transactSynchronously(db, gate.source, steps, isDeclared);

  /** @param {import('./sql-orms.js').Adapter} adapter */
  const use = (adapter, isInTest = false) =>
    transactWith(adapter, gate, options, steps, { isCustom: adapter === db, isInTest });
  const isAdapter = ['postgresql', 'mysql', 'sqlite'].includes(db?.dialect) && db.run;
  if (isAdapter) return await use(db);
  const orm = !isDeclared && ormAdapter(db, gate);
  if (orm) return await use(orm);

  // With a plain driver, Knex or Drizzle, the fence manages the connection itself.
  const [connection, giveBack] = await borrow(gate.source);
  if (busyConnections.has(connection)) throw unsafe('enclosed');
  busyConnections.add(connection);
  try {
    const driver = driverOf(connection);
    if (isDeclared && (await isOpen(driver))) return await use(savepointAdapter(db, driver), true);
    if (isTransaction) throw unsafe('enclosed');
    gate.cancellations.add(() => cancelOn(connection));
    const transaction =
      transactionOf(db, driver.dialect === 'sqlite' ? connection : gatedConnection(connection, gate), driver);
    return await driver.own(() => use({ dialect: driver.dialect, transaction, run: (_, ...rest) => driver.run(...rest) }));
  } finally {
    busyConnections.delete(connection);
    await giveBack();
  }
}

/**
 * Whether a test has passed this object to `rolledBack`, so that a savepoint may stand in for the fenced transaction.
 * The marker's value is the `release` function, which a pg pool replaces, so it does not carry over to the next
 * borrower.
 * @param {any} source
 */
function isDeclaredByTest(source) {
  return Object.hasOwn(source ?? {}, ROLLED_BACK) && source[ROLLED_BACK] === source.release;
}

/**
 * Runs the steps in a transaction opened by the adapter, and returns their result.
 * @param {import('./sql-orms.js').Adapter} adapter
 * @param {Gate} gate
 * @param {FenceOptions} options
 * @param {(session: Session) => Steps} steps
 * @param {{ isCustom: boolean, isInTest: boolean }} kind `isCustom` is true for an application's adapter.
 */
async function transactWith(adapter, gate, options, steps, { isCustom, isInTest }) {
  // Only this package's adapters can transform the callback's result.
  const { resultOf = (/** @type {unknown} */ returned) => returned } = isCustom ? {} : adapter;
  /** @type {(tx: unknown) => Session} */
  const sessionOf = (tx) => ({
    dialect: adapter.dialect,
    adapter: isCustom ? adapter : undefined,
    isInTest,
    run: (statement, values = []) => adapter.run(tx, statement, values),
    call: (work) => gate.runCallback(() => resultOf(work(tx))),
  });

  /** @type {Promise<unknown> | undefined} */
  let outcome;
  /** @param {unknown} tx */
  const body = (tx) => {
    const running = gate.runOwn(() => awaitEach(steps(sessionOf(tx))));
    outcome = running.finally(() => gate.close());
    return outcome;
  };
  try {
    await gate.runOwn(async () => await adapter.transaction(body, options));
  } finally {
    // The body's error takes precedence over a failed rollback. Knex also resolves early after an inner commit.
    await outcome;
  }
  if (!outcome) throw unsafe('notAwaited');
  return await outcome;
}

/**
 * Whether the connection has an open transaction, which we detect by `own` rejecting it.
 * @param {import('./sql-drivers.js').Driver} driver
 */
function isOpen(driver) {
  return driver.own(async () => false).catch((error) => error instanceof UnsafeTransactionError || Promise.reject(error));
}

/**
 * Returns an adapter that uses a savepoint instead of a transaction, for tests.
 * @param {unknown} db
 * @param {import('./sql-drivers.js').Driver} driver
 * @returns {Adapter<unknown>}
 */
function savepointAdapter(db, { dialect, run }) {
  const [begin, commit, rollBack] = SAVEPOINT_STATEMENTS;
  return {
    dialect,
    run: (_, ...rest) => run(...rest),
    async transaction(body) {
      await run(begin);
      try {
        await body(db);
      } catch (error) {
        await run(rollBack);
        throw error;
      }
      await run(commit);
    },
  };
}

/**
 * Returns a function that begins and commits a transaction on the connection. Rolling back is left to the driver.
 * @param {any} db
 * @param {any} connection
 * @param {import('./sql-drivers.js').Driver} driver
 * @returns {Adapter<unknown>['transaction']}
 */
function transactionOf(db, connection, { dialect, run }) {
  return async (body, options) => {
    const isolationLevel = dialect === 'sqlite' ? undefined : options.isolationLevel;
    if (db.client?.acquireConnection) {
      // Knex calls its callback even after a failed BEGIN.
      return await db.transaction((/** @type {any} */ tx) => tx.isCompleted() || body(tx), { connection, isolationLevel });
    }
    if (db.$client) {
      // Drizzle has no option for choosing a transaction's connection.
      requireInternals('Drizzle', db.session?.client);
      const session = Object.create(db.session, { client: { value: connection } });
      return await session.transaction(body, isolationLevel && { isolationLevel });
    }
    const level = isolationLevel ? ` ISOLATION LEVEL ${isolationLevel}` : '';
    if (level && dialect === 'mysql') await run(`SET TRANSACTION${level}`);
    await run(dialect === 'mysql' ? 'BEGIN' : `BEGIN${level}`);
    await body(connection);
    return await run('COMMIT');
  };
}

/**
 * Returns a view of the connection that rejects statements once the application's callback has settled. Otherwise, a
 * statement that was not awaited could run after the tag check, or run without a fence after the rollback.
 * @param {any} connection
 * @param {Gate} gate
 */
function gatedConnection(connection, gate) {
  return new Proxy(connection, {
    get(_, key) {
      if (!connection[key] || !GUARDED_METHODS.includes(String(key))) return connection[key];
      return (/** @type {any[]} */ ...values) => {
        if (key === 'release') throw unsafe('released');
        const text = values[0]?.text ?? values[0]?.sql;
        // In MySQL, starting a transaction commits the open one.
        if (key === 'commit' || key === 'beginTransaction') throw unsafe('commit');

        if (gate.isOpen) {
          if (/^commit;?$/i.test(text ?? values[0])) throw unsafe('commit');
        } else {
          // Knex and Drizzle end the transaction through this view.
          const mayCommit = gate.isOver && !gate.hasThrown;
          const allowed = mayCommit ? /^(commit|rollback);?$/i : /^rollback;?$/i;
          if (!allowed.test(text)) throw gate.rejectionError();
        }
        return connection[key](...values);
      };
    },
  });
}

/**
 * Runs the steps as if each `yield` were an `await`, and returns their result.
 * @param {Steps} steps
 */
async function awaitEach(steps) {
  let step = steps.next();
  while (!step.done) {
    step = await Promise.resolve(step.value).then((value) => steps.next(value), (error) => steps.throw(error));
  }
  return step.value;
}

/**
 * An application shares a single better-sqlite3 connection, so no other code may run until the transaction has ended.
 * @param {unknown} db
 * @param {any} connection
 * @param {(session: Session) => Steps} makeSteps
 * @param {boolean} isDeclared
 */
function transactSynchronously(db, connection, makeSteps, isDeclared) {
  if (connection.inTransaction && (!isDeclared || busyConnections.has(connection))) throw unsafe('enclosed');
  const [begin, commit, rollBack] =
    connection.inTransaction ? SAVEPOINT_STATEMENTS : ['BEGIN IMMEDIATE', 'COMMIT', 'ROLLBACK'];
  const { dialect, run } = driverOf(connection);
  /** @param {(tx: unknown) => any} work */
  const call = (work) => {
    if (isAsyncFunction(work)) throw unsafe('asynchronous');
    const result = work(db);
    if (typeof result?.then === 'function') throw unsafe('asynchronous');
    return result;
  };
  run(begin);
  busyConnections.add(connection);
  try {
    const steps = makeSteps({ dialect, run, call });
    let step = steps.next();
    while (!step.done) step = steps.next(step.value);
    run(commit);
    return step.value;
  } catch (error) {
    if (connection.inTransaction) run(rollBack);
    throw error;
  } finally {
    busyConnections.delete(connection);
  }
}

module.exports = { transact };
