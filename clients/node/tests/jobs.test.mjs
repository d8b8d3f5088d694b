// Semaphores, and jobs that run once per period.

import assert from 'node:assert/strict';
import { hostname } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { LockLostError } from 'plumeria';
import { ONCE, YEAR, force, lockctl, never, test, until } from './support.mjs';

test('a semaphore admits its limit, each permit with a slot of its own', async ({ locks, other, name }) => {
  const slots = new Set();
  let most = 0;
  /** @param {import('plumeria').Permit} permit */
  const work = async ({ slot }) => {
    assert(slot < 3 && !slots.has(slot));
    most = Math.max(most, slots.add(slot).size);
    await until(() => most === 3);
    await sleep(2);
    slots.delete(slot);
  };
  await locks.acquire(name);
  await Promise.all([...Array(30).keys()].map((number) => (number % 2 ? locks : other).semaphore(name, 3).request(work)));
  assert.equal(most, 3);
});

test('a permit that does not fit fails a try and a timeout, and an abort leaves the queue', async ({ locks, name }) => {
  const semaphore = locks.semaphore(name, 3);
  const fits = () => semaphore.request({ ifAvailable: true }, (permit) => permit !== null);
  await semaphore.acquire({ weight: 2 });
  assert.equal(await semaphore.acquire({ weight: 2, ifAvailable: true }), null);
  await assert.rejects(semaphore.request({ weight: 2, timeout: 2000 }, never), /no permit was acquired within 2 s/);
  await until(fits);
  const controller = new AbortController();
  const large = semaphore.request({ weight: 3, signal: controller.signal }, never);
  await until(async () => !(await fits()));
  controller.abort();
  await assert.rejects(large, { name: 'AbortError' });
  await until(fits);
});

test('a maximum hold ends a permit, and the next holder of its slot has a greater token', async ({ open, name }) => {
  const semaphore = (await open({ lease: 5000 })).semaphore(name, 1);
  const request = semaphore.request({ maxHold: 300 }, async (first) => {
    const second = await semaphore.acquire();
    assert(first.signal.aborted && second.slot === first.slot && second.token > first.token);
  });
  await assert.rejects(request, (/** @type {Error} */ error) => /permit.*maximum hold/.test(error.message) && !error.cause);
});

test('a program that exits gives its permit back', async ({ program, locks, name }) => {
  await program('(await (await connect({ lease: 3_600_000 })).semaphore(NAME, 1).acquire()).validFor').finish();
  assert(await locks.semaphore(name, 1).acquire({ ifAvailable: true }));
});

test('a job runs once, and other callers learn where', async ({ locks, other, name }) => {
  const by = { client: 'first', host: hostname(), pid: process.pid };
  const result = await locks.runOnce(name, ONCE, async (run) => {
    assert.deepEqual(await other.runOnce(name, ONCE, never), { status: 'active', by });
    return run.periodStart.getTime() % YEAR;
  });
  assert.deepEqual(result, { status: 'ran', value: ONCE.offset });
  for (const client of [locks, other]) assert.deepEqual(await client.runOnce(name, ONCE, never), { status: 'done', by });
});

test('an offset that is inexact in seconds keeps its last ms', async ({ locks, name }) => {
  const offset = 16_485_531_768;
  await locks.runOnce(name, { period: YEAR, offset }, (run) => assert.equal(+run.periodStart % YEAR, offset));
});

test('a job runs again in the next period', async ({ locks, name }) => {
  /** @type {number[]} */
  const starts = [];
  await until(() => locks.runOnce(name, { period: 100 }, (run) => starts.push(+run.periodStart)).then(() => starts[1]));
  assert(starts[1] > starts[0] && starts.every((start) => start % 100 === 0));
});

test('a failed or lost job runs again only with retry', async ({ locks, name }) => {
  const fail = () => Promise.reject(new RangeError());
  await assert.rejects(locks.runOnce(`${name}/plain`, ONCE, fail), RangeError);
  assert.equal((await locks.runOnce(`${name}/plain`, ONCE, never)).status, 'done');

  const options = { ...ONCE, retry: true };
  await assert.rejects(locks.runOnce(name, options, fail), RangeError);
  const lost = locks.runOnce(name, options, (run) => {
    force(run);
    return run.lost();
  });
  await assert.rejects(lost, LockLostError);
  assert.equal((await locks.runOnce(name, options, () => {})).status, 'ran');
  assert.equal((await locks.runOnce(name, options, never)).status, 'done');
});

test('the cluster records the outcome of each run', async ({ locks, name }) => {
  const fail = () => Promise.reject(new RangeError());
  await assert.rejects(locks.runOnce(`${name}/1`, ONCE, fail), RangeError);
  await locks.runOnce(`${name}/2`, ONCE, () => {});
  const [first, second] = JSON.parse(lockctl('marks', '--jobs', '--json', name));
  assert.deepEqual([first.outcome, second.outcome], ['failed', 'succeeded']);
});

test('a wrong limit, weight or period is named', async ({ locks, name }) => {
  for (const limit of [0, 1.5, -1, 2 ** 32]) assert.throws(() => locks.semaphore(name, limit), /the limit must be/);
  await assert.rejects(locks.semaphore(name, 2).acquire({ weight: 3 }), { name: 'InvalidArgumentError', message: /weight/ });
  // @ts-expect-error: The period is missing.
  await assert.rejects(locks.runOnce(name, {}, never), /period must be/);
  await assert.rejects(locks.runOnce(name, { period: 2 * YEAR }, never), /366 days/);
  await assert.rejects(locks.runOnce(name, { period: 1000, offset: 1000 }, never), /offset/);
});
