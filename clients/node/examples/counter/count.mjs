// Increments a counter in SQLite under a fenced lock. See docs/tutorial.md.
import Database from 'libsql';
import { connect } from 'plumeria';

const locks = await connect();
const db = new Database('tutorial.db');
db.exec('PRAGMA busy_timeout = 60000');
db.exec(`CREATE TABLE IF NOT EXISTS plumeria_fences (name TEXT NOT NULL, slot INTEGER NOT NULL,
  seen BIGINT NOT NULL, written BIGINT NOT NULL, PRIMARY KEY (name, slot))`);
db.exec('CREATE TABLE IF NOT EXISTS counter AS SELECT 0 AS n');

/**
 * Records the token of an exclusive lock. Throws if a later holder has been here.
 * @param {{ name: string, token: number }} lock
 */
function fence({ name, token }) {
  const upsert = db.prepare(
    `INSERT INTO plumeria_fences AS f VALUES (:name, -1, :token, :token) ON CONFLICT (name, slot)
     DO UPDATE SET seen = :token, written = :token WHERE f.seen <= :token`);
  if (upsert.run({ name, token }).changes !== 1) throw new Error(`the fence has a greater token than ${token}`);
}

const count = await locks.request('counter', { timeout: 30_000 }, (lock) => {
  const increment = db.transaction(() => {
    fence(lock);
    const [{ n }] = /** @type {{ n: number }[]} */ (db.prepare('SELECT n FROM counter').all());
    db.prepare('UPDATE counter SET n = CAST(? AS INTEGER)').run([n + 1]);
    return n + 1;
  });
  return increment();
});
console.log(`the counter is ${count}`);
