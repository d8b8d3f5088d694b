// Acquisitions with a grace period (C14), where the conformance suite cannot observe them. sqltest/checks.mjs covers
// the fence.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { InvalidArgumentError, LockLostError } from 'plumeria';
import { ONCE, TIMEOUT, cluster, never, test } from './support.mjs';

const GRACE = { outageGrace: 3_600_000 };

/**
 * Stops the cluster for the rest of the test, and waits until this client's guards are suspended.
 * @param {import('plumeria').Client} locks
 * @param {import('./support.mjs').Context} context
 */
async function outage(locks, { name, defer }) {
  const witness = await locks.acquire(`${name}/witness`);
  await cluster.stopMember(1);
  /** @type {Promise<void> | undefined} */
  let started;
  const end = () => (started ??= cluster.startMember(1));
  defer(end);
  await witness.lost();
  assert.throws(() => witness.release(), /set outageGrace /);
  return end;
}

test('an abort ends only the wait of confirm, and a failed callback does not wait', async (context) => {
  const { name, open } = context;
  const locks = await open({ lease: 2000 });
  const lock = await locks.acquire(name, GRACE);
  const steps = new EventTarget();
  const failing = locks.runOnce(`${name}/job`, { ...ONCE, ...GRACE }, async () => {
    steps.dispatchEvent(new Event('entered'));
    await once(steps, 'fail');
    throw new RangeError();
  });
  await once(steps, 'entered');
  const end = await outage(locks, context);

  steps.dispatchEvent(new Event('fail'));
  await assert.rejects(failing, (error) => error instanceof LockLostError && error.cause instanceof RangeError);
  assert.throws(() => lock.check(), /is suspended/);
  const controller = new AbortController();
  const aborted = lock.confirm({ signal: controller.signal });
  controller.abort();
  await assert.rejects(aborted, { name: 'AbortError' });
  await assert.rejects(lock.publish(''), /may be incomplete/);

  await Promise.all([lock.confirm(), end()]);
  assert(!lock.signal.aborted);
  await lock.publish('');
  lock.release();
  await assert.rejects(lock.confirm(), { reason: 'released' });
});

test('confirm and the end of a callback keep the process alive until the outage ends', async (context) => {
  const { name, locks, open, program } = context;
  const start = `const locks = await connect({ lease: 2000, lockDelay: 3_600_000, logger: { info() {}, warn() {} } });
    const suspension = async () => {
      const witness = await locks.acquire(NAME + '/shared', { mode: 'shared' });
      console.log('ready');
      await witness.lost();
      console.log('suspended');
    };`;
  const programs = [
    program(`${start} const lock = await locks.acquire(NAME + '/bare', { outageGrace: 3_600_000 });
      await suspension();
      await lock.confirm();
      lock.release();`),
    program(`${start} await locks.request(NAME, { outageGrace: 3_600_000 }, suspension); process.exit(0);`),
  ];
  for (const each of programs) assert.equal(await each.line(), 'ready');
  const end = await outage(await open({ lease: 2000 }), context);
  for (const each of programs) assert.equal(await each.line(), 'suspended');
  await end();
  for (const each of programs) await each.finish();
  await locks.request(name, { timeout: TIMEOUT }, () => {});
});

test('a grace period out of range is rejected', async ({ locks, name }) => {
  await assert.rejects(locks.request(name, { outageGrace: 300 }, never), InvalidArgumentError);
  await assert.rejects(locks.request(name, { outageGrace: -1 }, never), InvalidArgumentError);
  await assert.rejects(locks.request(name, { outageGrace: Infinity }, never), /outageGrace must be between 1 s and 1 day/);
});

test('a confirmation that is not awaited causes a warning', async ({ name, program }) => {
  const warning = program(`const locks = await connect();
    process.removeAllListeners('warning').on('warning', ({ message }) => console.log(message));
    await locks.request('${name}', { outageGrace: 3_600_000 }, async (lock) => {
      await lock.confirm();
      await new Promise((resolve) => setTimeout(resolve, 20));
      console.log('awaited');
      lock.confirm();
    });`);
  assert.equal(await warning.line(), 'awaited');
  assert.match(await warning.line(), /confirm\(\) was not awaited/);
  await warning.finish();
});
