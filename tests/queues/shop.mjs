// Runs the guide's BullMQ sample like shop.py. Without arguments, it is the worker.

import { appendFileSync, existsSync } from 'node:fs';
import process from 'node:process';
import { connect } from 'plumeria';

class CarrierBusy extends Error {}

/** @type {(order: number, token: number | bigint) => void} */
const ship = (order, token) => {
  appendFileSync('claimed.events', `${order} ${token} 0\n`);
  if (existsSync('busy')) throw new CarrierBusy();
};

const [order, queueSeconds = '600'] = process.argv.slice(2);
const locks = await connect({ lease: 60_000 });
const connection = { path: process.env.BROKER_SOCKET };
Object.assign(globalThis, { CarrierBusy, ship, locks, connection, QUEUE_MS: Number(queueSeconds) * 1000, RETRY_MS: 100 });
const { queue, startShipping, startWorker } = await import('./guide.mjs');

const add = queue.add.bind(queue);
queue.add = (/** @type {unknown[]} */ ...job) => add(...job).then(() => add(...job));

if (order === undefined) startWorker();
else await startShipping(Number(order)).finally(() => Promise.all([queue.close(), locks.close()]));
