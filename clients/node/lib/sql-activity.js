// Finds a fenced block that has not used its transaction. spec/fence.sql describes the method.
'use strict';

const { performance } = require('node:perf_hooks');
const { unsafe } = require('./sql-errors.js');
const SQL = require('./sql-statements.js');

/** @import { Session, Steps } from './sql-transaction.js' */

/** Unless its client is strict, a block is examined only among the first ones of the process, and then once in each interval. */
const [FIRST, INTERVAL] = [100, 101];
/** Shortest time between two warnings. A single one would let a harmless block hide all later ones. */
const WARNING_INTERVAL_MS = 60_000;
/** The getter of `Held`, which can belong to a separate copy of this package. */
const REPORTER = Symbol.for('plumeria.reporter');

let blocks = 0;
let nextWarning = 0;

/**
 * Runs the program's callback and the check of the mark, and returns the callback's result.
 * @param {Session} session
 * @param {{ name: string }} held
 * @param {Steps} block
 * @returns {Steps}
 */
function* examined({ dialect, run, isInTest }, held, block) {
  const reporter = Reflect.get(held, REPORTER);
  const isSampled = ++blocks <= FIRST || blocks % INTERVAL === 0;
  // PostgreSQL counts a table only once, and the test may have used it.
  if (dialect === 'sqlite' || (isInTest && dialect === 'postgresql') || !(isSampled || reporter?.isStrict)) return yield* block;
  const idle = countIn(yield run(SQL[dialect].activity)) + (dialect === 'mysql' ? 2 : 0);
  const result = yield* block;
  if (countIn(yield run(SQL[dialect].activity)) !== idle) return result;
  const error = unsafe('unused');
  error.message = `'${held.name}': ${error.message}`;
  if (reporter?.isStrict) throw error;
  if (performance.now() < nextWarning) return result;
  nextWarning = performance.now() + WARNING_INTERVAL_MS;
  if (reporter) reporter.warn(error.message);
  else process.emitWarning(error.message, 'PlumeriaWarning');
  return result;
}

/**
 * A proxy can hide the counter. The result is then NaN, which equals nothing.
 * @param {object[]} rows
 */
function countIn([row = {}]) {
  return Number(Object.values(row).at(-1));
}

module.exports = { examined };
