// Fenced transactions. The functions are documented in sql.d.ts, and the steps in spec/fence.sql.
'use strict';

const { RULES, check, checkOptions } = require('./lib/arguments.js');
const { InvalidArgumentError, LockLostError } = require('./lib/errors.js');
const { examined } = require('./lib/sql-activity.js');
const { IN_FAILED_TRANSACTION, TokenRegressedError, UnsafeTransactionError, hasCode, unsafe } = require('./lib/sql-errors.js');
const SQL = require('./lib/sql-statements.js');
const { transact } = require('./lib/sql-transaction.js');

/** @import { Fenceable } from './sql.js' */
/** @import { Session, Steps } from './lib/sql-transaction.js' */
/** @typedef {{ held: Fenceable, name: string, slot: number, token: number, written: number }} Presentation */

/** The slot number in a lock's row. A semaphore with the same name uses the slots from 0 up. */
const LOCK_SLOT = -1;
/** Maximum rows per statement. This fits the largest lock set, and limits how many statements a driver prepares. */
const BATCH_MAX = 64;
const LEVELS = ['read uncommitted', 'read committed', 'repeatable read', 'serializable'];
/** IF NOT EXISTS alone would require the CREATE privilege, and can fail when two workers race. */
const CREATE_IF_ABSENT = `DO $$ BEGIN IF to_regclass('{schema}.plumeria_fences') IS NOT NULL THEN RETURN; END IF;
  ${SQL.postgresql.createInSchema};
  EXCEPTION WHEN unique_violation OR duplicate_table OR duplicate_object THEN NULL; END $$`;

/** PostgreSQL and MySQL error codes for serialization failures and deadlocks, and for a missing table. */
const [CONFLICTS, NO_TABLE] = [['40001', '40P01', '1020', '1213'], ['42P01', '1146']];
const MISSING_TABLE = 'the plumeria_fences table was not found; create it with createTable, or in a migration';
/** PostgreSQL's SQLSTATE for a statement that would change one row twice. */
const CARDINALITY_VIOLATION = '21000';
/** Maximum number of attempts when the fence's own statements hit a conflict. */
const ATTEMPTS_MAX = 100;

/** Application-supplied adapters that have been verified to open a transaction. */
const verifiedAdapters = new WeakSet();

/** A method of `Held`, which may come from a separate copy of this package. */
const CHECK_STEP = Symbol.for('plumeria.checkStep');
/** Only a fake lock has this property. It is true unless the test has chosen a token. */
const PASSES_EACH_FENCE = Symbol.for('plumeria.passesEachFence');

/** Thrown to roll back a transaction whose lock was suspended before the application's callback started. */
class Suspended extends Error {}

/** @type {(db: object, held: unknown, work: (tx: any) => unknown, options?: import('./sql.js').FenceOptions) => Promise<any>} */
const fenced = async (db, held, work, options = {}) => {
  check('the callback of fenced(db, lock, callback)', work, RULES.callback);
  checkOptions(options, {
    isolationLevel: [`one of '${LEVELS.join("', '")}'`, (level) => LEVELS.some((known) => known === level)],
    ...(Object(db).$queryRawUnsafe && { timeout: RULES.time, maxWait: RULES.time }),
  });
  const presentations = presentationsOf(held);
  let [hasBegun, conflicts] = [false, 0];
  for (;;) {
    for (const confirm of presentations.map(checkLock)) {
      if (confirm) await confirm();
    }
    try {
      return await transact(db, options, (session) =>
        fencedSteps(session, presentations, work, () => (hasBegun = true)),
      );
    } catch (error) {
      if (hasBegun) throw error;
      if (error instanceof Error && (hasCode(error, NO_TABLE) || error.message.includes('no such table'))) {
        // Keep the error's class and code, because applications may test them.
        const before = error.message;
        const after = `${MISSING_TABLE} (cause: ${before})`;
        Reflect.set(error, 'stack', error.stack?.replace(before, () => after));
        Reflect.set(error, 'message', after);
      }
      if (hasCode(error, CONFLICTS) ? ++conflicts >= ATTEMPTS_MAX : !(error instanceof Suspended)) throw error;
    }
  }
};

/**
 * @param {Session} session
 * @param {Presentation[]} presentations
 * @param {(tx: any) => unknown} work
 * @param {() => unknown} onBegin
 * @returns {Steps}
 */
function* fencedSteps(session, presentations, work, onBegin) {
  const tag = yield* present(session, presentations);
  if (session.adapter && !verifiedAdapters.has(session.adapter)) {
    if (!(yield* hasTransaction(session, tag))) throw unsafe('noTransaction');
    verifiedAdapters.add(session.adapter);
  }
  // A later holder may have passed the fence in a transaction that rolled back. Waiting here would block the next one.
  if (presentations.some(checkLock)) throw new Suspended();
  yield* setTag(session);
  onBegin();
  return yield* examined(
    session,
    presentations.map(({ held }) => held),
    (check) => runAndCheckTag(session, tag, () => session.call(work), check),
  );
}

/**
 * @param {Session} session
 * @param {unknown} tag
 * @returns {Steps}
 */
function* hasTransaction(session, tag) {
  if (session.dialect === 'sqlite') {
    // In SQLite, setting a savepoint would itself begin a transaction.
    try {
      yield session.run('BEGIN');
    } catch {
      return true;
    }
    yield session.run('ROLLBACK');
    return false;
  }
  try {
    yield* setTag(session);
    yield* runAndCheckTag(session, tag, () => {}, SQL[session.dialect].check);
    return true;
  } catch (error) {
    if (error instanceof UnsafeTransactionError) return false;
    throw error;
  }
}

/**
 * In PostgreSQL, the transaction's id serves as its tag.
 * @param {Session} session
 * @returns {Steps}
 */
function* setTag({ dialect, run }) {
  if (dialect !== 'postgresql') yield run(SQL[dialect].mark);
}

/**
 * Runs the callback, then checks that the tagged transaction is still open. Returns the result and the check's rows.
 * @param {Session} session
 * @param {unknown} tag
 * @param {() => unknown} callback
 * @param {string} check
 * @returns {Steps}
 */
function* runAndCheckTag({ dialect, run }, tag, callback, check) {
  try {
    const result = yield callback();
    const rows = yield run(check);
    if (dialect === 'postgresql' && rows[0].mark !== tag) throw unsafe('ended');
    return { result, rows };
  } catch (error) {
    throw explainError(error);
  }
}

/** @type {typeof import('./sql.js').createTable} */
const createTable = async (db, options = {}) => {
  checkOptions(options, { schema: RULES.text });
  const { schema } = options;
  await transact(db, {}, function* ({ dialect, run }) {
    if (schema !== undefined) {
      if (dialect !== 'postgresql') throw new InvalidArgumentError(`the schema option requires PostgreSQL, not ${dialect}`);
      if (/["'\\$]/.test(schema)) throw new InvalidArgumentError(`the schema name must not contain quotes, backslashes or $, but is ${JSON.stringify(schema)}`);
      yield run(CREATE_IF_ABSENT.replaceAll('{schema}', `"${schema}"`));
    } else if (dialect !== 'mysql' || Number((yield run(SQL.mysql.find))[0].found) === 0) {
      yield run(SQL[dialect].create);
    }
  });
};

/** @type {typeof import('./sql.js').drizzleTable} */
const drizzleTable = (/** @type {any} */ core) => {
  const table = core?.pgTable ?? core?.mysqlTable ?? core?.sqliteTable;
  if (!table) throw new InvalidArgumentError('the argument of drizzleTable must be the drizzle-orm/pg-core, mysql-core or sqlite-core module');
  /** @param {string} name */
  const counter = (name) => (core.sqliteTable ? core.customType({ dataType: () => 'BIGINT' })(name) : core.bigint(name, { mode: 'number' })).notNull();
  const columns = {
    name: (core.mysqlTable ? core.varbinary('name', { length: 255 }) : core.text('name')).notNull(),
    slot: (core.integer ?? core.int)('slot').notNull(),
    seen: counter('seen'),
    written: counter('written'),
    ...(core.mysqlTable && { uses: counter('uses') }),
  };
  // The names that Drizzle Kit expects the primary key to have.
  const keyName = core.pgTable ? 'plumeria_fences_pkey' : core.mysqlTable && 'plumeria_fences_name_slot';
  return table('plumeria_fences', columns, (/** @type {any} */ { name, slot }) => [core.primaryKey({ name: keyName, columns: [name, slot] })]);
};

/**
 * Returns the tokens to present to the fence. All libraries sort them this way, so two lock sets cannot deadlock.
 * @param {any} given
 * @returns {Presentation[]}
 */
function presentationsOf(given) {
  const all = typeof given?.values === 'function' ? [...given.values()] : [given];
  // In a copy of a lock, `validFor` is missing or constant.
  const isLive = (/** @type {any} */ held) => held && (held.check || Object.getOwnPropertyDescriptor(held, 'validFor')?.get);
  const rule = 'the original lock, lock set or permit (copies do not work)';
  check('the second argument of fenced(db, lock, callback)', given, [rule, () => all.length > 0 && all.every(isLive)]);
  const presentations = all.map((held) => {
    const { name, slot = LOCK_SLOT, token, mode } = held;
    return { held, name, slot, token, written: mode === 'shared' ? 0 : token };
  });
  return presentations.sort((a, b) => Buffer.compare(Buffer.from(a.name), Buffer.from(b.name)) || a.slot - b.slot);
}

/**
 * Throws if the lock is lost. If it is suspended, returns the function that confirms it.
 * @param {Presentation} presentation
 * @returns {(() => Promise<void>) | undefined}
 */
function checkLock({ held, name, token }) {
  let confirm;
  if (Reflect.has(held, CHECK_STEP)) confirm = Reflect.get(held, CHECK_STEP).call(held);
  else if ('check' in held) held.check();
  else if (held.validFor === 0) {
    throw new LockLostError(
      `'${name}': the lock was lost before its revoke hook finished; discard your in-memory data, which may be stale`,
    );
  }
  if (token === 0) {
    throw new LockLostError(
      `'${name}': the lock was released before its fencing token was read; ` +
        'run the fenced transaction before you release the lock',
    );
  }
  return confirm;
}

/**
 * Locks the fence's rows and raises their tokens. In PostgreSQL, returns the transaction's id.
 * @param {Session} session
 * @param {Presentation[]} presentations
 * @returns {Steps}
 */
function* present({ dialect, run }, presentations) {
  if (dialect === 'postgresql') return yield* presentInPostgresql(run, presentations);
  if (dialect === 'mysql') {
    for (const { name, slot } of presentations) yield run(SQL.mysql.lock, [Buffer.from(name), slot]);
  }
  for (const presentation of presentations) {
    const { name, slot, token, written } = presentation;
    let row;
    if (dialect === 'sqlite') {
      yield run(SQL.sqlite.raise, [name, slot, token, written]);
      [row] = rowsOf(yield run(SQL.sqlite.read, [name, slot]));
    } else {
      const key = [Buffer.from(name), slot];
      [row] = rowsOf(yield run(SQL.mysql.read, key));
      if (!Number(row?.is_innodb)) throw unsafe('wrongTable');
      const { affectedRows } = yield run(SQL.mysql.raise, [token, written, ...key, row.uses]);
      if (Number(affectedRows) !== 1) throw unsafe('oldSnapshot');
    }
    checkAgainstRow(presentation, row);
  }
  return undefined;
}

/**
 * @param {Session['run']} run
 * @param {Presentation[]} presentations
 * @returns {Steps}
 */
function* presentInPostgresql(run, presentations) {
  let tag;
  for (const batch of batchesOf(presentations)) {
    const values = batch.flatMap(({ name, slot, token, written }) => [name, slot, token, written]);
    const placeholders = batch.map((_, index) => `(${[1, 2, 3, 4].map((column) => `$${4 * index + column}`).join(', ')})`);
    let rows;
    try {
      rows = rowsOf(yield run(SQL.postgresql.raise.replace('($1, $2, $3, $4)', () => placeholders.join(', ')), values));
    } catch (cause) {
      throw hasCode(cause, [CARDINALITY_VIOLATION]) ? unsafe('wrongTable', { cause }) : cause;
    }
    if (rows.length !== batch.length) throw unsafe('wrongTable');
    for (const [index, presentation] of batch.entries()) checkAgainstRow(presentation, rows[index]);
    tag = rows[0].mark;
  }
  return tag;
}

/**
 * Splits the sorted presentations so that no statement changes a row twice.
 * @param {Presentation[]} presentations
 */
function* batchesOf([first, ...others]) {
  let batch = [first];
  for (const presentation of others) {
    const last = batch[batch.length - 1];
    const sharesRow = presentation.name === last.name && presentation.slot === last.slot;
    if (sharesRow || batch.length === BATCH_MAX) {
      yield batch;
      batch = [];
    }
    batch.push(presentation);
  }
  yield batch;
}

/** @param {any} result */
function rowsOf(result) {
  const rows = result?.[Symbol.iterator] && [...result];
  if (!rows || Array.isArray(rows[0])) throw new InvalidArgumentError("the adapter's 'run' method must return an array with an object for each row");
  return rows;
}

/**
 * Throws unless the row matches the presentation and has no higher token from a conflicting holder.
 * @param {Presentation} presentation
 * @param {any} row
 */
function checkAgainstRow(presentation, row) {
  if (String(row?.name instanceof Uint8Array ? Buffer.from(row.name) : row?.name) !== presentation.name) {
    throw unsafe('wrongTable');
  }
  const greatest = BigInt(presentation.written ? row.seen : row.written);
  if (greatest > presentation.token && !Reflect.get(presentation.held, PASSES_EACH_FENCE)) {
    rejectToken(presentation, greatest);
  }
}

/**
 * @param {Presentation} presentation
 * @param {bigint} greatest
 */
function rejectToken(presentation, greatest) {
  // If the lock is valid now, it was also valid when the fence rejected it. The application sees the result of this
  // check, so a suspended lock is then reported as lost.
  if ('check' in presentation.held) presentation.held.check();
  checkLock(presentation);
  if (PASSES_EACH_FENCE in presentation.held) {
    throw new TokenRegressedError(
      `'${presentation.name}': the fence has token ${greatest} from an earlier transaction, but this fake lock has ` +
        `token ${presentation.token}; create the fake lock without a token, or with a higher one`,
    );
  }
  throw new TokenRegressedError(
    `'${presentation.name}': the database has already seen token ${greatest}, but this lock is valid and has the ` +
      `lower token ${presentation.token}. If the lock cluster has lost its data, restore it with ` +
      "'lock-server restore --token-floor N', where N is the highest value of plumeria_fences.seen. Otherwise, " +
      "check whether two clusters share that table, or someone has just run 'lockctl force-release --now'",
  );
}

/**
 * Replaces the error with one that explains the fix, if it shows that the transaction had already ended or failed.
 * @param {any} cause
 */
function explainError(cause) {
  if (cause instanceof UnsafeTransactionError) return cause;
  // Drizzle wraps every statement error.
  if (cause?.query && cause.cause instanceof UnsafeTransactionError) return cause.cause;
  if (hasCode(cause, [IN_FAILED_TRANSACTION])) return unsafe('aborted', { cause });
  // MySQL and SQLite mention the missing savepoint by name. The other messages come from Knex and Sequelize.
  return /plumeria_fenced|^Transaction query already complete|^\w+ has been called on this transaction/.test(cause?.message) ? unsafe('ended', { cause }) : cause;
}

module.exports = { createTable, drizzleTable, fenced, TokenRegressedError, UnsafeTransactionError };
