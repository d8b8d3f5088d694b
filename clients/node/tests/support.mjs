// Helpers shared by all suites. Clients, child processes and lockctl find the suite's cluster through LOCK_ENDPOINTS.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { test as nodeTest } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from 'plumeria';
import { startCluster } from 'plumeria/testing';

/** @import { Client, ConnectOptions } from 'plumeria' */

/** Longest wait for something that must happen, in ms. */
export const TIMEOUT = 60_000;
export const CHECKOUT = join(import.meta.dirname, '../../..');
export const GUIDE = 'docs/clients/node.md';
export const YEAR = 365 * 86_400_000;
/** A period chosen so that no boundary falls within the test run. */
export const ONCE = { period: YEAR, offset: (Date.now() - YEAR / 2) % YEAR };

for (const variable of Object.keys(process.env)) {
  if (variable.startsWith('LOCK_')) delete process.env[variable];
}
export const cluster = await startCluster();
process.env.LOCK_ENDPOINTS = cluster.endpoints.join(',');

/**
 * @typedef {object} Context
 * @property {string} name A name that no other test uses.
 * @property {Client} locks
 * @property {Client} other A second client.
 * @property {(options?: ConnectOptions) => Promise<Client>} open Connects a client that is closed after the test.
 * @property {(text: string) => Program} program Starts a module that has `connect` and `NAME`.
 * @property {(step: () => unknown) => void} defer Runs a step after the test, before all earlier ones.
 */

/**
 * @param {string} title
 * @param {(context: Context) => Promise<unknown>} body
 */
export function test(title, body) {
  void nodeTest(title, { timeout: 3 * TIMEOUT }, async (t) => {
    // Unlike `await using`, the hook also runs if the test exceeds its timeout.
    const cleanup = new AsyncDisposableStack();
    t.after(() => cleanup.disposeAsync());
    /** @type {Context['defer']} */
    const defer = (step) => cleanup.defer(async () => void (await step()));
    const name = `test/${randomUUID()}`;
    /** @type {Context['open']} */
    const open = async (options) => cleanup.use(await connect({ connectTimeout: TIMEOUT, ...options }));
    /** @type {Context['program']} */
    const program = (text) => {
      const started = new Program(`import { connect } from 'plumeria';\nconst NAME = '${name}';\n${text}`);
      defer(() => started.process.kill('SIGKILL'));
      return started;
    };
    const [locks, other] = await Promise.all([open({ name: 'first' }), open({ name: 'second' })]);
    await body({ name, locks, other, open, program, defer });
  });
}

export class Program {
  #errors = '';
  #lines;
  #ended;

  /**
   * @param {string} text
   * @param {string[]} flags Options of Node.
   */
  constructor(text, flags = []) {
    this.process = spawn(process.execPath, [...flags, '--input-type=module', '--eval', text]);
    this.process.stderr.setEncoding('utf8').on('data', (text) => (this.#errors += text));
    this.#lines = createInterface(this.process.stdout)[Symbol.asyncIterator]();
    this.#ended = once(this.process, 'close');
  }

  /** @returns {Promise<string>} */
  async line() {
    const { value, done } = await this.#lines.next();
    assert(!done, this.#errors);
    return value;
  }

  /** Checks that the process exits on its own with this status. Returns its last lines of output. */
  async finish(status = 0) {
    const lines = await Array.fromAsync(this.#lines);
    assert.deepEqual([(await this.#ended)[0], status ? '' : this.#errors], [status, '']);
    return lines;
  }
}

/** @param {() => unknown} condition */
export async function until(condition) {
  const deadline = performance.now() + TIMEOUT;
  while (!(await condition())) {
    assert(performance.now() < deadline, `never true: ${condition}`);
    await sleep(10);
  }
}

/**
 * Waits until the cluster lists this number of waiters.
 * @param {Client} client
 * @param {string} name
 * @param {number} count
 */
export const waiters = (client, name, count) => until(async () => (await client.inspect(name)).waiters.length === count);

/**
 * @param {Client} client
 * @param {string} name
 */
export const isFree = async (client, name) => (await client.inspect(name)).holders.length === 0;

/**
 * Blocks the event loop until lockctl exits.
 * @param {string[]} words
 */
export const lockctl = (...words) => execFileSync('lockctl', words, { encoding: 'utf8', stdio: 'pipe' });

/**
 * Takes a lock from its holder, as an operator would.
 * @param {{ name: string, token: number }} lock
 */
export const force = ({ name, token }) => lockctl('force-release', '--now', `--token=${token}`, name);

/** A callback that must not be called. */
export const never = () => assert.fail('the callback was called');

/**
 * Returns the code blocks on a page.
 * @param {string} page
 */
export function examples(page, language = 'js') {
  const output = execFileSync(join(CHECKOUT, 'tests/scripts/samples'), [page, language], { encoding: 'utf8' });
  return output.split('\f').slice(0, -1);
}

/**
 * Returns the page's code block that contains the marker.
 * @param {string} page
 * @param {string} marker
 */
export function example(page, marker, language = 'js') {
  const block = examples(page, language).find((text) => text.includes(marker));
  assert(block, `${page} has no example with ${marker}`);
  return block;
}
