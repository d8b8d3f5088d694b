// A throw-away cluster for the tests of a program. testing.d.ts describes it.
'use strict';

const { spawn } = require('node:child_process');
const { once } = require('node:events');
const { createInterface } = require('node:readline');
const { RULES, checkOptions } = require('./lib/arguments.js');
const { PlumeriaError } = require('./lib/errors.js');

/** `cat` ends when this process closes its pipe or dies, and the cluster ends with `cat`. */
const COMMAND = 'echo "$LOCK_ENDPOINTS"; exec cat';

/** @type {typeof import('./testing.js').startCluster} */
async function startCluster(options = {}) {
  checkOptions(options, { members: RULES.count, program: RULES.text });
  const { members = 1, program = 'lock-server' } = options;
  const flags = ['dev', '--base-port=0', `--replicas=${members}`, '--restart', '--exec', COMMAND];
  const server = spawn(program, flags, { detached: true });
  try {
    await once(server, 'spawn');
  } catch (cause) {
    const problem = /** @type {NodeJS.ErrnoException} */ (cause).code === 'ENOENT' ? 'was not found' : 'does not start';
    const remedy = 'install the Plumeria server, or pass its path as the option program';
    throw new PlumeriaError(`'${program}' ${problem}; ${remedy}`, { cause });
  }

  let errors = '';
  /** @param {string} text */
  const collect = (text) => (errors += text);
  server.stderr.setEncoding('utf8').on('data', collect);
  const ended = once(server, 'close');
  const [line] = await Promise.race([once(createInterface(server.stdout), 'line'), ended.then(() => [])]);
  if (!line) throw new PlumeriaError(`the cluster did not start: ${errors.trim()}`);
  server.stderr.off('data', collect);

  // A test that forgets to stop the cluster still ends.
  const pipes = /** @type {import('node:net').Socket[]} */ ([server.stdin, server.stdout, server.stderr]);
  for (const handle of [server, ...pipes]) handle.unref();

  async function stop() {
    for (const handle of [server, ...pipes]) handle.ref();
    server.kill();
    await ended;
  }
  return { endpoints: line.split(','), stop, [Symbol.asyncDispose]: stop };
}

module.exports = { startCluster };
