// Worker threads, blocked event loops and process exit. The one-hour lease proves that a lock was released and did not
// just expire.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import { Program, force, isFree, test, waiters } from './support.mjs';

/** @type {Record<string, [text: string, status: number]>} */
const ENDINGS = {
  'with a cached lock': ['await locks.request(NAME, { cache: true }, (lock) => lock.signal)', 0],
  'with a held lock': ['const lock = await locks.acquire(NAME); lock.signal; lock.validFor', 0],
  'with process.exit': ['await locks.request(NAME, (lock) => lock.validFor && process.exit(3))', 3],
  'with an exception': ['await locks.acquire(NAME); throw new Error()', 1],
};

for (const [ending, [text, status]] of Object.entries(ENDINGS)) {
  test(`a program that ends ${ending} gives it back`, async ({ program, locks, name }) => {
    await program(`const locks = await connect({ lease: 3_600_000 }); ${text}`).finish(status);
    assert(await isFree(locks, name));
  });
}

test('a program that ends runs its hook, unless it exits', async ({ program, locks, name }) => {
  const text = `
    import { setTimeout as sleep } from 'node:timers/promises';
    const locks = await connect({ lease: 3_600_000, onRevoke: (lock) => sleep(20).then(() => console.log(lock.name)) });
    await locks.request(NAME, () => {});`;
  assert.deepEqual(await program(text).finish(), [name]);
  assert(await isFree(locks, name));
  assert.deepEqual(await program(`${text} process.exit()`).finish(), []);
  await locks.request(name, () => {});
});

test('an exit inside the callback starts the lock delay, and one after it does not', async ({ program, locks, name }) => {
  const start = 'const locks = await connect({ lockDelay: 3_600_000 });';
  await program(`${start} await locks.request(NAME, () => {}); process.exit()`).finish();
  await program(`${start} await locks.request(NAME, () => process.exit())`).finish();
  await assert.rejects(locks.acquire(name, { timeout: 300 }), { name: 'LockTimeoutError' });
});

test('a waiting request keeps the process alive', async ({ program, locks, name }) => {
  const held = await locks.acquire(name);
  const waiter = program(`(await connect()).request(NAME, () => console.log('granted'))`);
  await waiters(locks, name, 1);
  held.release();
  assert.deepEqual(await waiter.finish(), ['granted']);
});

test('a running callback keeps the process alive, until its client is closed', async ({ program, name }) => {
  const holder = program(`
    const locks = await connect({ lease: 2000, logger: { info() {}, warn() {} } });
    void locks.request(NAME, (lock) => new Promise(() => {
      lock.signal.onabort = () => locks.close().then(() => console.log('closed'));
      console.log(lock.token);
    }));`);
  force({ name, token: Number(await holder.line()) });
  assert.deepEqual(await holder.finish(), ['closed']);
});

test('an event loop that is blocked for longer than the lease loses no lock', async ({ program }) => {
  const blocked = program(`
    await (await connect({ lease: 8000 })).request(NAME, (lock) => {
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 8500);
      console.log(lock.valid);
    });`);
  assert.deepEqual(await blocked.finish(), ['true']);
});

/**
 * @param {string} text The body of an async function that has `locks`, `workerData` and `parentPort`.
 * @param {unknown} workerData
 */
function worker(text, workerData) {
  const start = `const { parentPort, workerData } = require('node:worker_threads');
    require('./index.js').connect({ lease: 3_600_000 }).then(async (locks) => { ${text} })`;
  return new Worker(start, { eval: true, workerData });
}

test('worker threads exclude each other, and give their locks back', async ({ locks, name }) => {
  const counter = new Int32Array(new SharedArrayBuffer(4));
  const text = `
    const { name, counter } = workerData;
    for (let round = 0; round < 30; round++) {
      await locks.request(name, async () => {
        const seen = counter[0];
        await new Promise((resume) => setTimeout(resume, 1));
        counter[0] = seen + 1;
      });
    }`;
  await Promise.all([1, 2, 3].map(() => once(worker(text, { name, counter }), 'exit')));
  assert.deepEqual([counter[0], await isFree(locks, name)], [90, true]);
});

test('a terminated worker loses its locks and its requests', async ({ locks, name }) => {
  await locks.acquire(`${name}/wanted`);
  const text = `
    void locks.request(workerData + '/wanted', () => {});
    await locks.request(workerData, (lock) => {
      parentPort.postMessage(lock.validFor);
      for (;;);
    });`;
  const hanging = worker(text, name);
  await once(hanging, 'message');
  await waiters(locks, `${name}/wanted`, 1);
  await hanging.terminate();
  await locks.request(name, () => {});
  await waiters(locks, `${name}/wanted`, 0);
});

test('a process survives busy workers that alone have loaded the library', async ({ name, locks }) => {
  const text = `require('./index.js').connect({ lease: 3_600_000 }).then(async (locks) => {
    const churn = async () => { for (;;) await locks.request('${name}', { cache: false }, (lock) => lock.signal); };
    for (let task = 0; task < 4; task++) void churn();
    require('node:worker_threads').parentPort.postMessage(0);
  })`;
  const program = new Program(`
    import { once } from 'node:events';
    import { setTimeout as sleep } from 'node:timers/promises';
    import { Worker } from 'node:worker_threads';
    for (let round = 0; round < 6; round++) {
      const worker = new Worker(${JSON.stringify(text)}, { eval: true, execArgv: [] });
      await once(worker, 'message');
      await sleep(round * 3);
      if (round < 5) await worker.terminate();
    }
    process.exit();`);
  await program.finish();
  await locks.request(name, () => {});
});
