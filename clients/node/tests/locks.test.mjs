import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises';
import { inspect } from 'node:util';
import * as plumeria from 'plumeria';
import { CHECKOUT, Program, TIMEOUT, force, isFree, lockctl, never, test, until, waiters } from './support.mjs';

const { ClosedError, InvalidArgumentError, LockLostError, LockTimeoutError, PlumeriaError, connect } = plumeria;

test('import and require give the same functions and classes', async () => {
  const required = createRequire(import.meta.url)('plumeria');
  assert.equal(Object.keys(required).length, 12);
  for (const key in required) assert.equal(Reflect.get(plumeria, key), required[key], key);
});

test('a cached lock keeps its token until another client takes it', async ({ open, other, name }) => {
  const locks = await open({ cache: true });
  const first = await locks.acquire(name);
  assert(first.valid && Number.isInteger(first.validFor) && first.validFor > 0 && first.validFor <= 15_000);
  first[Symbol.dispose]();
  first.release();
  assert.deepEqual([first.valid, first.validFor, first.signal.aborted], [false, 0, false]);
  assert.throws(() => first.check(), /was released/);
  assert.equal(await locks.request(name, (lock) => lock.token), first.token);
  assert((await other.request(name, (lock) => lock.token)) > first.token);
});

test('a timeout names the holder of a lock or permit, but a try does not', async ({ locks, other, name }) => {
  await other.acquire(name);
  await other.semaphore(name, 1).acquire();
  const [{ client, host, pid }] = (await locks.inspect(name)).holders;
  /** @type {((timeout: number) => Promise<any>)[]} */
  const forms = [(timeout) => locks.acquire(name, { timeout }), (timeout) => locks.semaphore(name, 1).acquire({ timeout })];
  for (const acquire of forms) {
    /** @type {any} */
    let error;
    // On a busy host, the lookup can time out.
    await until(async () => (error = await acquire(200).catch((caught) => caught)).holder);
    assert(error instanceof LockTimeoutError && !error.unavailable);
    assert.deepEqual(error.holder, { client, host, pid });
    assert(error.message.endsWith(`; the holder is ${client} (host ${host}, pid ${pid})`));
    await assert.rejects(acquire(0), { holder: undefined });
  }
});

test('a semaphore lists its holders and waiters', async ({ locks, other, name }) => {
  const permit = await locks.semaphore(name, 3).acquire({ weight: 2 });
  const waiting = other.semaphore(name, 3).acquire({ weight: 3 });
  await until(async () => (await locks.inspectSemaphore(name)).waiters.length);
  const { holders: [holder], waiters: [waiter] } = await locks.inspectSemaphore(name);
  assert.deepEqual([holder.pid, holder.weight, holder.token, holder.slot], [process.pid, 2, permit.token, 0]);
  assert.deepEqual([waiter.weight, waiter.slot], [3, null]);
  permit.release();
  await waiting;
});

test('an unknown option does not suggest steal', async ({ locks, name }) => {
  // @ts-expect-error: The types refuse it, too.
  await assert.rejects(locks.acquire(name, { timeOut: 1 }), /the options are mode, ifAvailable, cache/);
});

test('a timeout names the lock and the cause, and leaves the queue', async ({ locks, other, name }) => {
  await other.acquire(name);
  for (const [timeout, cause] of Object.entries({ 0: 'in use', 200: 'within 200 ms: it is in use; retry later' })) {
    await assert.rejects(locks.request(name, { timeout: Number(timeout) }, never), (error) => {
      assert(error instanceof LockTimeoutError && error instanceof PlumeriaError);
      assert.equal(error.code, 'ERR_PLUMERIA_LOCK_TIMEOUT');
      assert.match(`${error.stack}`, new RegExp(`^LockTimeoutError: '${name}'.*${cause}[^]*locks.test.mjs`));
      return true;
    });
  }
  await waiters(other, name, 0);
});

test('two thousand requests of two clients lose no update', async ({ locks, other, name }) => {
  let counter = 0;
  const add = async () => {
    const seen = counter;
    await nextTurn();
    counter = seen + 1;
  };
  await Promise.all([...Array(2000).keys()].map((number) => (number % 2 ? locks : other).request(name, add)));
  assert.equal(counter, 2000);
});

test('a loop over a cached lock lets timers run', async ({ open, name }) => {
  const locks = await open({ cache: true });
  await locks.request(name, () => {});
  let hasFired = false;
  setTimeout(() => (hasFired = true), 1);
  for (let uses = 0; !hasFired; uses++) await locks.request(name, () => assert(uses < 100_000));
});

test('an abort after a grant that the blocked loop has not seen frees the lock', async ({ locks, other, name }) => {
  const held = await other.acquire(name);
  const controller = new AbortController();
  const request = locks.request(name, { signal: controller.signal }, never);
  await waiters(other, name, 1);
  held.release();
  while (lockctl('inspect', '--json', name).includes('"second"'));
  controller.abort();
  await assert.rejects(request, { name: 'AbortError' });
  await other.request(name, () => {});
});

test('a loss aborts the signal and rejects the request', async ({ locks, name }) => {
  /** @type {plumeria.Lock[]} */
  const seen = [];
  const request = locks.request(name, async (lock) => {
    seen.push(lock);
    const aborted = once(lock.signal, 'abort');
    force(lock);
    await aborted;
    return 'ignored';
  });
  await assert.rejects(request, (error) => error instanceof LockLostError && error === seen[0].signal.reason);
  await locks.request(name, (again) => assert(again.token > seen[0].token && !seen[0].valid));
});

test('a loss keeps the error of the callback as its cause', async ({ locks, name }) => {
  const cause = new Error('disk full');
  const request = locks.request(name, async (lock) => {
    force(lock);
    await lock.lost();
    assert(lock.signal.aborted);
    throw cause;
  });
  await assert.rejects(request, { name: 'LockLostError', cause });
});

test('calls of lost keep no memory', async ({ name }) => {
  const text = `
    const lock = await (await (await import('plumeria')).connect()).acquire('${name}');
    const heap = () => (gc(), process.memoryUsage().heapUsed);
    const before = heap();
    for (let call = 0; call < 10_000; call++) lock.lost();
    console.log((heap() - before) / 10_000);
    lock.release();
    await lock.lost();`;
  const [bytes] = await new Program(text, ['--expose-gc']).finish();
  assert(Number(bytes) < 100, `${bytes} bytes for each call`);
});

test('a signal that fails in the clean-up of a wait leaves the lock free', async ({ locks, other, name }) => {
  const held = await other.acquire(name);
  const { signal } = new AbortController();
  signal.removeEventListener = () => assert.fail('broken');
  const request = assert.rejects(locks.request(name, { signal }, never), /broken/);
  held.release();
  await request;
  await other.request(name, { timeout: TIMEOUT }, () => {});
});

test('a maximum hold frees the lock of a blocked event loop', async ({ open, name }) => {
  const locks = await open({ lease: 5000 });
  const started = performance.now();
  const request = locks.request(name, { maxHold: 300 }, (lock) => {
    assert(lock.validFor <= 300);
    lockctl('run', name, '--', 'true');
    assert(performance.now() - started >= 300 + 500);
    assert(!lock.valid && lock.signal.aborted);
  });
  await assert.rejects(request, (/** @type {Error} */ error) => /maximum hold/.test(error.message) && !error.cause);
});

test('a set is acquired completely or not at all', async ({ locks, other, name }) => {
  const [a, b, c] = [...'abc'].map((letter) => `${name}/${letter}`);
  await other.request(b, async () => {
    await assert.rejects(locks.requestAll([a, b], { timeout: 200 }, never), LockTimeoutError);
    assert(await isFree(other, a));
  });
  const modes = await locks.requestAll([b, a], { shared: [c, a] }, (set) => [...set].map(([key, lock]) => [key, lock.mode]));
  assert.deepEqual(modes, [[a, 'exclusive'], [b, 'exclusive'], [c, 'shared']]);
  const request = locks.requestAll([a, b], async (set) => {
    const [first] = set.values();
    force(first);
    await first.lost();
  });
  await assert.rejects(request, { name: 'LockLostError', message: new RegExp(a) });
  await other.request(b, () => {});
});

test('the hook succeeds before another client gets the lock', async ({ open, other, name }) => {
  /** @type {unknown[]} */
  const calls = [];
  const warned = once(process, 'warning');
  const locks = await open({
    async onRevoke(revocation) {
      await sleep(50);
      calls.push([revocation.name, revocation.token, revocation.mode, revocation.validFor > 0]);
      if (calls.length === 1) throw new Error('disk full');
    },
  });
  const token = await locks.request(name, (lock) => lock.token);
  assert.equal(calls.length, 0);
  await other.request(name, () => assert.deepEqual(calls, Array(2).fill([name, token, 'exclusive', true])));
  assert.match((await warned)[0].detail, /disk full/);
});

test('a close ends holders, waiters and later calls, and runs the hook', async ({ open, other, name }) => {
  /** @type {string[]} */
  const flushed = [];
  const locks = await open({ onRevoke: (revocation) => flushed.push(revocation.name) });
  const held = await locks.acquire(`${name}/held`);
  await other.acquire(name);
  const waiter = assert.rejects(locks.request(name, never), ClosedError);
  await waiters(other, name, 1);
  await locks[Symbol.asyncDispose]();
  assert.deepEqual([flushed, held.valid, await isFree(other, held.name)], [[held.name], false, true]);
  await waiter;
  await assert.rejects(locks.request(held.name, never), ClosedError);
  await assert.rejects(locks.inspect(name), ClosedError);
});

test('a wrong argument is named', async ({ locks }) => {
  /** @type {[Promise<unknown>, RegExp][]} */
  const cases = [
    [locks.request('', never), /empty/],
    [locks.request('x'.repeat(256), never), /255/],
    [locks.request('a\0', never), /control/],
    [locks.request('\ud800', never), /the name must be a string, not invalid Unicode/],
    // @ts-expect-error: The name is a number.
    [locks.request(42, never), /^the name must be a string, not 42$/],
    // @ts-expect-error: The callback is missing.
    [locks.request('a', {}), /the callback must be a function/],
    // @ts-expect-error: The option is misspelt.
    [locks.request('a', { timeOut: 5 }, never), /unknown option 'timeOut'; the options are .*timeout/],
    // @ts-expect-error: The mode does not exist.
    [locks.request('a', { mode: 'read' }, never), /mode must be 'exclusive' or 'shared'/],
    [locks.request('a', { timeout: -1 }, never), /timeout must be a non-negative number of milliseconds/],
    [locks.request('a', { maxHold: NaN }, never), /maxHold/],
    [locks.requestAll([], never), /not 0/],
    // @ts-expect-error: A string is no list of names.
    [locks.requestAll('abc', never), /array of strings/],
    [locks.watch('').next(), /empty/],
    [locks.watch('x'.repeat(256), { prefix: true }).next(), /^the prefix must be at most 255 bytes long, not 256$/],
    [connect({ name: 'x'.repeat(100_000) }), /^the client name must be at most 255 bytes long, not 100000$/],
    [connect({ endpoints: [] }), /empty/],
    [connect({ endpoints: 'localhost:x' }), /localhost:x/],
    [connect({ lease: 15 }), /lease must be between 500 ms and 1 h, not 15 ms/],
    // @ts-expect-error: A method is missing.
    [connect({ logger: { warn() {} } }), /logger must be an object with the methods info and warn/],
    [connect({ credentials: 'plc1_AABH' }), /is cut off/],
    [connect({ tls: { cert: 'me.crt' } }), /LOCK_TLS_KEY/],
  ];
  await Promise.all(cases.map(([call, message]) => assert.rejects(call, { name: InvalidArgumentError.name, message })));
});

test('an error repeats a mistyped path, but no secret', async () => {
  const table = readFileSync(`${CHECKOUT}/spec/secrets.txt`, 'utf8');
  const files = { cert: '/dev/null', key: '/dev/null', ca: '/dev/null' };
  /** @param {any} options */
  const printed = (options) => connect(options).then(never, (error) => inspect(error));
  for (const [, kind, line] of table.matchAll(/^(secret|plain) (.*)$/gm)) {
    const text = line.replaceAll('<LF>', '\n');
    if (kind === 'plain') {
      assert((await printed({ tls: { ...files, cert: text } })).includes(text));
      continue;
    }
    const inFiles = Object.keys(files).flatMap((key) => [text, Buffer.from(text), [text]].map((value) => ({ tls: { ...files, [key]: value } })));
    for (const options of [...inFiles, { tls: text }, { endpoints: text }, text]) {
      const error = await printed(options);
      assert.doesNotMatch(error, /<Buffer/);
      for (let at = 0; at + 10 <= text.length; at++) assert(!error.includes(text.slice(at, at + 10)), error);
    }
  }
});
