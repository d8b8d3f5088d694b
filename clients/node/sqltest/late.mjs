// Tests statements that are sent too late for their transaction. Needs an empty PostgreSQL database. The argument
// selects the adapter.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createConnection, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { after, beforeEach, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import pg from 'pg';
import { connect } from '../index.js';
import { createTable, fenced } from '../sql.js';
import { ADAPTERS } from './adapters.mjs';

const adapter = process.argv[2];
const locks = await connect();
const admin = new pg.Client(process.env.DATABASE_URL);
await admin.connect();
await createTable(admin);
await admin.query('CREATE TABLE writes (who text)');
after(() => admin.end());
beforeEach(() => admin.query('DELETE FROM writes'));

const nothing = () => {};
const writes = async () => (await admin.query('SELECT who FROM writes')).rows.map((row) => row.who);
/** @param {string} who */
const write = (who) => `INSERT INTO writes VALUES ('${who}')`;
/** The guide sets this on the role instead, with a value of 10 s. */
const IDLE_TIMEOUT = 'SET LOCAL idle_in_transaction_session_timeout = 300';
const IN_TRANSACTION = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND state LIKE 'idle in%'";

/** @param {import('node:test').TestContext} t */
async function open(t) {
  const { db, run, close } = await ADAPTERS[adapter]();
  t.after(close);
  /** @type {(tx: unknown, statement: string) => Promise<unknown>} */
  const send = async (tx, statement) => await run(tx, statement);
  return { db, send, lock: await locks.acquire(t.name) };
}

async function waitForTimeout() {
  while ((await admin.query(IN_TRANSACTION)).rowCount) await sleep(20);
}

/** Blocks the event loop until the server has closed the connection, so the driver does not know it yet. */
function blockUntilTimeout() {
  const script = `const db = new (require('pg').Client)(process.env.DATABASE_URL);
    db.connect().then(async () => { while ((await db.query(process.argv[1])).rowCount); await db.end(); })`;
  execFileSync(process.execPath, ['-e', script, IN_TRANSACTION], { cwd: new URL('.', import.meta.url) });
}

test('no other branch of a failed Promise.all commits', async (t) => {
  const { db, send, lock } = await open(t);
  for (const fail of [(/** @type {unknown} */ tx) => send(tx, 'SELECT 1 / 0'), () => Promise.reject(new Error('thrown'))]) {
    /** @type {Promise<unknown>[]} */
    let branches = [];
    await assert.rejects(fenced(db, lock, (tx) => {
      const failed = fail(tx);
      const chain = async () => {
        for (let left = 5; left > 0; left--) await send(tx, write('chain')).catch(nothing);
      };
      const slow = sleep(100).then(() => send(tx, write('slow')));
      branches = [failed, send(tx, write('queued')), send(tx, write('queued')), chain(), slow];
      return Promise.all(branches);
    }));
    assert.equal((await Promise.allSettled(branches)).at(-1)?.status, 'rejected');
    assert.deepEqual(await writes(), []);
  }
});

test('a statement after a successful block is refused, also before the commit', async (t) => {
  const { db, send, lock } = await open(t);
  /** @type {Promise<void> | undefined} */
  let refused;
  const leaked = await fenced(db, lock, async (tx) => {
    await send(tx, write('block'));
    // The fence check takes a round trip, so this runs before the commit.
    refused = assert.rejects(new Promise(setImmediate).then(() => send(tx, write('late'))));
    return { tx };
  });
  await refused;
  await assert.rejects(send(leaked.tx, write('leaked')));
  assert.deepEqual(await writes(), ['block']);
});

// A single connection does not reconnect once it is closed.
for (const wait of adapter === 'pg_client' ? [] : [waitForTimeout, blockUntilTimeout]) {
  test(`a holder writes nothing after the idle timeout: ${wait.name}`, async (t) => {
    const { db, send, lock } = await open(t);
    const other = await locks.acquire(`${t.name} other`);
    const stale = fenced(db, lock, async (tx) => {
      await send(tx, IDLE_TIMEOUT);
      await wait();
      if (wait === blockUntilTimeout) await send(tx, write('stale')).catch(() => send(tx, write('stale'))).catch(nothing);
      await sleep(100);
      // This reconnects each connection of the pool. postgres.js 3 can report the old error to one of these statements.
      const traffic = Array.from({ length: 10 }, () => send(db, 'SELECT 1 FROM pg_sleep(0.2)').catch(nothing));
      await Promise.all(traffic);
      await send(tx, write('stale'));
    });
    await assert.rejects(stale);
    await fenced(db, other, (tx) => send(tx, write('next')));
    assert.deepEqual(await writes(), ['next']);
  });
}

/**
 * For each adapter, a client whose transactions bypass the guard.
 * @type {Record<string, (db: any) => object>}
 */
const WRAPPERS = {
  prisma: (db) => db.$extends({ client: { $transaction: (/** @type {unknown[]} */ ...all) => db.$transaction(...all) } }),
  kysely_oldest: (db) => ({
    selectFrom: nothing,
    withoutPlugins: () => db.withoutPlugins(),
    withPlugin: (/** @type {unknown} */ plugin) => Object.assign(db.withPlugin(plugin), { transaction: () => db.transaction() }),
  }),
  // Like those of Sequelize 7, its transactions do not show their savepoints.
  sequelize: (db) => Object.create(db, {
    transaction: { value: (/** @type {object} */ options, /** @type {Function} */ work) => db.transaction(options, () => work({})) },
  }),
  // Like those of Bun.SQL, its queries are plain promises.
  postgres_js: (db) => ({
    unsafe: nothing,
    reserve: nothing,
    begin: (/** @type {string} */ options, /** @type {Function} */ work) =>
      db.begin(options, (/** @type {any} */ tx) => work({ unsafe: async (/** @type {unknown[]} */ ...all) => await tx.unsafe(...all) })),
  }),
};

if (adapter in WRAPPERS) {
  test('a client that cannot get the guard is refused before its block', async (t) => {
    const { db, send, lock } = await open(t);
    await assert.rejects(fenced(WRAPPERS[adapter](db), lock, (tx) => send(tx, write('unguarded'))), /cannot guard/);
    assert.equal((await admin.query(IN_TRANSACTION)).rowCount, 0);
    await fenced(db, lock, (tx) => send(tx, write('guarded')));
    assert.deepEqual(await writes(), ['guarded']);
  });
}

if (adapter === 'prisma') {
  test('an extension of the queries keeps the guard', async (t) => {
    const { db, send, lock } = await open(t);
    const extended = db.$extends({ query: { $allOperations: (/** @type {any} */ { query, args }) => query(args) } });
    await fenced(extended, lock, (tx) => send(tx, write('extended')));
    assert.deepEqual(await writes(), ['extended']);
  });

  test('the option timeout limits the transaction', async (t) => {
    const { db, send, lock } = await open(t);
    await assert.rejects(fenced(db, lock, (tx) => sleep(400).then(() => send(tx, write('slow'))), { timeout: 200 }), /expired|timeout/);
    await fenced(db, lock, (tx) => send(tx, write('fast')), { timeout: 60_000, maxWait: 60_000 });
    assert.deepEqual(await writes(), ['fast']);
  });
}

if (adapter === 'sequelize') {
  test('a savepoint refuses statements after its block has failed', async (t) => {
    const { db, send, lock } = await open(t);
    /** @type {Promise<void> | undefined} */
    let refused;
    await assert.rejects(fenced(db, lock, async (/** @type {any} */ tx) => {
      const inner = await db.transaction({ transaction: tx });
      refused = assert.rejects(sleep(100).then(() => send(inner, write('savepoint'))));
      throw new Error('thrown');
    }), /thrown/);
    await refused;
    assert.deepEqual(await writes(), []);
  });
}

if (adapter.startsWith('postgres_js')) {
  test("a network error of a cursor's callback rolls the transaction back", async (t) => {
    const { db, lock } = await open(t);
    const reset = () => Promise.reject(Object.assign(new Error('elsewhere'), { code: 'ECONNRESET' }));
    await assert.rejects(fenced(db, lock, async (/** @type {any} */ tx) => await tx`SELECT generate_series(1, 3)`.cursor(1, reset)), /elsewhere/);
    assert.equal((await admin.query(IN_TRANSACTION)).rowCount, 0);
  });

  test('a broken pipe in the callback of forEach rolls the transaction back', async (t) => {
    const { db, lock } = await open(t);
    const fail = () => {
      throw Object.assign(new Error('elsewhere'), { code: 'EPIPE' });
    };
    await assert.rejects(fenced(db, lock, async (/** @type {any} */ tx) => await tx`SELECT 1`.forEach(fail)), /elsewhere/);
    assert.equal((await admin.query(IN_TRANSACTION)).rowCount, 0);
    await assert.rejects(fenced(db, lock, async (/** @type {any} */ tx) => {
      const started = tx`SELECT 1`.execute();
      await new Promise(process.nextTick);
      await started.forEach(fail);
    }), /elsewhere/);
    assert.equal((await admin.query(IN_TRANSACTION)).rowCount, 0);
  });

  test('a promise of a callback stays with the program unless the library waits for it', async (t) => {
    const { db, lock } = await open(t);
    const handled = Promise.reject(new Error('handled'));
    handled.catch(nothing);
    await fenced(db, lock, async (/** @type {any} */ tx) => {
      await tx`SELECT 1`.forEach(() => handled);
      await tx`SELECT 1`.forEach(() => tx.unsafe(write('lazy')));
      // Version 3 does not wait for the last batch.
      if (adapter.endsWith('3')) await tx`SELECT 1`.cursor(2, () => handled);
    });
    assert.deepEqual(await writes(), []);
  });

  test('no statement follows the loss of the connection in a later batch of a cursor', async (t) => {
    const { db, lock } = await open(t);
    const dies = 'SELECT CASE WHEN row = 2 THEN pg_terminate_backend(pg_backend_pid()) END FROM generate_series(1, 3) AS row';
    await assert.rejects(fenced(db, lock, async (/** @type {any} */ tx) => {
      try {
        for await (const rows of tx.unsafe(dies).cursor(1)) assert.equal(rows.length, 1);
      } catch {
        await tx.unsafe(write('stale'));
      }
    }));
    // This reconnects each connection of the pool.
    await Promise.all(Array.from({ length: 10 }, () => db`SELECT 1 FROM pg_sleep(0.2)`.catch(nothing)));
    assert.deepEqual(await writes(), []);
  });

  test('the pool serves the next transaction after a reset of the connection in a statement', { timeout: 15_000 }, async (t) => {
    const url = new URL(String(process.env.DATABASE_URL));
    const server = { host: url.hostname, port: Number(url.port) };
    const proxy = createServer((client) => {
      const upstream = createConnection(server).on('error', nothing);
      upstream.pipe(client.on('error', nothing).on('close', () => upstream.destroy()));
      client.on('data', (data) => (data.includes('doomed') ? client.resetAndDestroy() : upstream.write(data)));
    });
    await once(proxy.listen(0, '127.0.0.1'), 'listening');
    url.host = `127.0.0.1:${/** @type {any} */ (proxy.address()).port}`;
    const db = (await import(adapter.endsWith('3') ? 'postgres-3' : 'postgres')).default(url.href, { max: 1 });
    t.after(() => db.end({ timeout: 1 }).then(() => proxy.close()));
    const lock = await locks.acquire(t.name);
    // Version 3 fails the statement before it reports the lost connection. A ROLLBACK in between would stay in its queue.
    await assert.rejects(fenced(db, lock, (/** @type {any} */ tx) => tx.unsafe(write('doomed'))), /ECONNRESET|CONNECTION_CLOSED/);
    await fenced(db, lock, (/** @type {any} */ tx) => tx.unsafe(write('next')));
    assert.deepEqual(await writes(), ['next']);
  });

  test('the end of a stale block does not roll back the next transaction of its connection', async (t) => {
    const db = (await import(adapter.endsWith('3') ? 'postgres-3' : 'postgres')).default(String(process.env.DATABASE_URL), { max: 1 });
    t.after(() => db.end());
    const lock = await locks.acquire(t.name);
    /** @type {PromiseWithResolvers<void>} */
    const { promise: resumed, resolve: resume } = Promise.withResolvers();
    /** @type {Promise<void> | undefined} */
    let stale;
    await new Promise((isIdle) => {
      stale = assert.rejects(fenced(db, lock, (/** @type {any} */ tx) =>
        tx.savepoint(async (/** @type {any} */ inner) => {
          isIdle(await inner.unsafe(IDLE_TIMEOUT));
          await resumed;
          await inner.unsafe(write('stale'));
        })));
    });
    await fenced(db, lock, async (/** @type {any} */ tx) => {
      await tx.unsafe(write('next'));
      resume();
      await stale;
    });
    assert.deepEqual(await writes(), ['next']);
  });

  test('the queries of a returned array run, and lazy ones, savepoints and files are refused later', async (t) => {
    const { db, lock } = await open(t);
    const directory = mkdtempSync(`${tmpdir()}/late-`);
    t.after(() => rmSync(directory, { recursive: true }));
    writeFileSync(`${directory}/write.sql`, write('file'));
    /** @type {import('postgres').Sql} */
    const sql = db;
    const [, [row]] = await fenced(sql, lock, (tx) => [tx`INSERT INTO ${tx('writes')} VALUES (${'array'})`, tx`SELECT 7 AS n`]);
    assert.equal(row.n, 7);
    await fenced(sql, lock, (tx) => tx.savepoint((inner) => [inner.file(`${directory}/write.sql`)]));
    /** @type {PromiseLike<unknown>[]} */
    let late = [];
    await assert.rejects(fenced(sql, lock, (tx) => {
      const inSavepoint = tx.savepoint((inner) => sleep(100).then(() => inner.unsafe(write('savepoint'))));
      late = [assert.rejects(inSavepoint, /already ended/), assert.rejects(tx.file(`${directory}/write.sql`).execute(), /already ended/)];
      const lazy = tx`INSERT INTO writes VALUES ('lazy')`;
      late.push(assert.rejects(sleep(100).then(() => lazy), /already ended/));
      throw new Error('thrown');
    }), /thrown/);
    await Promise.all(late);
    assert.deepEqual(await writes(), ['array', 'file']);
  });
}
