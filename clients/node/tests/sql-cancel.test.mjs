// Cancelling the statement of a failed critical section, tested with mock drivers.

import assert from 'node:assert/strict';
import { EventEmitter } from 'node:events';
import { PassThrough } from 'node:stream';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { cancelOn } from '../lib/sql-cancel.js';
import { Gate } from '../lib/sql-gate.js';
import { postgresJs } from '../lib/sql-postgres-js.js';

test('only a TLS connection of pg is closed after a cancellation', async () => {
  for (const encrypted of [false, true]) {
    class Wire extends EventEmitter {
      stream = Object.assign(new PassThrough(), { encrypted }).on('error', () => {});
      connect = () => sleep(0).then(() => this.emit('connect'));
      cancel = () => (client.readyForQuery = this.emit('end'));
    }
    const client = { connection: new Wire(), processID: 1, readyForQuery: false, on() {} };
    await cancelOn(client);
    assert.equal(client.connection.stream.destroyed, encrypted);
  }
});

test('a block of postgres.js outlasts a slow cancellation', async () => {
  let hasArrived = false;
  const canceller = () => sleep(1200).then(() => (hasArrived = true));
  const query = Object.assign(new Promise(() => {}), { active: true, canceller, handler() {}, reject() {} });
  const db = { begin: (/** @type {string} */ _, /** @type {Function} */ work) => work({ unsafe: () => query }) };
  const gate = new Gate(db);
  const fail = async (/** @type {any} */ tx) => {
    tx.unsafe('').handler(query);
    await gate.runCallback(() => Promise.reject(new Error('thrown')));
  };
  await assert.rejects(async () => await postgresJs(db, gate).transaction(fail, {}), /thrown/);
  assert.ok(hasArrived);
});
