// The Web Locks API rules that the library follows.

import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { getEventListeners } from 'node:events';
import { mock } from 'node:test';
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises';
import { never, test, waiters } from './support.mjs';

test('a request resolves with the result of its callback, and is exclusive by default', async ({ locks, name }) => {
  assert.deepEqual(await locks.request(name, (lock) => [lock.name, lock.mode]), [name, 'exclusive']);
  assert.equal(await locks.request(name, { mode: 'shared' }, async (lock) => lock.mode), 'shared');
});

test('the callback never runs before the request has returned, even for a cached lock', async ({ open, name }) => {
  const locks = await open({ cache: true });
  for (let round = 0; round < 2; round++) {
    let hasReturned = false;
    const request = locks.request(name, () => hasReturned);
    hasReturned = true;
    assert(await request);
  }
});

test('the lock is held until the promise settles, and is free when the request settles', async ({ locks, name }) => {
  const isAvailable = () => locks.request(name, { ifAvailable: true }, (lock) => lock !== null);
  await locks.request(name, async () => {
    await sleep(20);
    assert(!(await isAvailable()));
  });
  assert(await isAvailable());
  const error = new Error('failed');
  const throwing = () => {
    throw error;
  };
  for (const callback of [throwing, () => Promise.reject(error)]) {
    await assert.rejects(locks.request(name, callback), (seen) => seen === error);
    assert(await isAvailable());
  }
});

test('requests of one client are granted in order, and different names do not wait', async ({ locks, name }) => {
  for (let round = 0; round < 2; round++) {
    /** @type {number[]} */
    const order = [];
    const numbers = [...Array(200).keys()];
    await Promise.all(numbers.map((number) => locks.request(name, () => order.push(number))));
    assert.deepEqual(order, numbers);
  }
  assert(await locks.request(name, () => locks.request(`${name}/other`, () => true)));
});

test('shared requests hold the lock together, but do not overtake an exclusive one', async ({ locks, name }) => {
  await locks.request(name, () => {});
  const readers = await Promise.all([1, 2].map(() => locks.acquire(name, { mode: 'shared' })));
  /** @type {string[]} */
  const order = [];
  const later = [
    locks.request(name, () => order.push('writer')),
    locks.request(name, { mode: 'shared' }, () => order.push('reader')),
  ];
  assert.equal(await locks.acquire(name, { mode: 'shared', ifAvailable: true }), null);
  for (const reader of readers) {
    await nextTurn();
    assert.equal(order.length, 0);
    reader.release();
  }
  await Promise.all(later);
  assert.deepEqual(order, ['writer', 'reader']);
});

test('ifAvailable calls the callback with null if the lock is in use', async ({ locks, other, name }) => {
  await locks.request(name, { mode: 'shared' }, async () => {
    assert.deepEqual(await other.request(name, { ifAvailable: true }, (lock) => [lock]), [null]);
    await waiters(locks, name, 0);
    assert(await other.request(name, { mode: 'shared', ifAvailable: true }, (lock) => lock?.valid));
  });
});

test('ifAvailable rejects a callback that cannot see whether it has the lock', async ({ locks, other, name }) => {
  const ifAvailable = true;
  const error = { name: 'InvalidArgumentError', message: /declare a parameter/ };
  let runs = 0;
  const callbacks = [() => runs++, async () => runs++, function work() { runs++; }, { async work() { runs++; } }.work];
  const guards = [await other.acquire(name), await other.semaphore(name, 1).acquire()];
  for (const callback of /** @type {(() => unknown)[]} */ (callbacks)) {
    await assert.rejects(locks.request(name, { ifAvailable }, callback), error);
    await assert.rejects(locks.requestAll([name], { ifAvailable }, callback), error);
    await assert.rejects(locks.semaphore(name, 1).request({ ifAvailable }, callback), error);
  }
  assert.equal(runs, 0);
  for (const guard of guards) guard.release();
});

test('ifAvailable accepts every callback that may see its argument, even if its length is 0', async ({ locks, other, name }) => {
  /** @param {unknown} lock */
  const work = (lock) => lock ?? 'in use';
  /** @param {unknown[]} all */
  const wrapper = (...all) => work(all[0]);
  /** @type {((lock: unknown) => unknown)[]} */
  const callbacks = [
    work,
    wrapper,
    wrapper.bind(null),
    (lock = null) => work(lock),
    function () { return work(arguments[0]); },
    mock.fn(wrapper),
    AsyncLocalStorage.bind(wrapper),
  ];
  assert.equal(await locks.request(name, { ifAvailable: false }, () => 'mine'), 'mine');
  await other.request(name, async () => {
    for (const callback of callbacks) assert.equal(await locks.request(name, { ifAvailable: true }, callback), 'in use');
  });
});

test('a request with ifAvailable keeps its place before later requests', async ({ locks, name }) => {
  /** @type {string[]} */
  const order = [];
  await Promise.all([
    locks.request(name, { ifAvailable: true }, (lock) => order.push(lock ? 'try' : 'failed')),
    locks.request(name, () => order.push('second')),
    locks.request(name, () => order.push('third')),
  ]);
  assert.deepEqual(order, ['try', 'second', 'third']);
});

test('an aborted signal rejects with its reason, even for a cached lock', async ({ open, name }) => {
  const locks = await open({ cache: true });
  await locks.request(name, () => {});
  await assert.rejects(locks.request(name, { signal: AbortSignal.abort() }, never), { name: 'AbortError' });
  await assert.rejects(locks.request(name, { signal: AbortSignal.abort(7) }, never), (reason) => reason === 7);
});

test('an abort removes a request from the queue, and the next one is granted', async ({ locks, other, name }) => {
  const reader = await other.acquire(name, { mode: 'shared' });
  const controller = new AbortController();
  const writer = locks.request(name, { signal: controller.signal }, never);
  await waiters(other, name, 1);
  const next = locks.request(name, { mode: 'shared' }, () => reader.valid);
  controller.abort();
  await assert.rejects(writer, { name: 'AbortError' });
  assert(await next);
});

test('an abort just before the callback frees the lock, and a later one has no effect', async ({ locks, name }) => {
  await locks.request(name, () => {});
  const [early, late] = [new AbortController(), new AbortController()];
  const request = locks.request(name, { signal: early.signal }, never);
  early.abort();
  await assert.rejects(request, { name: 'AbortError' });
  const isValid = await locks.request(name, { signal: late.signal }, async (lock) => {
    late.abort();
    await nextTurn();
    return lock.valid && !lock.signal.aborted;
  });
  assert(isValid);
});

test('requests that share a signal add one listener to it, and remove it', async ({ locks, name }) => {
  const { signal } = new AbortController();
  const requests = [...Array(50)].map(() => locks.request(name, { signal }, () => {}));
  assert.equal(getEventListeners(signal, 'abort').length, 1);
  await Promise.all(requests);
  assert.equal(getEventListeners(signal, 'abort').length, 0);
});

test('steal, and ifAvailable with a signal, are not supported', async ({ locks, name }) => {
  const { signal } = new AbortController();
  await assert.rejects(locks.request(name, { ifAvailable: true, signal }, (lock) => lock), { name: 'NotSupportedError' });
  // @ts-expect-error: The types refuse it, too.
  await assert.rejects(locks.request(name, { steal: true }, never), { name: 'NotSupportedError' });
  assert(await locks.request(name, { steal: false }, () => true));
});
