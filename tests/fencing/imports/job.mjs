// The import in Node. It runs in a copy of clients/node/sqltest.

import { createInterface } from 'node:readline';
import { Pool } from 'pg';
import { LockLostError, connect } from '../index.js';
import { fenced } from '../sql.js';

const [name, lease, grace] = process.argv.slice(2);
const db = new Pool({ connectionString: process.env.DATABASE_URL });

console.log('calling');
const locks = await connect({ lease: Number(lease), connectTimeout: Number(grace) });
try {
  await locks.runOnce(name, { period: 366 * 86_400_000, retry: true, outageGrace: Number(grace) }, async (run) => {
    for await (const part of createInterface(process.stdin)) {
      await fenced(db, run, (tx) => tx.query('INSERT INTO parts VALUES ($1, $2, $3)', [name, part, run.token]));
    }
  });
} catch (error) {
  if (!(error instanceof LockLostError)) throw error;
  console.log(error.message);
  process.exit(76);
}
await locks.close();
await db.end();
