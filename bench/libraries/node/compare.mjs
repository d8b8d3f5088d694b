// Compares the Node library with the Rust client. `bench/run node` builds the package and the programs, and runs it.

import { execFileSync } from 'node:child_process';
import { connect } from 'plumeria';
import { startCluster } from 'plumeria/testing';

const ROUNDS = 7;
/** Length of one measurement of an uncached lock in ms. */
const DURATION_MS = 500;
/** Calls in one measurement of a cached lock. */
const CALLS = 100_000;
const RUST = 'Rust client, a new name';

const { endpoints, stop } = await startCluster({ members: 3 });
let names = 0;

/** @param {number[]} values */
const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];

/**
 * Mean time of a request for a cached lock in µs.
 * @param {import('plumeria').Client} locks
 */
async function cachedUs(locks) {
  for (let call = 0; call < CALLS / 10; call++) await locks.request('same', () => {});
  const started = performance.now();
  for (let call = 0; call < CALLS; call++) await locks.request('same', () => {});
  return ((performance.now() - started) / CALLS) * 1000;
}

/**
 * Median time of a request for a name that was never used, in µs.
 * @param {import('plumeria').Client} locks
 */
async function newNameUs(locks) {
  const times = [];
  const end = performance.now() + DURATION_MS;
  for (let started; (started = performance.now()) < end; ) {
    await locks.request(`bench/node/${names++}`, () => {});
    times.push(performance.now() - started);
  }
  return median(times) * 1000;
}

/** Like `newNameUs`, with the Rust client. */
function rustNewNameUs() {
  const flags = [`--endpoints=${endpoints}`, '--clients=1', '--in-flight=1', `--duration=${DURATION_MS}ms`];
  return Number(JSON.parse(execFileSync('lockctl', ['bench', '--json', ...flags], { encoding: 'utf8' })).uncached_us.p50);
}

/** @type {Record<string, (locks: import('plumeria').Client) => number | Promise<number>>} */
const rows = { 'Node, cached': cachedUs, [RUST]: rustNewNameUs, 'Node, a new name': newNameUs };

// The rows take turns within each round. Each has a new client, as the Rust client has.
const rounds = [];
for (let round = 0; round < ROUNDS; round++) {
  /** @type {Record<string, number>} */
  const figures = {};
  for (const [row, measure] of Object.entries(rows)) {
    const locks = await connect({ endpoints });
    figures[row] = await measure(locks);
    await locks.close();
  }
  rounds.push(figures);
}
await stop();

console.log('| acquire and release | µs | ratio |\n|---|---:|---|');
for (const row in rows) {
  const ratio = median(rounds.map((figures) => figures[row] / figures[RUST]));
  const compared = rows[row] === newNameUs ? `${ratio.toFixed(2)} × Rust client` : '';
  console.log(`| ${row} | ${Number(median(rounds.map((figures) => figures[row])).toPrecision(3))} | ${compared} |`);
}
