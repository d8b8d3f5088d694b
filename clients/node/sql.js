// Fenced transactions. sql.d.ts describes the functions, and spec/fence.sql the steps.
'use strict';

const { RULES, check, checkOptions } = require('./lib/arguments.js');
const { InvalidArgumentError, LockLostError } = require('./lib/errors.js');
const { IN_FAILED_TRANSACTION, TokenRegressedError, UnsafeTransactionError, unsafe } = require('./lib/sql-errors.js');
const SQL = require('./lib/sql-statements.js');
const { transact } = require('./lib/sql-transaction.js');

/** @import { Fenceable } from './sql.js' */
/** @import { Session, Steps } from './lib/sql-transaction.js' */
/** @typedef {{ held: Fenceable, name: string, slot: number, token: number, written: number }} Claim */

/** Slot in the row of a lock. A semaphore of the same name has the slots from 0. */
const LOCK_SLOT = -1;
const LEVELS = ['read uncommitted', 'read committed', 'repeatable read', 'serializable'];
/** IF NOT EXISTS alone needs the privilege CREATE, and fails in a race of two workers. */
const CREATE_IF_ABSENT = `DO $$ BEGIN IF to_regclass('{schema}.plumeria_fences') IS NOT NULL THEN RETURN; END IF;
  ${SQL.postgresql.createInSchema};
  EXCEPTION WHEN unique_violation OR duplicate_table OR duplicate_object THEN NULL; END $$`;

/** The method of `Held`, which can belong to a separate copy of this package. */
const CHECK_STEP = Symbol.for('plumeria.checkStep');

/** Rolls back a transaction whose lock became suspended before the program's callback. */
class Suspended extends Error {}

/** @type {typeof import('./sql.js').fenced} */
const fenced = async (db, held, work, options = {}) => {
  check('the callback', work, RULES.callback);
  checkOptions(options, { isolationLevel: [`one of '${LEVELS.join("', '")}'`, (level) => LEVELS.some((known) => known === level)] });
  const claims = claimsOf(held);
  for (;;) {
    for (const confirm of claims.map(checkLock)) {
      if (confirm) await confirm();
    }
    try {
      return await transact(db, options, (session) => fencedSteps(session, claims, work));
    } catch (error) {
      if (!(error instanceof Suspended)) throw error;
    }
  }
};

/**
 * @param {Session} session
 * @param {Claim[]} claims
 * @param {(tx: any) => unknown} work
 * @returns {Steps}
 */
function* fencedSteps(session, claims, work) {
  const { dialect, run } = session;
  const mark = yield* present(session, claims);
  // A later holder can have passed the fence in a transaction that rolled back. A wait here would block the next one.
  if (claims.some(checkLock)) throw new Suspended();
  if (dialect !== 'postgresql') yield run(SQL[dialect].mark);
  try {
    const result = yield session.call(work);
    const rows = yield run(SQL[dialect].check);
    if (dialect === 'postgresql' && rows[0].mark !== mark) throw unsafe('ended');
    return result;
  } catch (error) {
    throw explained(error);
  }
}

/** @type {typeof import('./sql.js').createTable} */
const createTable = async (db, options = {}) => {
  checkOptions(options, { schema: RULES.text });
  const { schema } = options;
  await transact(db, {}, function* ({ dialect, run }) {
    if (schema !== undefined) {
      if (dialect !== 'postgresql') throw new InvalidArgumentError('only PostgreSQL has schemas');
      if (/["'\\$]/.test(schema)) throw new InvalidArgumentError('the name of a schema must not contain a quote, a backslash or $');
      yield run(CREATE_IF_ABSENT.replaceAll('{schema}', `"${schema}"`));
    } else if (dialect !== 'mysql' || Number((yield run(SQL.mysql.find))[0].found) === 0) {
      yield run(SQL[dialect].create);
    }
  });
};

/**
 * Returns what the holders present. All libraries use this order, which keeps two sets from deadlocking.
 * @param {any} given
 * @returns {Claim[]}
 */
function claimsOf(given) {
  const all = typeof given?.values === 'function' ? [...given.values()] : [given];
  // In a copy of a lock, `validFor` is missing or constant.
  const isLive = (/** @type {any} */ held) => held && (held.check || Object.getOwnPropertyDescriptor(held, 'validFor')?.get);
  if (all.length === 0 || !all.every(isLive)) {
    throw new InvalidArgumentError('a fence needs the lock, set or permit that the client gave you, and not a copy');
  }
  const claims = all.map((held) => {
    const { name, slot = LOCK_SLOT, token, mode } = held;
    return { held, name, slot, token, written: mode === 'shared' ? 0 : token };
  });
  return claims.sort((a, b) => Buffer.compare(Buffer.from(a.name), Buffer.from(b.name)) || a.slot - b.slot);
}

/**
 * Throws if the lock is lost. If it is suspended, returns the function that confirms it.
 * @param {Claim} claim
 * @returns {(() => Promise<void>) | undefined}
 */
function checkLock({ held, name, token }) {
  let confirm;
  if (Reflect.has(held, CHECK_STEP)) confirm = Reflect.get(held, CHECK_STEP).call(held);
  else if ('check' in held) held.check();
  else if (held.validFor === 0) throw new LockLostError(`'${name}': the lock of this revoke hook is lost`);
  if (token === 0) throw new LockLostError(`'${name}': the token 0 belongs to no grant`);
  return confirm;
}

/**
 * Locks and raises the rows. Returns the id of the transaction in PostgreSQL.
 * @param {Session} session
 * @param {Claim[]} claims
 * @returns {Steps}
 */
function* present({ dialect, run }, claims) {
  if (dialect === 'mysql') {
    for (const { name, slot } of claims) yield run(SQL.mysql.lock, [Buffer.from(name), slot]);
  }
  let row;
  for (const claim of claims) {
    const { name, slot, token, written } = claim;
    if (dialect === 'postgresql') {
      [row] = yield run(SQL.postgresql.raise, [name, slot, token, written]);
    } else if (dialect === 'sqlite') {
      yield run(SQL.sqlite.raise, [name, slot, token, written]);
      [row] = yield run(SQL.sqlite.read, [name, slot]);
    } else {
      const key = [Buffer.from(name), slot];
      [row] = yield run(SQL.mysql.read, key);
      if (!Number(row?.is_innodb)) throw unsafe('wrongTable');
      const { affectedRows } = yield run(SQL.mysql.raise, [token, written, ...key, row.uses]);
      if (Number(affectedRows) !== 1) throw unsafe('oldSnapshot');
    }
    if (String(row?.name) !== name) throw unsafe('wrongTable');
    const greatest = BigInt(written ? row.seen : row.written);
    if (greatest > token) refuse(claim, greatest);
  }
  return row.mark;
}

/**
 * @param {Claim} claim
 * @param {bigint} greatest
 */
function refuse(claim, greatest) {
  // A lock that is valid after the refusal was valid at the refusal. The program gets this answer, so the use of a
  // suspended lock then ends as lost.
  if ('check' in claim.held) claim.held.check();
  checkLock(claim);
  throw new TokenRegressedError(
    `'${claim.name}': the fence has token ${greatest}, but this lock is valid and has token ${claim.token}. If the lock ` +
      "cluster lost its data, replace it with 'lock-server restore --token-floor N', where N is the greatest value of " +
      "plumeria_fences.seen. Other causes: two clusters use this table, or an operator has just run 'lockctl force-release --now'",
  );
}

/**
 * Names the remedy if the error shows that the transaction has ended or failed earlier.
 * @param {any} cause
 */
function explained(cause) {
  // Drizzle wraps the error of its driver.
  if ((cause?.code ?? cause?.cause?.code) === IN_FAILED_TRANSACTION) return unsafe('aborted', { cause });
  // MySQL and SQLite name the missing savepoint. The other text is from Knex.
  return /plumeria_fenced|^Transaction query already complete/.test(cause?.message) ? unsafe('ended', { cause }) : cause;
}

module.exports = { createTable, fenced, TokenRegressedError, UnsafeTransactionError };
