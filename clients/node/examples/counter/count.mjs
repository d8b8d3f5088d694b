// Increments a counter in SQLite under a fenced lock. See docs/tutorial.md.
import Database from 'libsql';
import { connect } from 'plumeria';
import { createTable, fenced } from 'plumeria/sql';

const locks = await connect();
const db = new Database('tutorial.db');
db.exec('PRAGMA busy_timeout = 60000');
await createTable(db);
db.exec('CREATE TABLE IF NOT EXISTS counter AS SELECT 0 AS n');

const count = await locks.request('counter', { timeout: 30_000 }, (lock) =>
  // Rejects if a later holder has been here.
  fenced(db, lock, (tx) => {
    const [{ n }] = /** @type {{ n: number }[]} */ (tx.prepare('SELECT n FROM counter').all());
    tx.prepare('UPDATE counter SET n = CAST(? AS INTEGER)').run([n + 1]);
    return n + 1;
  }),
);
console.log(`the counter is ${count}`);
