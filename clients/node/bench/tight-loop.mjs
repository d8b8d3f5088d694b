// Compares two builds of the package on a lock in a tight loop, with default settings and a token that is not read.
//
//   node clients/node/bench/tight-loop.mjs OLD NEW
//
// Each argument is a file from clients/node/pack, or a folder with the package. Needs `lock-server` in PATH.

import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync, statSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';

const ROUNDS = 11;
/** Uses in one measurement. Half as many come before it, so that the lock is hot and the code is optimised. */
const USES = 200_000;
const LOOP = `
  const [folder, endpoints] = process.argv.slice(1);
  require(folder).connect({ endpoints }).then(async (locks) => {
    const loop = async (uses) => {
      for (let use = 0; use < uses; use++) await locks.request('same', () => {});
    };
    await loop(${USES / 2});
    const [started, cpu] = [performance.now(), process.cpuUsage()];
    await loop(${USES});
    const { user, system } = process.cpuUsage(cpu);
    console.log(JSON.stringify([(performance.now() - started) * 1000 / ${USES}, (user + system) / ${USES}]));
    await locks.close();
  });`;

if (process.argv.length !== 4) {
  console.error('usage: node tight-loop.mjs OLD NEW');
  process.exit(2);
}

/** @param {string} path */
function unpacked(path) {
  if (statSync(path).isDirectory()) return resolve(path);
  const folder = mkdtempSync(join(tmpdir(), 'plumeria-'));
  process.on('exit', () => rmSync(folder, { recursive: true }));
  execFileSync('tar', ['-xzf', path, '-C', folder, '--strip-components=1']);
  return folder;
}

const folders = process.argv.slice(2).map(unpacked);
/** @type {import('plumeria/testing')} */
const { startCluster } = createRequire(import.meta.url)(join(folders[1], 'testing.js'));
const { endpoints, stop } = await startCluster();

/**
 * Returns the time and the CPU time of one use in µs, from a new process.
 * @param {string} folder
 * @returns {number[]}
 */
const measure = (folder) => JSON.parse(execFileSync(process.execPath, ['-e', LOOP, folder, `${endpoints}`], { encoding: 'utf8' }));

// The builds take turns at being first.
const rounds = Array.from({ length: ROUNDS }, (_, round) =>
  round % 2 ? folders.toReversed().map(measure).reverse() : folders.map(measure),
);
await stop();

/** @param {(round: number[][]) => number} figure */
const median = (figure) => rounds.map(figure).sort((a, b) => a - b)[ROUNDS >> 1].toFixed(2);

console.log('| one use | old, µs | new, µs | ratio |\n|---|---:|---:|---:|');
for (const [at, row] of ['time', 'CPU time'].entries()) {
  const figures = [median(([old]) => old[at]), median(([, now]) => now[at]), median(([old, now]) => now[at] / old[at])];
  console.log(`| ${row} | ${figures.join(' | ')} |`);
}
