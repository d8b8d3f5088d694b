// A member of a test cluster. `lock-server dev` starts it first, and this process starts it again.
'use strict';

const { spawn } = require('node:child_process');
const { once } = require('node:events');
const { readFileSync, readdirSync } = require('node:fs');
const { connect } = require('node:net');
const { setTimeout: sleep } = require('node:timers/promises');
const { PlumeriaError } = require('./errors.js');

/** Time between two looks at a member that starts or stops, in ms. */
const POLL_MS = 10;
/** Looks before a start or stop fails. They take at least one minute, which is enough on a loaded host. */
const POLLS_MAX = 6000;
/** Pause before a member that died by itself starts again, in ms. */
const RESTART_PAUSE_MS = 1000;
/** Variables that are meant for one member of another cluster. `lock-server dev` removes them, too. */
const FOREIGN = /^(NOTIFY_SOCKET|LOCK_SERVER_(CONFIG|LISTEN|METRICS_LISTEN|MEMORY_DIR|TLS_(CERT|KEY|CA)|ACCESS_RULES))$/;

class Member {
  #id;
  #endpoint;
  #isWanted = true;
  #isRunning = true;
  /** Shell command that starts the member. It is known after the first end. */
  #command = '';
  /** Kills the running process. */
  #kill;
  /** End of the last call, so that calls take turns. */
  #turn = Promise.resolve();

  /**
   * @param {number} id
   * @param {string} endpoint
   */
  constructor(id, endpoint) {
    this.#id = id;
    this.#endpoint = endpoint;
    this.#kill = () => killMember(id, endpoint);
  }

  /**
   * Notes the end of the process, and starts the member again unless it was stopped.
   * @param {string} command
   */
  onEnded(command) {
    this.#command = command;
    this.#isRunning = false;
    void sleep(RESTART_PAUSE_MS, undefined, { ref: false }).then(() => this.#isWanted && this.#spawn());
  }

  stop() {
    return this.#inTurn(async () => {
      this.#isWanted = false;
      if (this.#isRunning) this.#kill();
      await this.#until('stop', () => !this.#isRunning);
    });
  }

  start() {
    return this.#inTurn(async () => {
      this.#isWanted = true;
      this.#spawn();
      await this.#until('start', () => isListening(this.#endpoint));
    });
  }

  /** Stops the member unless `lock-server dev` will do that. */
  async remove() {
    await this.#turn;
    this.#isWanted = false;
    if (this.#command) await this.stop();
  }

  #spawn() {
    if (this.#isRunning) return;
    const inherited = Object.entries(process.env).filter(([name]) => !FOREIGN.test(name));
    // With this variable, the member ends with its parent.
    const env = { ...Object.fromEntries(inherited), LOCK_SERVER_PARENT: String(process.pid) };
    const child = spawn('/bin/sh', ['-c', `exec ${this.#command}`], { env, stdio: 'ignore', detached: true });
    const onEnded = () => this.onEnded(this.#command);
    child.once('exit', onEnded).once('error', onEnded).unref();
    this.#isRunning = true;
    this.#kill = () => void child.kill('SIGKILL');
  }

  /** @param {() => Promise<void>} step */
  #inTurn(step) {
    const done = this.#turn.then(step);
    this.#turn = done.catch(() => {});
    return done;
  }

  /**
   * @param {string} verb
   * @param {() => boolean | Promise<boolean>} condition
   */
  async #until(verb, condition) {
    for (let polls = 0; !(await condition()); polls++) {
      if (polls === POLLS_MAX) throw new PlumeriaError(`member ${this.#id} at ${this.#endpoint} did not ${verb}`);
      await sleep(POLL_MS);
    }
  }
}

/**
 * Kills the member that `lock-server dev` has started with this id and address.
 * @param {number} id
 * @param {string} endpoint
 */
function killMember(id, endpoint) {
  for (const pid of readdirSync('/proc').filter((name) => /^\d+$/.test(name))) {
    try {
      const words = readFileSync(`/proc/${pid}/cmdline`, 'utf8').split('\0');
      const list = words.find((word) => word.startsWith('--cluster='))?.slice('--cluster='.length).split(',');
      if (words.includes(`--id=${id}`) && list?.includes(`${id}=${endpoint}`)) process.kill(Number(pid), 'SIGKILL');
    } catch {
      // The process has ended, or it belongs to another user.
    }
  }
}

/** @param {string} endpoint */
async function isListening(endpoint) {
  const { hostname, port } = new URL(`tcp://${endpoint}`);
  const socket = connect(Number(port), hostname);
  try {
    await once(socket, 'connect');
    return true;
  } catch {
    return false;
  } finally {
    socket.destroy();
  }
}

module.exports = { Member };
