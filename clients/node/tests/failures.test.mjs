// After an application error, the caller either holds its lock or holds nothing.

import assert from 'node:assert/strict';
import { createReadStream } from 'node:fs';
import { createServer as createHttpServer, get } from 'node:http';
import { Readable } from 'node:stream';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { LockLostError, connect } from 'plumeria';
import { ONCE, Program, TIMEOUT, cluster, isFree, never, test } from './support.mjs';

/** @import { Client, Held } from 'plumeria' */

/**
 * @param {Client} client
 * @param {string} name
 */
async function checkNothingIsLeft(client, name) {
  await client.requestAll([name, `${name}/2`], { timeout: TIMEOUT }, () => {});
  await client.semaphore(name, 1).request({ timeout: TIMEOUT }, () => {});
}

/**
 * Throws 5,000 errors into waits and callbacks.
 * @param {import('./support.mjs').Context} context
 * @param {boolean} hasHook
 */
async function checkErrors({ open, other, name }, hasHook) {
  let [state, thrown, hooks] = [1, 0, 0];
  const below = (/** @type {number} */ limit) => (state = (state * 48_271) % 2_147_483_647) % limit;
  // The client pauses after a failed hook, so only some calls fail.
  const onRevoke = () => hooks++ % 50 === 0 && new ArrayBuffer(2 ** 52);
  const locks = await open(hasHook ? { onRevoke } : {});
  const witness = await locks.acquire(`${name}/witness`);
  const fault = new RangeError('thrown');
  const fail = () => {
    throw fault;
  };
  /** @type {Held[]} */
  const seen = [];
  /** @type {(() => unknown)[]} */
  const failures = [fail, () => nextTurn().then(fail), () => ({ then: fail }), () => 'x'.repeat(2 ** 40)];
  const work = (/** @type {Held} */ held) => (seen.push(held), failures[below(failures.length)]());
  /** @type {((signal: AbortSignal) => Promise<unknown>)[]} */
  const rare = [
    (signal) => locks.request(name, { signal, cache: false }, work),
    (signal) => locks.requestAll([name, `${name}/2`], { signal }, (set) => work([...set.values()][0])),
    (signal) => locks.semaphore(name, 1).request({ signal }, work),
    () => locks.runOnce(name, { ...ONCE, retry: true }, work),
  ];
  const task = async () => {
    while (thrown < 5000) {
      const controller = new AbortController();
      const { signal } = controller;
      const use = rare[below(300)]?.(signal) ?? locks.request(name, { signal }, work);
      [queueMicrotask, setImmediate][below(5)]?.(() => controller.abort(fault));
      await use.catch((error) => (error instanceof RangeError ? thrown++ : assert.fail(error)));
    }
  };
  await Promise.all([task(), task(), task(), task()]);
  assert(witness.valid && !seen.some((held) => held.valid));
  await checkNothingIsLeft(other, name);
  await checkNothingIsLeft(locks, name);
}

test('errors leave no lock and a working client', (context) => checkErrors(context, false));
test('errors leave no lock and a working client with a hook', (context) => checkErrors(context, true));

test('a stack overflow at any depth leaves no lock, and lets the process end', async ({ program }) => {
  const lines = await program(`
    const locks = await connect({ cache: true });
    // Node itself reports some overflows from its rejection handler.
    process.on('unhandledRejection', () => {});
    // Calls the function at every stack depth, starting at the limit and working back.
    async function nearTheEnd(call) {
      const results = [];
      const descend = () => {
        try { descend(); } catch {}
        if (results.length < 200) results[results.length] = call();
      };
      descend();
      return await Promise.allSettled(results);
    }
    const options = { timeout: ${TIMEOUT} };
    for (let round = 0; round < 3; round++) {
      await locks.request(NAME, options, () => {});
      await nearTheEnd(() => locks.request(NAME, options, () => {}));
      await nearTheEnd(() => locks.requestAll([NAME], options, () => {}));
      const lock = await locks.acquire(NAME, options);
      await nearTheEnd(() => lock.check());
      await nearTheEnd(() => lock.release());
    }
    await (await connect()).request(NAME, options, () => console.log('free'));
    process.exitCode = 3;`).finish(3);
  assert.deepEqual(lines, ['free']);
});

test('only a request that a lost callback awaits passes it', async ({ open, name }) => {
  const locks = await open({ cache: true, logger: { info() {}, warn() {} } });
  /** @type {unknown[]} */
  const results = [];
  const request = locks.request(name, async ({ token }) => {
    await cluster.loseLocks(locks);
    results.push((await locks.runOnce(name, ONCE, () => {})).status);
    results.push(await locks.requestAll([name], (set) => set.size));
    results.push(await locks.request(name, (inner) => inner.token > token));
    await new Promise((resume) => {
      setImmediate(async () => resume(results.push(await locks.request(name, { ifAvailable: true }, (lock) => lock))));
    });
  });
  await assert.rejects(request, LockLostError);
  assert.deepEqual(results, ['ran', 1, true, null]);
});

test('a late read of a token that a waiter has got gives 0', async ({ open, name }) => {
  /** @type {string[]} */
  const warnings = [];
  const locks = await open({ logger: { info() {}, warn: (message) => warnings.push(message) } });
  const first = await locks.acquire(name);
  const second = locks.acquire(name);
  first.release();
  assert.deepEqual([first.token, first.token, (await second).token > 0], [0, 0, true]);
  assert.equal(warnings.filter((message) => message.includes('token 0')).length, 1);
});

test('a dropped lock causes a warning, and a released one does not', async ({ name, defer }) => {
  const text = `import { connect } from 'plumeria';
    const warn = (message) => message.includes('garbage-collected') && (console.log(message), clearInterval(timer));
    const locks = await connect({ logger: { info() {}, warn } });
    const timer = setInterval(gc, 100);
    await locks.acquire('${name}/released').then((lock) => lock.release());
    await locks.acquire('${name}/kept').then(() => {});`;
  const program = new Program(text, ['--expose-gc']);
  defer(() => program.process.kill('SIGKILL'));
  assert.match((await program.finish()).join('\n'), /^.*kept' was garbage-collected.*$/);
});

test('a callback for acquire is rejected, and takes no lock', async ({ locks, name }) => {
  const [client, semaphore] = /** @type {any[]} */ ([locks, locks.semaphore(name, 1)]);
  const calls = [() => client.acquire(name, never), () => client.acquire(name, {}, never), () => semaphore.acquire(never), () => semaphore.acquire({}, never)];
  for (const call of calls) await assert.rejects(call, { name: 'InvalidArgumentError', message: /use request/ });
  assert.ok(await isFree(locks, name));
});

const UNFINISHED = { name: 'InvalidArgumentError', message: /request the lock inside it.*allow: \['unfinished-work'\]/ };

test('a generator function is rejected before it takes a lock, a ticket or a period', async ({ locks, other, name }) => {
  const ticket = await other.request(name, (lock) => lock.transfer({ within: 600_000 }));
  /** @type {(() => unknown)[]} */
  const generators = [function* () {}, async function* () {}];
  for (const work of generators) {
    await assert.rejects(locks.request(name, { timeout: 0 }, work), UNFINISHED);
    await assert.rejects(locks.requestAll([name], { timeout: 0 }, work), UNFINISHED);
    await assert.rejects(locks.semaphore(name, 1).request(work), UNFINISHED);
    await assert.rejects(locks.claim(ticket, work), UNFINISHED);
    await assert.rejects(locks.runOnce(`${name}/job`, ONCE, work), UNFINISHED);
    await assert.rejects(connect({ onRevoke: work }), /onRevoke must be a function that is not a generator/);
  }
  await locks.claim(ticket, () => {});
  assert.equal((await locks.runOnce(`${name}/job`, ONCE, () => {})).status, 'ran');
});

test('a returned generator fails the call unless it is allowed', async ({ locks, name }) => {
  async function* parts() {
    yield 1;
  }
  await assert.rejects(locks.request(name, () => parts()), UNFINISHED);
  await assert.rejects(locks.runOnce(name, { ...ONCE, retry: true }, async () => parts()), UNFINISHED);
  const allow = /** @type {const} */ (['unfinished-work']);
  assert.equal((await locks.runOnce(name, { ...ONCE, retry: true, allow }, () => parts())).status, 'ran');
  assert.equal((await (await locks.request(name, { allow }, parts)).next()).value, 1);
  // Other iterators are usually views of finished work.
  assert.deepEqual([...(await locks.request(name, () => [1].values()))], [1]);
});

test('a returned stream fails the call unless it has ended or is allowed', async ({ locks, name }) => {
  async function* parts() {
    yield 1;
  }
  /** @type {(() => AsyncIterable<unknown>)[]} */
  const streams = [() => Readable.from(parts()), () => ReadableStream.from(parts()), () => createReadStream(new URL(import.meta.url))];
  for (const open of streams) {
    await assert.rejects(locks.request(name, open), UNFINISHED);
    await assert.rejects(locks.runOnce(name, { ...ONCE, retry: true }, open), UNFINISHED);
    assert.equal((await Array.fromAsync(await locks.request(name, { allow: ['unfinished-work'] }, open))).length, 1);
    await locks.request(name, async () => {
      const stream = open();
      await Array.fromAsync(stream);
      return stream;
    });
  }
});

test('a callback can return a socket, or an HTTP request or response', async ({ locks, name, defer }) => {
  const server = createHttpServer(async (request, response) => {
    for (const value of [request, request.socket, response]) await locks.request(name, () => value);
    response.end('body');
  });
  defer(() => server.close().closeAllConnections());
  await new Promise((resolve) => server.listen(0, '127.0.0.1', () => resolve(undefined)));
  const url = `http://127.0.0.1:${Object(server.address()).port}`;
  assert.equal(await (await locks.request(`${name}/get`, () => fetch(url))).text(), 'body');
  assert.equal(await new Response(await locks.request(`${name}/get`, async () => (await fetch(url)).body)).text(), 'body');
  assert.equal(String(await (await locks.request(`${name}/get`, () => new Promise((resolve) => get(url, resolve)))).toArray()), 'body');
});

test('a maximum hold of zero is rejected before it takes a lock, a ticket or a period', async ({ locks, name }) => {
  const [options, error] = [{ maxHold: 0 }, { name: 'InvalidArgumentError', message: /maxHold must be greater than 0/ }];
  await assert.rejects(locks.acquire(name, options), error);
  await assert.rejects(locks.requestAll([name], options, never), error);
  await assert.rejects(locks.semaphore(name, 1).request(options, never), error);
  await assert.rejects(locks.runOnce(name, { ...ONCE, ...options }, never), error);
  assert.equal((await locks.runOnce(name, ONCE, () => {})).status, 'ran');
  const ticket = await locks.request(name, (lock) => lock.transfer({ within: 600_000 }));
  await assert.rejects(locks.claim(ticket, options, never), error);
  await locks.claim(ticket, () => {});
});

test('a listener that takes locks does not freeze the close', async ({ program }) => {
  const text = `const locks = await connect({ listener: () => locks.request(NAME + '/audit', () => {}).catch(() => {}) });
    await locks.request(NAME, () => {});
    await locks.close();
    console.log('closed');`;
  assert.deepEqual(await program(text).finish(), ['closed']);
});

test('an older runtime is rejected when the library is imported', async () => {
  const older = new Program(`delete WeakMap.prototype.getOrInsertComputed;
    await import('plumeria').catch((error) => console.log(error.message));`);
  assert.match(String(await older.finish()), /too old\. Upgrade to Node 26/);
});
