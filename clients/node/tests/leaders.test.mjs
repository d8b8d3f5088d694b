// Values and watches.

import assert from 'node:assert/strict';
import { hostname } from 'node:os';
import { ClosedError, LockLostError } from 'plumeria';
import { test } from './support.mjs';

test('a watch follows the leaders of exactly one name', async ({ locks, other, name }) => {
  const watch = other.watch(name);
  const free = { name, value: null, holders: [], waiters: [] };
  assert.deepEqual((await watch.next()).value, { kind: 'state', lock: free, locks: new Map() });
  await locks.requestAll([`${name}-test`], () => {});
  await locks.request(name, async (lock) => {
    await lock.publish('10.0.0.7:8080');
    const leader = { client: 'first', host: hostname(), pid: process.pid, mode: 'exclusive', token: lock.token };
    assert.deepEqual((await other.inspect(name)).holders, [{ ...leader, value: '10.0.0.7:8080' }]);
  });
  const events = [];
  for await (const { kind, lock } of watch) if (events.push([kind, lock.value]) === 3) break;
  assert.deepEqual(events, [['granted', null], ['published', '10.0.0.7:8080'], ['released', null]]);
});

test('a change leaves the other waiters and earlier events as they are', async ({ locks, open, name }) => {
  const [held, watch] = [await locks.acquire(name, { cache: false }), locks.watch(name)];
  const next = async () => (await watch.next()).value?.lock ?? assert.fail('the watch has ended');
  await next();
  const states = [await locks.inspect(name)];
  const waits = [];
  for (const client of ['a', 'b', 'c']) {
    waits.push((await open({ name: client })).request(name, { cache: false }, () => {}));
    states.push(await next());
  }
  assert.deepEqual(states[3], await locks.inspect(name));
  assert.equal(states[3].waiters[0], states[1].waiters[0]);
  /** @type {unknown[]} */ (states[3].waiters).reverse();
  await held.release();
  await Promise.all(waits);
  while (states.length < 11) states.push(await next());
  const names = states.map(({ holders, waiters }) => [holders, waiters].map((it) => it.map((one) => one.client)).join('|'));
  assert.deepEqual(names, [
    'first|', 'first|a', 'first|a,b', 'first|c,b,a', '|a,b,c', 'a|b,c', '|b,c', 'b|c', '|c', 'c|', '|',
  ]);
});

test('a watch of a prefix keeps the state', async ({ locks, name }) => {
  const [a, b] = [`${name}/a`, `${name}/b`];
  const first = await locks.acquire(a, { cache: false });
  const watch = locks.watch(`${name}/`, { prefix: true });
  const next = async () => {
    const { value } = await watch.next();
    return value && [value.kind, value.lock?.name, [...value.locks.keys()]];
  };
  assert.deepEqual(await next(), ['state', undefined, [a]]);
  await locks.acquire(b);
  assert.deepEqual(await next(), ['granted', b, [a, b]]);
  first.release();
  assert.deepEqual(await next(), ['released', a, [b]]);
});

test('a value needs a valid lock and has a limit', async ({ locks, name }) => {
  const lock = await locks.acquire(name);
  await lock.publish('x'.repeat(1024));
  await assert.rejects(lock.publish('x'.repeat(1025)), { name: 'InvalidArgumentError', message: /1024/ });
  lock.release();
  await assert.rejects(lock.publish('late'), LockLostError);
});

test('a signal or a close ends a watch', async ({ locks, name }) => {
  const controller = new AbortController();
  const watches = [locks.watch(name, { signal: controller.signal }), locks.watch(name)];
  await Promise.all(watches.map((watch) => watch.next()));
  const [aborted, closed] = watches.map((watch) => watch.next());
  controller.abort();
  await assert.rejects(aborted, { name: 'AbortError' });
  await Promise.all([assert.rejects(closed, ClosedError), locks.close()]);
});
