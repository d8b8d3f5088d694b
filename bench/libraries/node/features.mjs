// The steps of `bench/run features`, which bench/compare/feature_workers.py describes.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';
import { connect } from 'plumeria';
import { fenced } from 'plumeria/sql';

const PERMITS = 10_000;
const DAILY = { period: 86_400_000 };
const TRY = { ifAvailable: true };

const nothing = () => {};
/** @type {(name: string, size: number) => string[]} */
const names = (name, size) => Array.from({ length: size }, (_, index) => `${name}/${index}`);

/**
 * Runs until the end of the input.
 * @param {string} endpoints
 */
export async function serve(endpoints) {
  const client = await connect({ endpoints });
  // The linter does not install this package.
  const [{ Pool }] = ['pg'].map((name) => createRequire(import.meta.url)(name));
  const pool = new Pool({ connectionString: process.env.DATABASE_URL });
  /** @param {any} tx */
  const write = async (tx) => assert.equal((await tx.query('UPDATE counter SET n = n + 1')).rowCount, 1);
  /** @param {string} name */
  const printValues = async (name) => {
    const watch = client.watch(name);
    await watch.next();
    void (async () => {
      for await (const { kind, lock } of watch) if (kind === 'published') console.log(lock.value);
    })();
  };
  const held = [];

  /** @type {Record<string, (name: string, size: number) => Promise<unknown>>} */
  const steps = {
    lock: (name) => client.request(name, nothing),
    again: (name) => client.request(name, { cache: false }, nothing),
    shared: (name) => client.request(name, { mode: 'shared', cache: false }, nothing),
    try: (name) => client.request(name, TRY, (lock) => assert(lock, 'a free lock was busy')),
    busy: (name) => client.request(name, TRY, (lock) => assert(!lock, 'a busy lock was granted')),
    permit: (name) => client.semaphore(name, PERMITS).request(nothing),
    permits(name, size) {
      const attempt = () => client.semaphore(name, PERMITS).request(TRY, (permit) => assert(permit, 'no permit'));
      return Promise.all(Array.from({ length: size }, attempt));
    },
    set: (name, size) => client.requestAll(names(name, size), nothing),
    lead: (name) => client.request(name, (lock) => lock.publish('address')),
    once: async (name) => assert.equal((await client.runOnce(name, DAILY, nothing)).status, 'ran'),
    skip: async (name) => assert.notEqual((await client.runOnce(name, DAILY, nothing)).status, 'ran'),
    transfer: async (name) =>
      client.claim(await client.request(name, (lock) => lock.transfer({ within: 60_000 })), nothing),
    fence: (name, size) => client.requestAll(names(name, size), { cache: false }, (set) => fenced(pool, set, write)),
    inspect: async (name) => assert.equal((await client.inspect(name)).holders.length, 1),
    async list(name, size) {
      const watch = client.watch(`${name}/`, { prefix: true });
      assert.equal((await watch.next()).value?.locks.size, size);
      await watch.return();
    },
    connect: async () => (await connect({ endpoints })).close(),
    async 'connect-hold'(name) {
      const other = await connect({ endpoints });
      held.push(other, await other.acquire(name));
    },
    hold: async (name) => held.push(await client.acquire(name)),
    'hold-shared': async (name) => held.push(await client.acquire(name, { mode: 'shared' })),
    watch: (name, size) => Promise.all(names(name, size).map(printValues)),
  };

  for await (const line of createInterface({ input: process.stdin })) {
    const [step, pattern, size, ms] = line.split(' ');
    const began = performance.now();
    let count = 0;
    do await steps[step](pattern.replace('*', String(count++)), Number(size));
    while (performance.now() - began < Number(ms));
    console.log((((performance.now() - began) * 1e6) / count).toFixed());
  }
}
