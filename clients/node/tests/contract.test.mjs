// The Node-specific parts of docs/clients/contract.md. tests/conformance checks the rest.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises';
import { inspect } from 'node:util';
import { InvalidArgumentError, LockLostError, LockTimeoutError, UnavailableError } from 'plumeria';
import { startCluster } from 'plumeria/testing';
import { ONCE, TIMEOUT, cluster, force, isFree, never, test, until } from './support.mjs';

/** @import { Client, Lock } from 'plumeria' */

test('the option cache of a request replaces that of the client', async ({ open, name }) => {
  for (const [ofClient, cache] of [[false, true], [true, false], [undefined, true], [true, undefined]]) {
    const locks = await open({ cache: ofClient });
    const one = () => locks.request(name, { cache }, (lock) => lock.token);
    const set = () => locks.requestAll([`${name}/a`, `${name}/b`], { cache }, (set) => [...set.values()][0].token);
    for (const use of [one, set]) assert.equal((await use()) === (await use()), cache ?? ofClient, `${ofClient} ${cache}`);
  }
});

test('token is an enumerable own property, and each way to read it gives the next use a new one', async ({ locks, name }) => {
  /** @type {((lock: Lock) => number)[]} */
  const reads = [
    (lock) => lock.token,
    (lock) => ({ ...lock }).token,
    (lock) => JSON.parse(JSON.stringify(lock)).token,
    (lock) => structuredClone(lock).token,
    (lock) => Number(/token: (\d+)/.exec(inspect(lock))?.[1]),
  ];
  // A released lock's token identifies its grant, and reading it has no side effects.
  const grant = async (/** @type {boolean | undefined} */ cache) => (await locks.request(name, { cache }, (lock) => lock)).token;
  assert.equal(await grant(true), await grant(undefined));
  for (const read of reads) {
    const token = await locks.request(name, { cache: true }, read);
    assert((await grant(undefined)) > token, `${read}`);
  }
  assert.deepEqual(await locks.request(name, Object.keys), ['name', 'token', 'mode']);
});

test('a close waits for the callbacks of locks, sets, permits and jobs, and only then runs the hook', async ({ open, name }) => {
  /** @type {((locks: Client, name: string, work: (held: import('plumeria').Held) => Promise<void>) => Promise<unknown>)[]} */
  const forms = [
    (locks, name, work) => locks.request(name, work),
    (locks, name, work) => locks.requestAll([name, `${name}/b`], (set) => work([...set.values()][0])),
    (locks, name, work) => locks.semaphore(name, 1).request(work),
    (locks, name, work) => locks.runOnce(name, ONCE, work),
  ];
  for (const [number, form] of forms.entries()) {
    /** @type {string[]} */
    const steps = [];
    const locks = await open({ onRevoke: () => steps.push('hook') });
    await locks.request(`${name}/cached`, () => {});
    const request = form(locks, `${name}/${number}`, async (held) => {
      steps.push('entered');
      await once(held.signal, 'abort');
      await sleep(100);
      steps.push('left');
    });
    const rejected = assert.rejects(request, { name: 'LockLostError', reason: 'closed' });
    await until(() => steps.length);
    await locks.close();
    assert.deepEqual(steps.slice(0, 3), ['entered', 'left', 'hook']);
    await rejected;
  }
});

test('a callback that has released its lock can close the client at once', async ({ open, other, name }) => {
  const locks = await open({ lease: 3_600_000, lockDelay: 3_600_000 });
  await locks.request(name, async (lock) => {
    lock.release();
    await locks.close();
  });
  await other.request(name, () => {});
});

test('a close waits for all callbacks but those that await it', async ({ open, other, name }) => {
  /** @type {((locks: Client) => Promise<unknown>)[]} */
  const closes = [
    (locks) => locks.close(),
    async (locks) => sleep(1).then(() => locks.close()),
    (locks) => Promise.all([sleep(1), locks.close()]),
    (locks) => locks.semaphore(name, 1).request(async () => void (await locks.close())),
  ];
  for (const close of closes) {
    /** @type {string[]} */
    const steps = [];
    // If the close timed out, the lock would stay held for an hour.
    const locks = await open({ lease: 3_600_000, onRevoke: () => steps.push('hook') });
    const working = locks.request(`${name}/working`, async (lock) => {
      steps.push('entered');
      await once(lock.signal, 'abort');
      await sleep(100);
      steps.push('left');
    });
    await until(() => steps.length);
    const requests = [working, locks.request(name, () => close(locks))];
    await Promise.all(requests.map((request) => assert.rejects(request, { name: 'LockLostError', reason: 'closed' })));
    assert.deepEqual(steps, ['entered', 'left', 'hook', 'hook'], `${close}`);
    assert(await isFree(other, name));
  }
});

test('a close waits for a callback that has started it and works on', async ({ open, name }) => {
  /** @type {string[]} */
  const steps = [];
  const locks = await open({ onRevoke: () => steps.push('hook') });
  const request = locks.request(name, async () => {
    void locks.close().then(() => steps.push('closed'));
    await sleep(200);
    steps.push('left');
  });
  await assert.rejects(request, LockLostError);
  await until(() => steps.includes('closed'));
  assert.deepEqual(steps, ['left', 'hook', 'closed']);
});

test('an outage gives an error of both classes, a warning and the state disconnected', async ({ open, defer, name }) => {
  const { endpoints, stop, stopMember, startMember } = await startCluster();
  defer(stop);
  const locks = await open({ endpoints, lease: 600_000 });
  assert.equal(locks.state, 'connected');
  const warned = once(process, 'warning');
  await stopMember(1);
  defer(() => startMember(1));
  const [error] = await Promise.all([
    locks.acquire(name, { timeout: 300 }).catch((error) => error),
    assert.rejects(locks.requestAll([`${name}/a`, `${name}/b`], { timeout: 300 }, never), UnavailableError),
    assert.rejects(locks.semaphore(name, 1).acquire({ timeout: 300 }), UnavailableError),
  ]);
  assert.deepEqual([error instanceof LockTimeoutError, error instanceof UnavailableError], [true, true]);
  assert.deepEqual([error.name, error.code, error.unavailable], ['LockTimeoutError', 'ERR_PLUMERIA_LOCK_TIMEOUT', true]);
  assert(!(error instanceof class extends UnavailableError {}));
  assert.deepEqual([locks.state, (await warned)[0].name], ['disconnected', 'PlumeriaWarning']);
  await startMember(1);
  await until(() => locks.state === 'connected');
});

test('a lost session is logged and noticed once, even if the logger fails', async ({ open, name }) => {
  /** @type {string[]} */
  const steps = [];
  const logger = { info: () => steps.push('info'), warn: () => assert.fail(String(steps.push('warn'))) };
  const locks = await open({ logger, onSessionLost: (error) => steps.push(`${error.name} ${error.reason}`) });
  const lock = await locks.acquire(name);
  const { signal } = lock;
  await cluster.loseLocks(locks);
  assert.deepEqual(steps, ['info', 'warn', 'LockLostError session_lost']);
  assert.deepEqual([signal.aborted, lock.valid], [true, false]);
  assert.throws(() => lock.release(), { reason: 'session_lost' });
  await locks.request(name, () => {});
  await locks.close();
  assert.deepEqual([steps.slice(3), locks.state], [['info', 'info'], 'closed']);
  // @ts-expect-error: It is no client.
  await assert.rejects(cluster.loseLocks(lock), InvalidArgumentError);
});

test('a request that a lost callback awaits out of sight fails instead of hanging', async ({ open, name }) => {
  const locks = await open({ lease: 2000, logger: { info() {}, warn() {} } });
  /** @type {unknown} */
  let failure;
  const outer = locks.request(name, async () => {
    await cluster.loseLocks(locks);
    // No stack trace leads through this closure.
    failure = await new Promise((resolve) => void locks.request(name, { mode: 'shared' }, never).catch((error) => resolve(error)));
  });
  await assert.rejects(outer, LockLostError);
  assert.ok(failure instanceof LockTimeoutError && !failure.unavailable, String(failure));
  assert.match(failure.message, /lost the lock but is still running/);
});

test('an unrelated request never runs beside a lost callback', async ({ open, name }) => {
  const locks = await open({ lease: 2000, logger: { info() {}, warn() {} } });
  let isRunning = false;
  const { promise: finished, resolve: finish } = Promise.withResolvers();
  const stale = locks.request(name, async () => {
    isRunning = true;
    await finished;
    isRunning = false;
  });
  await until(() => isRunning);
  await cluster.loseLocks(locks);
  const patient = locks.request(name, { timeout: TIMEOUT }, () => isRunning);
  try {
    await assert.rejects(locks.request(name, () => {}), LockTimeoutError);
  } finally {
    finish(undefined);
    await assert.rejects(stale, LockLostError);
  }
  assert.equal(await patient, false);
});

test('a loss names its cause', async ({ locks, name }) => {
  const [forced, overdue] = [await locks.acquire(name), await locks.acquire(`${name}/overdue`, { maxHold: 10 })];
  const [released, closed] = [await locks.acquire(`${name}/released`), await locks.acquire(`${name}/closed`)];
  force(forced);
  released.release();
  await Promise.all([forced.lost(), overdue.lost()]);
  await locks.close();
  for (const [reason, lock] of Object.entries({ forced, max_hold: overdue, released, closed })) {
    assert.throws(() => lock.check(), { name: LockLostError.name, reason });
  }
  assert.match(forced.signal.reason.message, /operator/);
  assert.doesNotMatch(forced.signal.reason.message, /\blease|session/);
});

test('return ends a watch that waits for an event', async ({ locks, name }) => {
  const watch = locks.watch(name);
  await watch.next();
  const next = watch.next();
  await nextTurn();
  const ended = { done: true, value: undefined };
  assert.deepEqual(await Promise.all([watch.return(), next]), [ended, ended]);
});

test('a watch that is aborted between two events fails at the next one', async ({ locks, name }) => {
  const controller = new AbortController();
  const watch = locks.watch(name, { signal: controller.signal });
  await watch.next();
  controller.abort(7);
  await assert.rejects(watch.next(), (reason) => reason === 7);
});

test('a hook cannot take locks of its client, but other code can while the hook runs', async ({ open, other, name }) => {
  const gate = new EventTarget();
  /** @type {PromiseSettledResult<unknown>[]} */
  let results = [];
  const locks = await open({
    async onRevoke(revocation) {
      if (revocation.name !== name) return;
      await sleep(1);
      results = await Promise.allSettled([
        locks.request(name, never),
        locks.requestAll([name], never),
        locks.runOnce(name, ONCE, never),
        locks.close(),
        locks.semaphore(name, 1).request(() => {}),
        locks.inspect(name),
        other.request(`${name}/of the other client`, () => {}),
      ]);
      await once(gate, 'open');
    },
  });
  await locks.request(name, () => {});
  const request = other.request(name, () => {});
  await until(() => results.length);
  await locks.request(`${name}/outside`, () => gate.dispatchEvent(new Event('open')));
  await request;
  const names = results.map((result) => (result.status === 'rejected' ? result.reason.name : 'ok'));
  assert.deepEqual(names, [...Array(4).fill('InvalidArgumentError'), 'ok', 'ok', 'ok']);
});

test('a try of a set gives null or all locks', async ({ locks, other, name }) => {
  const [a, b] = [`${name}/a`, `${name}/b`];
  await other.request(b, async () => {
    assert.equal(await locks.requestAll([a, b], { ifAvailable: true }, (set) => set), null);
    await assert.rejects(locks.requestAll([a, b], { timeout: 0 }, never), { name: 'LockTimeoutError', unavailable: false });
    assert(await isFree(other, a));
  });
  await until(() => isFree(other, b));
  assert.equal(await locks.requestAll([a, b], { ifAvailable: true }, (set) => set?.size), 2);
});

test('a job runs once between any start and end', async ({ locks, other, name }) => {
  const [start, end] = [new Date(Date.now() - 1_000_001), new Date(Date.now() + 3_600_003)];
  const result = await locks.runOnce(name, { start, end }, (run) => [run.periodStart, run.periodEnd]);
  assert.deepEqual(result, { status: 'ran', value: [start, end] });
  assert.equal((await other.runOnce(name, { start: +start, end: +end }, never)).status, 'done');
  /** @type {[object, RegExp][]} */
  const cases = [
    [{ start }, /end must be a Date/],
    [{ start: new Date(NaN), end }, /start must be a Date/],
    [{ start, end, period: 1000 }, /cannot be combined/],
    [{ start: end, end: start }, /period/],
  ];
  for (const [options, message] of cases) {
    // @ts-expect-error: The options are wrong.
    await assert.rejects(locks.runOnce(name, options, never), { name: 'InvalidArgumentError', message });
  }
});
