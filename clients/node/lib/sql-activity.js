// Detects a fenced callback that did not use its transaction. spec/fence.sql describes the method.
'use strict';

const { performance } = require('node:perf_hooks');
const { unsafe } = require('./sql-errors.js');
const SQL = require('./sql-statements.js');

/** @import { Session, Steps } from './sql-transaction.js' */

/**
 * Unless the client is strict, only the process's first `FIRST` fenced transactions are examined, and then one in every
 * `INTERVAL`.
 */
const [FIRST, INTERVAL] = [100, 101];
/** Minimum interval between warnings about the same lock, and the maximum number of locks to remember warnings for. */
const [WARNING_INTERVAL_MS, WARNED_MAX] = [60_000, 1000];
/** Properties of `Held`, which may come from a separate copy of this package. */
const [REPORTER, ALLOWED] = [Symbol.for('plumeria.reporter'), Symbol.for('plumeria.allowed')];

let transactions = 0;
/** @type {Map<string, number>} */
const nextWarnings = new Map();

/**
 * Runs the application's callback and then the tag check, and returns the callback's result.
 * @param {Session} session
 * @param {{ name: string }[]} locks
 * @param {(check: string) => Steps} checked Runs the callback and then this check. Returns the result and the check's rows.
 * @returns {Steps}
 */
function* examined({ dialect, run, isInTest }, locks, checked) {
  const [held] = locks;
  const reporter = Reflect.get(held, REPORTER);
  if (locks.some(allowsUnusedTransaction) || !shouldExamineNext(dialect, isInTest, reporter?.isStrict)) {
    return (yield* checked(SQL[dialect].check)).result;
  }

  if (dialect === 'postgresql') {
    const { result, rows } = yield* checked(SQL.postgresql.examine);
    if (Number(rows[0].activity) === 0) reportUnused(held.name, reporter);
    return result;
  }

  const before = countIn(yield run(SQL.mysql.activity));
  const { result } = yield* checked(SQL.mysql.check);
  const after = countIn(yield run(SQL.mysql.activity));
  // MySQL also counts the tag check and the second activity query.
  if (after === before + 2) reportUnused(held.name, reporter);
  return result;
}

/**
 * @param {Session['dialect']} dialect
 * @param {boolean | undefined} isInTest
 * @param {boolean | undefined} isStrict
 */
function shouldExamineNext(dialect, isInTest, isStrict) {
  transactions++;
  // In SQLite, no other connection can write during the transaction.
  if (dialect === 'sqlite') return false;
  // PostgreSQL counts each table only once, and the test may already have used it.
  if (isInTest && dialect === 'postgresql') return false;
  return isStrict || transactions <= FIRST || transactions % INTERVAL === 0;
}

/** @param {object} held */
function allowsUnusedTransaction(held) {
  // A revoke hook often has nothing to write, and has no way to declare that.
  const isOfHook = 'keepsShared' in held;
  return isOfHook || Reflect.get(held, ALLOWED)?.includes('no-table');
}

/**
 * Throws if the client is strict. Otherwise warns, unless there was a recent warning about this lock.
 * @param {string} name
 * @param {import('./events.js').SessionEvents | undefined} reporter
 */
function reportUnused(name, reporter) {
  const error = unsafe('unused');
  error.message = `'${name}': ${error.message}`;
  if (reporter?.isStrict) throw error;

  if (performance.now() < (nextWarnings.get(name) ?? 0)) return;
  if (nextWarnings.size >= WARNED_MAX) nextWarnings.clear();
  nextWarnings.set(name, performance.now() + WARNING_INTERVAL_MS);
  if (reporter) reporter.warn(error.message);
  else process.emitWarning(error.message, 'PlumeriaWarning');
}

/**
 * A proxy can hide the counter, in which case this returns NaN, which never compares equal.
 * @param {object[]} rows
 */
function countIn([row = {}]) {
  return Number(Object.values(row).at(-1));
}

module.exports = { examined };
