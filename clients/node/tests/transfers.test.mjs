// Passing a lock to another client.

import assert from 'node:assert/strict';
import { InvalidArgumentError, LockLostError, TicketSpentError } from 'plumeria';
import { ONCE, never, test } from './support.mjs';

const HOUR = { within: 3_600_000 };

test('a lock passes through two claims with growing tokens', async ({ locks, other, name }) => {
  const sent = await locks.acquire(name, { cache: true });
  const { signal } = sent;
  const transfer = sent.transfer(HOUR);
  assert(!sent.valid);
  sent.release();
  const [first] = await Promise.all([transfer, sent.lost()]);
  assert(!signal.aborted);
  await assert.rejects(sent.transfer(HOUR), LockLostError);
  assert.equal(await locks.acquire(name, { ifAvailable: true }), null);

  const { token, second } = await other.claim(first, async (lock) => {
    await assert.rejects(other.claim(first, never), TicketSpentError);
    return { token: lock.token, second: await lock.transfer(HOUR) };
  });
  const last = await locks.claim(second, { timeout: 0 });
  assert(sent.token < token && token < last.token);
  last.release();
});

test('a refused transfer keeps the lock', async ({ locks, name }) => {
  /** @type {(lock: import('plumeria').Lock, message: RegExp, options?: typeof HOUR) => Promise<void>} */
  const expectRejection = async (lock, message, options = HOUR) => {
    await assert.rejects(lock.transfer(options), { name: 'InvalidArgumentError', message });
    assert(lock.valid);
  };
  for (const within of [0, -1, NaN, Infinity]) {
    await locks.request(name, (lock) => expectRejection(lock, /within/, { within }));
  }
  await locks.request(name, { mode: 'shared' }, (lock) => expectRejection(lock, /shared/));
  await locks.requestAll([name, `${name}/2`], (set) => expectRejection([...set.values()][0], /set/));
  assert.equal((await locks.runOnce(`${name}/job`, ONCE, (run) => expectRejection(run, /run-once job/))).status, 'ran');
});

test('a wrong call of claim neither spends nor shows the ticket', async ({ locks, name }) => {
  const ticket = await locks.request(name, (lock) => lock.transfer(HOUR));
  await assert.rejects(locks.claim(ticket.slice(0, -1), never), /damaged/);
  // @ts-expect-error The data of a job is no ticket.
  await assert.rejects(locks.claim({ ticket }), { message: 'the ticket must be a string, not object' });
  // @ts-expect-error The options come before the callback.
  await assert.rejects(locks.claim(ticket, never, {}), InvalidArgumentError);
  await assert.rejects(locks.claim(ticket, { signal: AbortSignal.abort() }, never), { name: 'AbortError' });
  assert(await locks.claim(ticket, (lock) => lock.valid));
});
