// The Node worker, which runs one task. bench/compare/workers.py describes its arguments and its output.
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';

const require = createRequire(import.meta.url);
const [system, endpoints, , work] = process.argv.slice(2);
if (work === 'features') {
  await (await import('./features.mjs')).serve(endpoints);
  process.exit();
}

/** @returns {Promise<(name: string) => Promise<unknown>>} A function that acquires and releases a lock. */
async function connect() {
  if (system === 'plumeria') {
    const client = await (await import('plumeria')).connect({ endpoints });
    return (name) => client.request(name, () => {});
  }
  // The linter does not install these packages.
  const [Redis, Redlock] = ['ioredis', 'redlock'].map((name) => require(name));
  const redlock = new Redlock(endpoints.split(',').map((endpoint) => new Redis(`redis://${endpoint}`)));
  return async (name) => (await redlock.lock(name, 15_000)).unlock();
}

const use = await connect();
let names = 0;
const step =
  work === 'new'
    ? () => use(`bench/${process.pid}-${names++}`)
    : async () => {
        for (let uses = 0; uses < 1000; uses++) await use('bench/same');
      };
for await (const line of createInterface({ input: process.stdin })) {
  let steps = 0;
  for (await step(); Date.now() < Number(line); await step()) steps++;
  console.log(String(steps));
}
process.exit();
