// A throw-away cluster for the tests of a program. testing.d.ts describes it.
'use strict';

const { spawn } = require('node:child_process');
const { once } = require('node:events');
const { createRequire } = require('node:module');
const { join } = require('node:path');
const { createInterface } = require('node:readline');
const { RULES, check, checkOptions } = require('./lib/arguments.js');
const { PlumeriaError } = require('./lib/errors.js');
const { Member } = require('./lib/member.js');

/** `cat` ends when this process closes its pipe or dies, and the cluster ends with `cat`. */
const COMMAND = 'echo "$LOCK_ENDPOINTS"; exec cat';

/** Returns the server of the package `plumeria-server`, or else the name to search in `PATH`. */
function findServer() {
  // Not every package manager lets this package see the other packages of the program.
  for (const folder of [__dirname, process.cwd()]) {
    try {
      return createRequire(join(folder, 'index.js')).resolve('plumeria-server/bin/lock-server');
    } catch (error) {
      if (/** @type {NodeJS.ErrnoException} */ (error).code !== 'MODULE_NOT_FOUND') throw error;
    }
  }
  return 'lock-server';
}

/** @param {import('./index.js').Client} client */
async function loseLocks(client) {
  const lose = Object(client)[Symbol.for('plumeria.loseLocks')];
  check('the client', client, ['a result of connect', () => typeof lose === 'function']);
  await lose.call(client);
}

/** @type {typeof import('./testing.js').startCluster} */
async function startCluster(options = {}) {
  checkOptions(options, { members: RULES.count, program: RULES.text });
  const { members: count = 1, program = findServer() } = options;
  const server = spawn(program, ['dev', '--base-port=0', `--replicas=${count}`, '--exec', COMMAND], { detached: true });
  try {
    await once(server, 'spawn');
  } catch (cause) {
    const problem = /** @type {NodeJS.ErrnoException} */ (cause).code === 'ENOENT' ? 'was not found' : 'does not start';
    const remedy = 'install the package plumeria-server, or pass the path of lock-server as the option program';
    throw new PlumeriaError(`'${program}' ${problem}; ${remedy}`, { cause });
  }

  /** @type {string[]} */
  const errors = [];
  const log = createInterface(server.stderr).on('line', (line) => errors.push(line));
  const ended = once(server, 'close');
  const [line] = await Promise.race([once(createInterface(server.stdout), 'line'), ended.then(() => [])]);
  if (!line) throw new PlumeriaError(`the cluster did not start: ${errors.join('\n')}`);

  const endpoints = String(line).split(',');
  const members = endpoints.map((endpoint, index) => new Member(index + 1, endpoint));
  log.removeAllListeners('line').on('line', (line) => {
    const [, id, command] = /member (\d) .*?; start it again with: (.*)/.exec(line) ?? [];
    if (id) members[Number(id) - 1].onEnded(command);
  });

  // A test that forgets to stop the cluster still ends.
  const pipes = /** @type {import('node:net').Socket[]} */ ([server.stdin, server.stdout, server.stderr]);
  for (const handle of [server, ...pipes]) handle.unref();

  /** @param {number} id */
  function member(id) {
    check('the member', id, [`a whole number from 1 to ${count}`, () => Number.isInteger(id) && id >= 1 && id <= count]);
    return members[id - 1];
  }

  async function stop() {
    await Promise.all(members.map((member) => member.remove()));
    for (const handle of [server, ...pipes]) handle.ref();
    server.kill();
    await ended;
  }

  return {
    endpoints,
    stopMember: async (id) => await member(id).stop(),
    startMember: async (id) => await member(id).start(),
    loseLocks,
    stop,
    [Symbol.asyncDispose]: stop,
  };
}

module.exports = { startCluster };
