// Tests that cannot be written as scenario scripts. They need an empty PostgreSQL database.

import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { createRequire } from 'node:module';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { drizzle } from 'drizzle-orm/node-postgres';
import { integer, pgTable } from 'drizzle-orm/pg-core';
import knex from 'knex';
import { Kysely, PostgresDialect } from 'kysely';
import pg from 'pg';
import postgres from 'postgres';
import { Sequelize } from 'sequelize';
import { DataSource } from 'typeorm';
import { InvalidArgumentError, LockLostError, UnavailableError, connect } from '../index.js';
import { createTable, fenced } from '../sql.js';
import { fakeLock, rolledBack, startCluster } from '../testing.js';

const locks = await connect();
const url = process.env.DATABASE_URL;
const pool = new pg.Pool({ connectionString: url });
await createTable(pool);
await pool.query('CREATE TABLE orders AS SELECT 42 AS id, 0 AS items');
after(() => pool.end());

const nothing = () => {};
/**
 * Opens an in-memory database with the oldest supported better-sqlite3. The scenarios use the newest.
 * @returns {import('better-sqlite3').Database}
 */
const openSqlite = () => new (createRequire(import.meta.url)('better-sqlite3-oldest'))();
const items = async () => (await pool.query('SELECT items FROM orders')).rows[0].items;

test('a block that uses the pool gets one warning for each lock', async (t) => {
  /** @type {string[]} */
  const warnings = [];
  const logged = await connect({ logger: { info: nothing, warn: (line) => warnings.push(line) } });
  const lock = await logged.acquire(t.name);
  await fenced(pool, lock, (tx) => tx.query('SELECT * FROM orders'));
  assert.equal(warnings.length, 0);
  for (let left = 2; left > 0; left--) await fenced(pool, lock, () => pool.query('SELECT * FROM orders'));
  assert.match(warnings.join('\n'), /^[^\n]*protected nothing[^\n]*$/);
  await logged.request('second', (second) => fenced(pool, second, nothing));
  assert.match(warnings[1], /^'second'.*\{ allow: \['no-table'\] \}/);
});

test('a strict client accepts a block without a table if its use allows that', async (t) => {
  const [strict, allow] = [await connect({ strict: true }), /** @type {const} */ (['no-table'])];
  const notify = (/** @type {any} */ held) => fenced(pool, held, (tx) => tx.query('NOTIFY orders'));
  await assert.rejects(strict.request(t.name, notify), /protected nothing/);
  await strict.request(t.name, { allow }, notify);
  await strict.requestAll([t.name], { allow }, notify);
  await strict.claim(await strict.request(t.name, (lock) => lock.transfer({ within: 60_000 })), { allow }, notify);
  await strict.semaphore(t.name, 1).request({ allow }, notify);
  await strict.runOnce(t.name, { period: 60_000, allow }, notify);
  // @ts-expect-error: The name is unknown.
  await assert.rejects(strict.request(t.name, { allow: ['no-tables'] }, notify), /allow must be .*, not \['no-tables'\]$/);
});

test('an error names a wrong argument, or a version of postgres.js that is too old', async () => {
  const lock = fakeLock('old');
  await assert.rejects(fenced(lock, /** @type {any} */ (pool), nothing), /second argument of fenced\(db, lock, callback\).*not an instance of \w*Pool/);
  await assert.rejects(fenced(pool, /** @type {any} */ (null), nothing), /second argument.*not null/);
  await assert.rejects(fenced(/** @type {any} */ (null), lock, nothing), InvalidArgumentError);
  await assert.rejects(fenced(pool, lock, function* () {}), /callback of fenced.*not a generator/);
  for (const name of ['postgres-3.3', 'postgres-3.4.1']) {
    await assert.rejects(fenced((await import(name)).default(String(url)), lock, nothing), /before 3\.4\.2/);
  }
});

test('an error names the highest supported version of a library whose internals have changed', async () => {
  const [lock, fails] = [fakeLock('new'), () => assert.fail('the callback runs')];
  /** @type {(body: Function) => unknown} */
  const transaction = (body) => body({});
  /** @type {[string, object][]} */
  const clients = [
    // A Prisma 8 client has none of the methods of version 7.
    ['Prisma up to version 7', { orm: {}, sql: {}, transaction, connect: nothing }],
    ['Prisma up to version 7', { $queryRawUnsafe: nothing, $connect: nothing }],
    ['Kysely up to version 0.29', { selectFrom: nothing }],
    ['TypeORM up to version 1', { createQueryRunner: nothing, options: { type: 'postgres' }, transaction }],
    ['Sequelize up to version 6', {
      getQueryInterface: nothing, getDialect: () => 'postgres', Sequelize: {},
      transaction: (/** @type {unknown} */ _, /** @type {Function} */ body) => body({}),
    }],
    ['postgres.js up to version 4', {
      unsafe: nothing, reserve: nothing,
      begin: async (/** @type {unknown} */ _, /** @type {Function} */ body) => body({ unsafe: () => ({}) }),
    }],
    ['Drizzle up to version 0.45', { $client: pool }],
    ['Knex up to version 3', { client: {}, transaction }],
    ['pg up to version 8, mysql2 up to version 3', { query: nothing }],
  ];
  for (const [supported, db] of clients) {
    await assert.rejects(fenced(db, lock, fails), (error) => String(error).includes(supported), supported);
  }
});

test('the sample of the guide changes the row', async () => {
  await createTable(pool);
  await locks.request('orders/42', (lock) =>
    fenced(pool, lock, async (tx) => {
      const { rows } = await tx.query('SELECT items FROM orders WHERE id = 42');
      await tx.query('UPDATE orders SET items = $1 WHERE id = 42', [rows[0].items + 1]);
    }),
  );
  assert.equal(await items(), 1);
});

test('an adapter connects another library', async (t) => {
  const [lock, client] = [await locks.acquire(t.name), await pool.connect()];
  t.after(() => client.release());
  /** @type {import('../sql.js').Adapter<pg.PoolClient>} */
  const adapter = {
    dialect: 'postgresql',
    transaction: (body) => drizzle(client).transaction(() => body(client)),
    run: async (tx, statement, values) => (await tx.query(statement, values)).rows,
  };
  assert.equal((await fenced(adapter, lock, (tx) => tx.query('SELECT 1'))).rowCount, 1);
  const fails = () => assert.fail('the callback runs');
  await assert.rejects(fenced({ ...adapter, transaction: (/** @type {any} */ body) => body(client) }, lock, fails), /outside a transaction/);
  await assert.rejects(fenced({ ...adapter, transaction: async () => {} }, lock, fails), /must call its first argument/);
  await assert.rejects(fenced({ ...adapter, run: () => client.query('SELECT 1') }, lock, fails), /an object for each row/);
  adapter.transaction = (body) => body(client);
  await assert.rejects(fenced(adapter, lock, nothing), /were not fenced/);
});

test('the transactions of the ORMs have their types', async (t) => {
  const [lock, sql] = [await locks.acquire(t.name), postgres(String(url))];
  const [source, models] = [await new DataSource({ type: 'postgres', url }).initialize(), new Sequelize(String(url), { logging: false })];
  /** @type {Kysely<{ orders: { id: number } }>} */
  const builder = new Kysely({ dialect: new PostgresDialect({ pool }) });
  t.after(() => Promise.all([sql.end(), source.destroy(), models.close()]));
  const results = [
    await fenced(drizzle(pool, { schema: { orders: pgTable('orders', { id: integer() }) } }), lock, (tx) => tx.query.orders.findMany()),
    await fenced(sql, lock, (tx) => tx.savepoint((inner) => inner`SELECT id FROM orders`)),
    await fenced(source, lock, (manager) => manager.createQueryBuilder().select('id').from('orders', 'o').getRawMany()),
    await fenced(models, lock, (transaction) => models.query('SELECT id FROM orders', { transaction }).then(([rows]) => rows)),
    await fenced(builder, lock, (tx) => tx.selectFrom('orders').select('id').execute()),
  ];
  for (const rows of results) assert.deepEqual([...rows], [{ id: 42 }]);
});

test('a nested call, a concurrent one on one connection, and a release are refused', async (t) => {
  const [lock, client] = [await locks.acquire(t.name), await pool.connect()];
  t.after(() => client.release());
  await assert.rejects(fenced(pool, lock, () => fenced(pool, lock, nothing)), /outermost/);
  await Promise.all([fenced(client, lock, nothing), assert.rejects(fenced(client, lock, nothing), /outermost/)]);
  await assert.rejects(fenced(pool, lock, (tx) => tx.release()), /remove the call/);
});

test('the token 0 and wrong arguments are refused', async (t) => {
  const lock = await locks.acquire(t.name);
  await assert.rejects(fenced(pool, { ...lock }, nothing), InvalidArgumentError);
  await assert.rejects(fenced(pool, [], nothing), InvalidArgumentError);
  await assert.rejects(fenced({}, lock, nothing), InvalidArgumentError);
  // @ts-expect-error: The level is unknown.
  await assert.rejects(fenced(pool, lock, nothing, { isolationLevel: 'snapshot' }), InvalidArgumentError);
  await assert.rejects(fenced(pool, Object.defineProperty(lock, 'token', { value: 0 }), nothing), LockLostError);
});

test('sets, readers, permits and revoke hooks have their own rows', async () => {
  const other = await connect({ onRevoke: (revocation) => fenced(pool, revocation, nothing) });
  await other.request('2', { mode: 'shared' }, async (earlier) => {
    await locks.requestAll(['1'], { shared: ['2'] }, (set) => fenced(pool, set, nothing));
    await fenced(pool, earlier, nothing);
  });
  await locks.semaphore('3', 2).request((permit) => fenced(pool, permit, nothing));
  await other.request('4', nothing);
  await other.close();
  const query = "SELECT concat_ws(' ', name, slot, written > 0) AS text FROM plumeria_fences WHERE name < '5' ORDER BY name";
  assert.deepEqual((await pool.query(query)).rows.map((row) => row.text), ['1 -1 t', '2 -1 f', '3 0 t', '4 -1 t']);
});

test('each token for one row is judged, and a call can have more locks than a set', async () => {
  const [early, late] = [5, 8].map((token) => fakeLock('twice', { token }));
  const others = Array.from({ length: 130 }, (_, index) => fakeLock(`many/${index}`, { token: 5 }));
  await fenced(pool, [early, late, ...others], (tx) => tx.query('SELECT * FROM orders'));
  assert.equal((await pool.query("SELECT FROM plumeria_fences WHERE name LIKE 'many/%'")).rowCount, 130);
  await assert.rejects(fenced(pool, [late, early], nothing), /'twice'.* token 8.* token 5/);
});

test('a lock that ends after the first check is refused before the callback', async (t) => {
  const lock = await locks.acquire(t.name);
  const call = fenced(pool, lock, () => assert.fail('the callback runs'));
  lock.release();
  await assert.rejects(call, LockLostError);
});

test('a transaction never waits for an outage while it is open', async (t) => {
  const cluster = await startCluster();
  const own = await connect({ endpoints: cluster.endpoints, lease: 2000 });
  const builder = knex({ client: 'pg', connection: url });
  t.after(() => own.close().finally(() => Promise.all([cluster.stop(), builder.destroy()])));
  /** @type {(rows: string, count: number) => Promise<void>} */
  const untilThereAre = async (rows, count) => {
    while ((await pool.query(`SELECT FROM pg_stat_activity WHERE ${rows}`)).rowCount !== count) await sleep(10);
  };
  const [before, add] = [await items(), 'UPDATE orders SET items = items + 1'];
  const options = { outageGrace: 3_600_000 };
  const [seen, witness] = [await own.acquire('seen', options), await own.acquire('witness')];

  await own.request(t.name, options, async (lock) => {
    const insideCallback = fenced(pool, lock, async (tx) => {
      await tx.query(add);
      await untilThereAre("wait_event_type = 'Lock'", 3);
      await cluster.stopMember(1);
      await witness.lost();
      const calls = [lock.confirm(), lock.transfer({ within: 9000 }), lock.publish('')];
      await Promise.all(calls.map((call) => assert.rejects(async () => call, UnavailableError)));
    });
    await untilThereAre("state = 'idle in transaction' AND query LIKE 'UPDATE orders%'", 1);
    const beforeCallback = Promise.all([
      fenced(pool, lock, (tx) => tx.query(add)),
      fenced(builder, lock, (tx) => tx.raw(add)),
      fenced(drizzle(pool), lock, (tx) => tx.execute(add)),
    ]);
    await insideCallback;
    await untilThereAre("backend_type = 'client backend' AND xact_start IS NOT NULL AND pid <> pg_backend_pid()", 0);
    assert.equal(await items(), before + 1);
    assert(!seen.valid);
    await assert.rejects(fenced(pool, seen, nothing), /may be incomplete/);
    await cluster.startMember(1);
    await beforeCallback;
  });
  assert.equal(await items(), before + 4);
  await seen.confirm();
  await fenced(pool, seen, nothing);
});

test('better-sqlite3 refuses an asynchronous callback', { skip: !process.argv.includes('sqlite') }, async (t) => {
  const [lock, db] = [await locks.acquire(t.name), openSqlite()];
  await createTable(db);
  await assert.rejects(fenced(db, lock, async () => {}), /synchronous/);
  await assert.rejects(fenced(db, lock, () => Promise.resolve()), /synchronous/);
  /** @type {import('../sql.js').Adapter<null>} */
  const adapter = {
    dialect: 'sqlite',
    transaction: (body) => body(null),
    run: (_, statement, values) => db.prepare(statement)[statement.startsWith('SELECT') ? 'all' : 'run'](values),
  };
  await assert.rejects(fenced(adapter, lock, nothing), /outside a transaction/);
  assert.deepEqual(await Promise.all([1, 2].map(() => fenced(db, lock, (tx) => tx.inTransaction))), [true, true]);
});

test('a second table needs the name of its schema', async () => {
  await pool.query('CREATE SCHEMA other; ALTER TABLE plumeria_fences SET SCHEMA other');
  await assert.rejects(createTable(pool), /search_path/);
  await assert.rejects(createTable(pool, { schema: '$$' }), InvalidArgumentError);
  await Promise.all([1, 2, 3].map(() => createTable(pool, { schema: 'public' })));
  await createTable(pool);
});

test('only a declared transaction of Knex, pg or better-sqlite3 encloses a fence', async (t) => {
  const strict = await connect({ strict: true });
  const lock = await strict.acquire(t.name);
  const builder = knex({ client: 'pg', connection: url });
  const [trx, client] = [await builder.transaction(), await pool.connect()];
  t.after(() => builder.destroy());
  const before = await items();
  /** @type {[any, (sql: string) => any, number][]} */
  const cases = [
    [trx, (sql) => trx.raw(sql).then(({ rows }) => rows), before],
    [client, (sql) => client.query(sql).then(({ rows }) => rows), before],
  ];
  const file = process.argv.includes('sqlite') && openSqlite();
  if (file) {
    await createTable(file.exec('CREATE TABLE orders AS SELECT 0 AS items'));
    cases.push([file, (sql) => file.prepare(sql)[sql.startsWith('SELECT') ? 'all' : 'run'](), 0]);
  }
  for (const [db, run, first] of cases) {
    const add = () => run('UPDATE orders SET items = items + 1');
    const fail = () => assert.fail('the block fails');
    if (db !== trx) await run('BEGIN');
    await assert.rejects(fenced(db, lock, add), /outermost/);
    rolledBack(db);
    await fenced(db, lock, add);
    await fenced(db, lock, add);
    await fenced(db, fakeLock(t.name), add);
    await assert.rejects(fenced(db, lock, () => add().then?.(fail) ?? fail()), /the block fails/);
    await assert.rejects(fenced(db, fakeLock(t.name, { token: lock.token - 1 }), add), /without a token/);
    if (db !== file) await assert.rejects(fenced(db, lock, () => fenced(db, lock, add)), /outermost/);
    assert.equal((await run('SELECT items FROM orders'))[0].items, first + 3);
    await (db === trx ? trx.rollback() : run('ROLLBACK'));
  }
  assert.equal(await items(), before);
  client.release();
  const again = await pool.connect();
  t.after(() => again.release(true));
  assert.equal(again, client);
  await again.query('BEGIN');
  await assert.rejects(fenced(again, lock, nothing), /outermost/);
  assert.throws(() => rolledBack(pool), InvalidArgumentError);
  await new Kysely({ dialect: new PostgresDialect({ pool }) }).transaction().execute(async (tx) => assert.throws(() => rolledBack(tx), /Knex/));
  const lost = fakeLock('lost');
  lost.lose();
  await assert.rejects(fenced(pool, lost, nothing), LockLostError);
});

test('TypeORM runs no statement that the block has not awaited outside the transaction', async (t) => {
  const source = await new DataSource({ type: 'postgres', url }).initialize();
  t.after(() => source.destroy());
  const audit = (/** @type {import('typeorm').TransactionCommitEvent} */ event) => event.manager.query('SELECT 1');
  source.subscribers.push({ beforeTransactionCommit: audit, afterTransactionCommit: audit });
  /** @type {Promise<never> | undefined} */
  let forgotten;
  const elsewhere = AsyncLocalStorage.snapshot();
  await fenced(source, await locks.acquire(t.name), (tx) => {
    forgotten = elsewhere(async () => {
      for (;;) assert((await tx.query('SELECT txid_current_if_assigned() AS id FROM orders'))[0].id);
    });
    forgotten.catch(nothing);
  });
  await assert.rejects(forgotten ?? assert.fail(), /await every statement/);
});
