// Runs the commands of the fault campaign, which tests/README.md describes. The arguments are the endpoints, the
// client's name and the lease in ms.

import { createInterface } from 'node:readline';
import { LockLostError, LockTimeoutError, UnavailableError, connect } from 'plumeria';

const [endpoints, name, lease] = process.argv.slice(2);
const ending = new AbortController();

/** @returns {Promise<import('plumeria').Client>} */
async function connectUntilItWorks() {
  for (;;) {
    try {
      return await connect({ endpoints, name, lease: Number(lease), signal: ending.signal });
    } catch (error) {
      if (!(error instanceof UnavailableError)) throw error;
    }
  }
}

const client = connectUntilItWorks();
/** @type {Map<string, import('plumeria').Held>} */
const uses = new Map();

/** @param {string} ms */
const timeoutOf = (ms) => (ms === '-1' ? undefined : Number(ms));

/** @param {string} id */
function use(id) {
  const held = uses.get(id);
  if (!held) throw new Error(`nothing is held under ${id}`);
  return held;
}

/** @type {Record<string, (id: string, ...words: string[]) => Promise<string>>} */
const COMMANDS = {
  async acquire(id, name, word, ms) {
    const mode = word === 'shared' ? word : 'exclusive';
    const lock = await (await client).acquire(name, { mode, timeout: timeoutOf(ms) });
    uses.set(id, lock);
    return `granted ${lock.token}`;
  },

  async permit(id, name, limit, weight, ms) {
    const semaphore = (await client).semaphore(name, Number(limit));
    const permit = await semaphore.acquire({ weight: Number(weight), timeout: timeoutOf(ms) });
    uses.set(id, permit);
    return `granted ${permit.token} ${permit.slot}`;
  },

  valid: async (id) => `valid ${use(id).validFor}`,

  async release(id) {
    try {
      use(id).release();
    } catch (error) {
      if (!(error instanceof LockLostError)) throw error;
    }
    uses.delete(id);
    return 'released';
  },

  async once(_id, name, period) {
    let answer = 'skipped';
    try {
      await (await client).runOnce(name, { period: Number(period) }, (run) => {
        answer = `started ${run.periodStart.getTime()}`;
      });
    } catch (error) {
      if (!(error instanceof LockLostError) || answer === 'skipped') throw error;
    }
    return answer;
  },
};

/** @param {unknown} error */
function failure(error) {
  if (error instanceof LockTimeoutError) return 'timeout';
  const isFault = error instanceof LockLostError || error instanceof UnavailableError;
  return `${isFault ? 'lost' : 'error'} ${String(error).replace(/\s+/g, ' ')}`;
}

for await (const line of createInterface(process.stdin)) {
  const [command, id, ...words] = line.split(' ');
  void COMMANDS[command](id, ...words)
    .catch(failure)
    .then((answer) => ending.signal.aborted || console.log(id, answer));
}
ending.abort();
await client.then((locks) => locks.close()).catch(() => {});
process.exit(0);
