// Runs the scenario scripts in tests/fencing, line by line. The argument selects the adapter.

import { read, readSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { LockLostError, connect } from '../index.js';
import { TokenRegressedError, UnsafeTransactionError, createTable, fenced } from '../sql.js';
import { rolledBack } from '../testing.js';
import { ADAPTERS, held } from './adapters.mjs';

// Some libraries log to the standard output.
const answer = console.log;
console.log = console.error;

const [locks, strict] = await Promise.all([connect(), connect({ strict: true })]);
const open = ADAPTERS[process.argv[2]];
let library = await open();
/** @type {import('../index.js').Lock} */
let lock;
/** @type {any} */
let enclosing;
/** @type {Promise<void> | undefined} */
let abandoned;
/** @type {() => unknown} */
let kept;
const ignore = () => {};

/** A read returns one line, because the test waits for each answer. */
const buffer = Buffer.alloc(4096);
const nextLine = async () => parse((await promisify(read)(0, buffer, 0, buffer.length, null)).bytesRead);

/** @param {number} length */
function parse(length) {
  if (length === 0) process.exit();
  const [verb, ...words] = buffer.toString('utf8', 0, length).trim().split(' ');
  return { verb, argument: words.join(' ') };
}

/**
 * @param {any} tx
 * @param {ReturnType<typeof parse>} line
 * @returns {any}
 */
function statement(tx, { verb, argument }) {
  if (verb === 'abandon') abandoned = repeat(tx, argument);
  if (verb === 'late') abandoned = sleep(10).then(() => statement(tx, { verb: argument, argument })).then(ignore, ignore);
  if (['throw', 'cancel', 'abandon', 'late'].includes(verb)) throw new Error('thrown');
  if (verb === 'start') return void library.run(tx, argument).catch(ignore);
  if (verb === 'keep') return void (kept = () => library.run(tx, argument));
  if (verb === 'kept') return kept();
  if (verb === 'nest') return library.transact?.(tx, block).catch(ignore);
  if (verb === 'branch') return held((work) => library.transact?.(tx, work)).then((inner) => library.run(inner, argument));
  if (verb === 'copy') return Promise.resolve(library.copy?.(tx, argument)).then((sink) => sink.write('1\n'));
  if (verb === 'stream' || verb === 'cursor') return sum(library.stream?.(tx, argument), verb === 'stream');
  if (verb === 'traffic') return Promise.allSettled(Array.from({ length: 10 }, async () => await library.run(library.db, 'SELECT 1')));
  if (verb === 'commit' && !tx.commit && tx.queryRunner) return tx.queryRunner.commitTransaction();
  if (verb === 'commit' || verb === 'rollback') return tx.commit ? tx[verb]() : library.run(tx, verb);
  if (verb === 'read') return library.run(tx, 'SELECT balance FROM accounts WHERE id = 7');
  return library.run(tx, verb === 'write' ? `UPDATE accounts SET balance = ${argument} WHERE id = 7` : argument);
}

/** @type {(tx: unknown, text: string) => Promise<void>} */
const repeat = async (tx, text) => {
  for (let left = 5; left > 0; left--) {
    await Promise.allSettled([(async () => await library.run(tx, text))()]);
    await sleep(20);
  }
};

/** @type {(stream: any, readsAll: boolean) => Promise<unknown>} */
const sum = async (stream, readsAll) => {
  if (!readsAll) return await (await stream)[Symbol.asyncIterator]().next();
  let balance = 0;
  for await (const rows of await stream) for (const { n } of Array.isArray(rows) ? rows : [rows]) balance += Number(n);
  return [{ balance }];
};

/** @param {any} [rows] */
const confirm = (rows) => answer(`ok ${rows?.[0]?.balance ?? ''}`);

/** @param {unknown} tx */
async function block(tx) {
  confirm();
  for (let line; (line = await nextLine()).verb !== 'end'; ) {
    const rows = statement(tx, line);
    confirm(await (line.verb === 'try' ? rows.catch(() => {}) : rows));
  }
}

/** @param {unknown} tx */
function synchronousBody(tx) {
  confirm();
  for (let line; (line = parse(readSync(0, buffer))).verb !== 'end'; ) {
    try {
      confirm(statement(tx, line));
    } catch (error) {
      if (line.verb !== 'try') throw error;
      confirm();
    }
  }
}

/** @param {ReturnType<typeof parse>} line */
async function obey(line) {
  const db = enclosing ?? library.db;
  const work = library.isSynchronous ? synchronousBody : block;
  switch (line.verb) {
    case 'reset':
      await library.close();
      return (library = await open());
    case 'lock':
      return (lock = await locks.acquire(line.argument));
    case 'strict':
      return (lock = await strict.acquire(line.argument));
    case 'unlock':
      return lock.valid && lock.release();
    case 'enclose':
      if (library.transact && !library.enclose && !library.isSynchronous) return (enclosing = await held((work) => library.transact?.(db, work)));
      return library.enclose ? (enclosing = await library.enclose()) : library.run(db, 'BEGIN');
    case 'commit':
    case 'rollback':
      enclosing = undefined;
      await statement(db, line);
      return db.release?.();
    case 'plain': {
      if (library.transact) return library.transact(db, work);
      const tx = await (library.enclose?.() ?? db.query('BEGIN').then(() => db));
      return block(tx).then(() => tx.query('COMMIT'), (error) => tx.query('ROLLBACK').then(() => Promise.reject(error))).finally(() => tx.release?.());
    }
    case 'begin': {
      const isolationLevel = /** @type {'serializable'} */ (line.argument) || undefined;
      return fenced(db, lock, work, { isolationLevel }).finally(() => abandoned);
    }
    case 'set':
      return locks.requestAll([`${line.argument}/a`], { shared: [`${line.argument}/b`] }, (set) => fenced(db, set, work));
    case 'all':
      return locks.requestAll(line.argument.split(' '), (set) => fenced(db, set, work));
    case 'permit':
      return locks.semaphore(line.argument, 1).request((permit) => fenced(db, permit, work));
    case 'create':
      return createTable(db, { schema: line.argument || undefined });
    case 'test':
      await obey({ verb: 'enclose', argument: '' });
      return void rolledBack(enclosing ?? db);
    default:
      return statement(db, line);
  }
}

const KINDS = Object.entries({ lost: LockLostError, regressed: TokenRegressedError, unsafe: UnsafeTransactionError });
for (;;) {
  await obey(await nextLine()).then(confirm, (error) => {
    const kind = KINDS.find(([, Class]) => error instanceof Class)?.[0] ?? 'other';
    answer(`error ${kind} ${error} ${error.cause ?? ''}`.replaceAll('\n', ' '));
  });
}
