// The worker program in Node for bench/run worker. It has one connection, and runs only on Plumeria.
// bench/comparison/src/workers/mod.rs describes its arguments and its output.
import { createInterface } from 'node:readline';
import { connect } from 'plumeria';

const NAMES = 2000;
const [endpoints, , work] = process.argv.slice(3);
const client = await connect({ endpoints });
let uses = 0;
createInterface({ input: process.stdin })
  .on('line', () => console.log(String(uses)))
  .on('close', () => process.exit());
for (;; uses++) {
  const name = `workers/${work === 'names' ? Math.floor(Math.random() * NAMES) : 0}`;
  await client.request(name, (lock) => work === 'token' && lock.token);
}
