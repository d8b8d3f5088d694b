// Runs shipping.mjs like shop.py, in BullMQ or with QUEUE=pg-boss in pg-boss. Without arguments, it is the worker.

import { appendFileSync, existsSync, rmSync } from 'node:fs';
import process from 'node:process';
import { setTimeout as sleep } from 'node:timers/promises';
import { Queue, Worker } from 'bullmq';
import pg from 'pg';
import { PgBoss } from 'pg-boss';
import { connect } from 'plumeria';
import { fenced } from 'plumeria/sql';

const [order, queueSeconds, copies] = process.argv.slice(2).map(Number);
const locks = await connect({ lease: Number(process.env.LEASE_SECONDS) * 1000, strict: true });
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
const connection = { path: process.env.BROKER_SOCKET };
const record = (kind, order) => appendFileSync(`${kind}.events`, `${order} 0 0\n`);

let send;
Object.assign(globalThis, {
  locks,
  pool,
  fenced,
  QUEUE_MS: queueSeconds * 1000,
  markWanted: (tx, order) => tx.query('INSERT INTO wanted VALUES ($1)', [order]),
  markDone: (lock, order) => fenced(pool, lock, (tx) => tx.query('UPDATE wanted SET done = done + 1 WHERE id = $1', [order])),
  async isWantedAndNotDone(lock, order) {
    record(lock.claimed ? 'claimed' : 'waited', order);
    return (await fenced(pool, lock, (tx) => tx.query('SELECT 1 FROM wanted WHERE id = $1 AND done = 0', [order]))).rowCount > 0;
  },
  async ship(order) {
    record('shipping', order);
    while (existsSync(`slow-${order}`)) await sleep(100);
    if (!existsSync(`fail-${order}`)) return;
    rmSync(`fail-${order}`);
    throw new Error('the carrier is busy');
  },
  async enqueue(tx, job) {
    for (let left = copies || 1; left > 0; left--) await send(tx, job);
    if (copies === 0) throw new Error('the enqueue has failed');
  },
});
const { startShipping, shipOrder } = await import('./guide.mjs');

if (process.env.QUEUE === 'pg-boss') {
  const boss = await new PgBoss(process.env.DATABASE_URL).start();
  await boss.createQueue('ship');
  send = (tx, job) => boss.send('ship', job, { db: { executeSql: (text, values) => tx.query(text, values) } });
  if (!order) await boss.work('ship', ([job]) => shipOrder(job.data));
} else if (order) {
  const queue = new Queue('ship', { connection });
  send = (_tx, job) => queue.add('ship', job);
} else {
  new Worker('ship', (job) => shipOrder(job.data), { connection }).on('failed', (job) => record('failed', job.data.order));
}
if (order) await startShipping(order).then(() => process.exit());
