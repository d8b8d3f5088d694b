// The errors of the SQL fence. sql.d.ts describes the classes.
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

/** PostgreSQL's SQLSTATE for each statement after a failed one. */
const IN_FAILED_TRANSACTION = '25P02';

const MESSAGES = {
  enclosed:
    'a transaction is already open, so the lock could be released before its commit; the fenced transaction must be ' +
    'the outermost one: end the other one first, and use a pool for concurrent transactions',
  ended:
    'the fenced transaction ended inside its block, so the statements after that point had no fence and may have been ' +
    'committed; remove the commit, rollback or (in MySQL) DDL statement from the block, and let database errors leave it',
  aborted:
    'a statement failed inside the fenced transaction, so nothing was committed; let the error leave the block, or put ' +
    'the statement into a savepoint',
  late: 'the fenced transaction is over; await each statement inside its callback',
  released: 'the fenced transaction releases its connection itself; remove the call of release',
  asynchronous:
    'the callback must be synchronous with better-sqlite3, because other code would share its transaction; statements ' +
    'after an await have no fence',
  oldSnapshot: 'the transaction has read before the fence; the adapter must begin a new one',
  wrongTable:
    'the table plumeria_fences must keep names apart byte by byte, have the primary key (name, slot), and in MySQL use ' +
    'InnoDB; createTable has the right definition',
};

/**
 * @param {keyof typeof MESSAGES} reason
 * @param {ErrorOptions} [options]
 */
function unsafe(reason, options) {
  return new UnsafeTransactionError(MESSAGES[reason], options);
}

module.exports = { IN_FAILED_TRANSACTION, TokenRegressedError, UnsafeTransactionError, unsafe };
