// Acquires a lock and fences a write in Bun or Deno. Needs an empty PostgreSQL database.

import assert from 'node:assert/strict';
import process from 'node:process';
import { connect } from '../index.js';
import { createTable, fenced } from '../sql.js';
import { ADAPTERS } from './adapters.mjs';

await using locks = await connect();

for (const adapter of ['pg', 'postgres_js', 'postgres_js_3']) {
  const { db, run, close } = await ADAPTERS[adapter]();
  await createTable(db);
  await run(db, `CREATE TABLE ${adapter} (n integer)`);
  const write = async (/** @type {unknown} */ tx) => await run(tx, `INSERT INTO ${adapter} VALUES (1)`);
  await locks.request(adapter, async (lock) => {
    await fenced(db, lock, write);
    /** @type {unknown} */
    let leaked;
    const failed = fenced(db, lock, async (tx) => {
      leaked = tx;
      await write(tx);
      throw new Error('thrown');
    });
    await assert.rejects(failed, /thrown/);
    await assert.rejects(write(leaked), /already ended/);
  });
  assert.equal((await run(db, `SELECT n FROM ${adapter}`)).length, 1);
  await close();
}

const { signal } = new AbortController();
await locks.request('signal', { signal }, async () => {
  await assert.rejects(locks.acquire('signal', { signal: AbortSignal.timeout(10) }), { name: 'TimeoutError' });
});

const { Bun } = /** @type {any} */ (globalThis);
if (Bun) {
  await using sql = new Bun.SQL(process.env.DATABASE_URL);
  await assert.rejects(locks.request('bun', (lock) => fenced(sql, lock, () => {})), /cannot guard.*Bun\.SQL/);
}
