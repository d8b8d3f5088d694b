// Runs the commands of the fault campaign and of the conformance suite. tests/conformance/README.md describes them. The
// arguments are the endpoints, the client's name, the lease in ms, and settings as KEY=VALUE.

import { EventEmitter, on } from 'node:events';
import { appendFileSync, writeSync } from 'node:fs';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { inspect } from 'node:util';
import {
  ClosedError,
  InvalidArgumentError,
  LockLostError,
  LockTimeoutError,
  TicketSpentError,
  TransferUnknownError,
  UnavailableError,
  connect,
} from 'plumeria';

const [endpoints, name, lease, ...pairs] = process.argv.slice(2);
/** @type {Record<string, string | undefined>} */
const settings = Object.fromEntries(pairs.map((pair) => pair.split(/=(.*)/s)));
const { cache, lock_delay_ms: lockDelay, connect_timeout_ms: connectTimeout, hook } = settings;
let outageGrace = Number(settings.grace_ms) || undefined;
const ending = new AbortController();
let losses = 0;
/** @type {string[]} */
const heard = [];
let events = 0;

/** @param {import('plumeria').UseEvent | import('plumeria').StateEvent} event */
function listener(event) {
  const isFaulty = settings.listener === 'faulty';
  if (isFaulty && events++ === 0) throw new Error('a faulty listener');
  heard.push(event.type === 'state'
    ? `state:${event.change}`
    : [event.kind, event.name, event.outcome, Math.floor(event.wait), Math.floor(event.hold)].join(':'));
  return isFaulty && new Promise(() => {});
}

/** @type {import('plumeria').ConnectOptions} */
const options = {
  endpoints: endpoints === '-' ? undefined : endpoints,
  name,
  lease: Number(lease),
  lockDelay: lockDelay ? Number(lockDelay) : undefined,
  connectTimeout: connectTimeout ? Number(connectTimeout) : undefined,
  cache: cache ? cache === 'true' : undefined,
  onRevoke: hook ? (lock) => appendFileSync(hook, `${lock.name}\n`) : undefined,
  onSessionLost: () => losses++,
  listener: settings.listener ? listener : undefined,
  logger: { info: console.error, warn: console.error },
  signal: ending.signal,
};

/** @returns {Promise<import('plumeria').Client>} */
async function connectWithRetry() {
  for (;;) {
    try {
      return await connect(options);
    } catch (error) {
      if (error instanceof InvalidArgumentError) {
        writeSync(1, `0 invalid ${error.message}\n`);
        process.exit(2);
      }
      if (!(error instanceof UnavailableError)) throw error;
      console.error(error.message);
    }
  }
}

const client = connectWithRetry();
/**
 * Ends the callback of each held set, and waits for its request.
 * @type {Map<string, () => Promise<void>>}
 */
const sets = new Map();
/** @type {Map<string, import('plumeria').Held>} */
const uses = new Map();
/** Passes commands to the callbacks of `enter` and `job`. The name of each event is an id. */
const entered = new EventEmitter();

/** @param {string} ms */
const timeoutOf = (ms) => (ms === '-1' ? undefined : Number(ms));

/** @param {string} id */
function use(id) {
  const held = uses.get(id);
  if (!held) throw new Error(`nothing is held under ${id}`);
  return held;
}

/**
 * Has `run` start a critical section, which executes commands until `release` or `finish`.
 * @param {string} id
 * @param {(work: (lock: import('plumeria').Lock) => Promise<void>) => Promise<unknown>} run
 */
async function runSection(id, run) {
  const locks = await client;
  let answer = 'skipped';
  try {
    await run(async (lock) => {
      answer = 'released';
      uses.set(id, lock);
      console.log(id, `granted ${lock.token}`);
      for await (const [command] of on(entered, id)) {
        if (command === 'finish') answer = 'finished';
        if (command === 'release' || command === 'finish') break;
        if (command === 'valid') console.log(id, `valid ${lock.validFor}`);
        else console.log(id, `nested ${await locks.request(lock.name, { outageGrace }, (inner) => inner.token)}`);
      }
    });
  } catch (error) {
    if (!(error instanceof LockLostError) || answer !== 'released') throw error;
  }
  return answer;
}

/** @type {Record<string, (id: string, ...words: string[]) => Promise<string>>} */
const COMMANDS = {
  async acquire(id, name, word, ms) {
    const mode = word === 'shared' ? word : 'exclusive';
    const lock = await (await client).acquire(name, { mode, timeout: timeoutOf(ms), outageGrace });
    uses.set(id, lock);
    return `granted ${lock.token}`;
  },

  async permit(id, name, limit, weight, ms) {
    const semaphore = (await client).semaphore(name, Number(limit));
    const permit = await semaphore.acquire({ weight: Number(weight), timeout: timeoutOf(ms), outageGrace });
    uses.set(id, permit);
    return `granted ${permit.token} ${permit.slot}`;
  },

  valid: async (id) => `valid ${use(id).validFor}`,

  signal: async (id) => `signal ${use(id).signal.aborted}`,

  confirm: async (id) => await use(id).confirm().then(() => 'confirmed'),

  async grace(_id, ms) {
    outageGrace = Number(ms) || undefined;
    return 'set';
  },

  async finish(id) {
    try {
      await (sets.get(id) ?? (() => use(id).release()))();
    } finally {
      uses.delete(id);
      sets.delete(id);
    }
    return 'finished';
  },

  async release(id) {
    try {
      await COMMANDS.finish(id);
    } catch (error) {
      if (!(error instanceof LockLostError)) throw error;
    }
    return 'released';
  },

  async transfer(id, within) {
    const lock = /** @type {import('plumeria').Lock} */ (use(id));
    return `ticket ${await lock.transfer({ within: Number(within) })}`;
  },

  async claim(id, hex) {
    const lock = await (await client).claim(Buffer.from(hex, 'hex').toString(), { outageGrace });
    uses.set(id, lock);
    return `granted ${lock.token}`;
  },

  async ticket(id, name, ms, ticket) {
    const lock = await (await client).acquire(name, { ticket, timeout: ms === '-1' ? undefined : Number(ms), outageGrace });
    uses.set(id, lock);
    return `granted ${lock.token} ${lock.claimed}`;
  },

  async cancel(_id, ticket) {
    return `cancelled ${await (await client).cancelTicket(ticket)}`;
  },

  async once(_id, name, period) {
    let answer = 'skipped';
    try {
      await (await client).runOnce(name, { period: Number(period), outageGrace }, (run) => {
        answer = `started ${run.periodStart.getTime()}`;
      });
    } catch (error) {
      if (!(error instanceof LockLostError) || answer === 'skipped') throw error;
    }
    return answer;
  },

  async use(_id, name, count, word) {
    const locks = await client;
    const words = ['used'];
    for (let uses = 0; uses < Number(count); uses++) {
      await locks.request(name, { outageGrace }, (lock) => word === 'token' && words.push(String(lock.token)));
    }
    return words.join(' ');
  },

  async last(_id, name, count) {
    const locks = await client;
    for (let uses = 0; uses < Number(count); uses++) await locks.request(name, { outageGrace }, () => {});
    process.kill(process.pid, 'SIGKILL');
    return '';
  },

  async block(id, name, stop) {
    let hasLeft = false;
    try {
      await (await client).request(name, { outageGrace }, async (lock) => {
        console.log(id, 'entered');
        await lock.lost();
        await sleep(Number(stop));
        console.log(id, 'left');
        hasLeft = true;
      });
    } catch (error) {
      if (!hasLeft) throw error;
    }
    return '';
  },

  async enter(id, name, word, ms, maxHold = '-1') {
    const locks = await client;
    const mode = word === 'shared' ? word : 'exclusive';
    return await runSection(id, (work) =>
      locks.request(name, { mode, timeout: timeoutOf(ms), maxHold: timeoutOf(maxHold), outageGrace }, work),
    );
  },

  async job(id, name, period) {
    const locks = await client;
    return await runSection(id, (work) =>
      locks.runOnce(name, { period: Number(period), retry: true, outageGrace }, work));
  },

  async late(_id, name, count) {
    const locks = await client;
    const ended = [];
    for (let uses = 0; uses < Number(count); uses++) ended.push(await locks.request(name, { outageGrace }, (lock) => lock));
    return `used ${ended.at(-2)?.token} ${ended.at(-1)?.token} ${await locks.request(name, { outageGrace }, (lock) => lock.token)}`;
  },

  async throw(_id, name) {
    const request = (await client).request(name, { outageGrace }, () => Promise.reject(new RangeError('thrown')));
    return await request.catch((/** @type {Error} */ error) => error.message);
  },

  async all(id, ms, ...names) {
    const locks = await client;
    return await new Promise((answer, fail) => {
      /** @type {Promise<void>} */
      const request = locks.requestAll(names, { timeout: timeoutOf(ms), outageGrace }, (set) => {
        uses.set(id, [...set.values()][0]);
        answer(`granted ${names.map((name) => set.get(name)?.token).join(' ')}`);
        return new Promise((end) => sets.set(id, () => (end(), request)));
      });
      request.catch(fail);
    });
  },

  async hold(id, name, maxHold) {
    const lock = await (await client).acquire(name, { maxHold: Number(maxHold), outageGrace });
    uses.set(id, lock);
    return `granted ${lock.token}`;
  },

  async watch(_id, name, form) {
    for await (const { locks } of (await client).watch(name, { prefix: form === 'prefix' })) {
      const held = [...locks.values()].filter((lock) => lock.holders.length > 0);
      return ['watching', ...held.map((lock) => lock.name).sort()].join(' ');
    }
    throw new Error('the watch has ended');
  },

  state: async () => `state ${(await client).state} ${losses}`,

  events: async () => ['events', ...heard].join(' '),

  async close() {
    await (await client).close();
    return 'closed';
  },
};

const KINDS = { timeout: LockTimeoutError, unavailable: UnavailableError, lost: LockLostError, closed: ClosedError };

/** @param {unknown} error */
function failure(error) {
  if (error instanceof TicketSpentError) return 'spent';
  if (error instanceof TransferUnknownError) return `unknown ${error.ticket} ${inspect(error).replace(/\s+/g, ' ')}`;
  const kinds = Object.entries(KINDS).flatMap(([kind, Class]) => (error instanceof Class ? kind : [])).join('+');
  if (kinds === 'timeout') return kinds;
  return `${kinds ? `lost ${kinds}` : 'error'} ${String(error).replace(/\s+/g, ' ')}`;
}

for await (const line of createInterface(process.stdin)) {
  const [command, id, ...words] = line.split(' ');
  if (!['transfer', 'signal', 'confirm'].includes(command) && entered.emit(id, command)) continue;
  void COMMANDS[command](id, ...words)
    .catch(failure)
    .then((answer) => ending.signal.aborted || !answer || console.log(id, answer));
}
ending.abort();
for (const end of sets.values()) end().catch(() => {});
await client.then((locks) => locks.close()).catch(() => {});
process.exit(0);
