// The SQL fence's errors. The classes are documented in sql.d.ts.
'use strict';

const { PlumeriaError } = require('./errors.js');

class TokenRegressedError extends PlumeriaError {
  code = 'ERR_PLUMERIA_TOKEN_REGRESSED';
}
TokenRegressedError.prototype.name = 'TokenRegressedError';

class UnsafeTransactionError extends PlumeriaError {
  code = 'ERR_PLUMERIA_UNSAFE_TRANSACTION';
}
UnsafeTransactionError.prototype.name = 'UnsafeTransactionError';

/** PostgreSQL's SQLSTATE for any statement that follows a failed one. */
const IN_FAILED_TRANSACTION = '25P02';

const MESSAGES = {
  enclosed:
    'the fenced transaction must be the outermost one, but a transaction is already open and could commit after the ' +
    'lock is released; commit or roll back the open transaction first, and use a pool for concurrent transactions',
  ended:
    'the transaction was committed or rolled back inside the callback, so later statements were not fenced and may ' +
    'have been committed; remove the commit or rollback, and do not ignore database errors (in MySQL, DDL statements ' +
    'also commit)',
  aborted:
    'a statement failed inside the fenced transaction, so nothing was committed; let the error propagate, or wrap ' +
    'the statement in a savepoint',
  late: 'the fenced transaction has already ended; await every statement before the callback returns',
  commit: 'the fenced transaction commits automatically; remove the commit or begin statement from the callback',
  nested: 'a nested transaction was still open when the callback returned, so nothing was committed; await the ' +
    'nested transaction inside the callback',
  released: 'the fenced transaction releases its connection itself; remove the call to release()',
  asynchronous:
    'the callback must be synchronous with better-sqlite3, because other code would share its transaction; statements ' +
    'after an await are not fenced',
  unused:
    'the fenced transaction did not access any table, so the fence protected nothing; run your statements on ' +
    "the callback's argument, not on the pool or another connection. If this is intended, pass " +
    "{ allow: ['no-table'] } when you request the lock",
  noTransaction: "the adapter runs its statements outside a transaction; its 'transaction' method must begin one, and 'run' must use it",
  notAwaited: "the adapter's 'transaction' method must call its first argument and await the result",
  oldPostgresJs: 'postgres.js before 3.4.2 can continue a broken transaction on a new connection, without a fence; use 3.4.12 or newer',
  otherTransaction:
    "a query in the callback belongs to another transaction, as happens with Prisma's row-level security extension; pass " +
    "the client without that extension, and run all statements, including the one that sets the tenant, on the callback's argument",
  oldSnapshot: 'the transaction read data before the fence check, so its snapshot is out of date; the adapter must begin a new transaction',
  wrongTable:
    'the plumeria_fences table must compare names byte by byte, have the primary key (name, slot), and use InnoDB ' +
    'in MySQL; match the definition in createTable',
};

/**
 * @param {keyof typeof MESSAGES} reason
 * @param {ErrorOptions} [options]
 */
function unsafe(reason, options) {
  return new UnsafeTransactionError(MESSAGES[reason], options);
}

/** The properties in which ORMs wrap the driver's error, and the maximum nesting depth. */
const [WRAPPERS, DEPTH_MAX] = [['cause', 'driverError', 'original', 'meta', 'driverAdapterError'], 5];

/**
 * Whether the database error has one of these SQLSTATEs or MySQL error numbers.
 * @param {any} error
 * @param {string[]} codes
 * @returns {boolean}
 */
function hasCode(error, codes, depth = 0) {
  if (!error || depth > DEPTH_MAX) return false;
  const own = [error.code, error.errno, error.originalCode];
  return own.some((code) => codes.includes(String(code))) || WRAPPERS.some((key) => hasCode(error[key], codes, depth + 1));
}

module.exports = { IN_FAILED_TRANSACTION, TokenRegressedError, UnsafeTransactionError, hasCode, unsafe };
