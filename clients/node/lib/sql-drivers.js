// Abstracts over pg, mysql2 and better-sqlite3. This file imports none of them, so their types are `any`.
'use strict';

const { IN_FAILED_TRANSACTION, unsafe } = require('./sql-errors.js');
const SQL = require('./sql-statements.js');
const { requireSupported } = require('./sql-versions.js');

/**
 * @typedef {object} Driver
 * @property {import('../sql.js').Adapter<unknown>['dialect']} dialect
 * @property {(statement: string, values?: unknown[]) => any} run
 * @property {(transaction: () => Promise<unknown>) => Promise<unknown>} own Rejects a connection with an open
 *   transaction. Otherwise calls its argument, and then leaves the connection either as it was or closed.
 */

/** MySQL's ER_CANT_CHANGE_TX_CHARACTERISTICS. */
const TRANSACTION_IS_OPEN = 1568;

/**
 * Borrows a connection from a pool or from Knex, and returns it with a function that gives it back. A plain connection
 * is returned as is.
 * @param {any} source
 * @returns {Promise<[any, () => unknown]>}
 */
async function borrow(source) {
  if (source?.client?.acquireConnection) {
    const connection = await source.client.acquireConnection();
    return [connection, () => source.client.releaseConnection(connection)];
  }
  requireSupported(source, source?.query);
  const db = withPromises(source);
  if (!db.getConnection && db.totalCount === undefined) return [db, () => {}];
  const connection = await (db.getConnection ? db.getConnection() : db.connect());
  return [connection, () => connection.release()];
}

/** Caches the promise wrapper for each mysql2 object, so that the wrapper can be used to identify a connection. */
const promiseWrappers = new WeakMap();

/** @param {any} db */
function withPromises(db) {
  if (db.promise && !promiseWrappers.has(db)) promiseWrappers.set(db, db.promise());
  return promiseWrappers.get(db) ?? db;
}

/** @param {any} connection */
function isSqlite(connection) {
  return typeof connection?.inTransaction === 'boolean';
}

/** @param {any} connection */
function driverOf(connection) {
  if (isSqlite(connection)) return sqlite(connection);
  if (connection.escapeLiteral) return postgresql(connection);
  requireSupported(connection, connection.unprepare);
  return mysql(withPromises(connection));
}

/**
 * @param {any} client
 * @returns {Driver}
 */
function postgresql(client) {
  /** @type {Driver['run']} */
  const run = async (statement, values) => (await client.query(statement, values)).rows;
  const hasTransaction = async () => {
    // Older versions of pg do not report the status, and it is out of date after an error.
    if (client.getTransactionStatus?.() === 'I') return false;
    try {
      return (await run('SELECT 1 WHERE now() <> statement_timestamp()')).length > 0;
    } catch (error) {
      if (/** @type {{ code?: string }} */ (error).code === IN_FAILED_TRANSACTION) return true;
      throw error;
    }
  };
  /** @type {Driver['own']} */
  const own = async (transaction) => {
    // Without a listener, losing the connection would crash the process. With one, the next statement fails instead.
    const ignore = () => {};
    client.on('error', ignore);
    try {
      if (await hasTransaction()) throw unsafe('enclosed');
      return await transaction().catch(async (error) => {
        await run('ROLLBACK').catch(() => client.end());
        throw error;
      });
    } finally {
      client.off('error', ignore);
    }
  };
  return { dialect: 'postgresql', run, own };
}

/**
 * @param {any} connection
 * @returns {Driver}
 */
function mysql(connection) {
  /** @type {Driver['run']} */
  const run = async (sql, values) => (await connection.query({ sql, rowsAsArray: false, nestTables: false }, values))[0];
  const close = () => connection.destroy();
  /** @type {Driver['own']} */
  const own = async (transaction) => {
    await run(SQL.mysql.outermost).catch((/** @type {{ errno?: number }} */ error) => {
      throw error.errno === TRANSACTION_IS_OPEN ? unsafe('enclosed') : error;
    });
    // This lets the rollback undo the statements that follow an implicit commit.
    await run('SET @plumeria_autocommit = @@autocommit, autocommit = 0');
    try {
      return await transaction();
    } catch (error) {
      await run('ROLLBACK').catch(close);
      throw error;
    } finally {
      await run('SET autocommit = @plumeria_autocommit').catch(close);
    }
  };
  return { dialect: 'mysql', run, own };
}

/**
 * @param {any} database
 * @returns {Driver}
 */
function sqlite(database) {
  /** @type {Driver['run']} */
  const run = (statement, values = []) => database.prepare(statement)[statement.startsWith('SELECT') ? 'all' : 'run'](values);
  /** @type {Driver['own']} */
  const own = async (transaction) => {
    if (database.inTransaction) throw unsafe('enclosed');
    return await transaction().finally(() => database.inTransaction && run('ROLLBACK'));
  };
  return { dialect: 'sqlite', run, own };
}

module.exports = { borrow, driverOf, isSqlite };
