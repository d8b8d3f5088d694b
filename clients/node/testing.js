// Helpers for application tests. They are documented in testing.d.ts.
'use strict';

const { spawn } = require('node:child_process');
const { once } = require('node:events');
const { createRequire } = require('node:module');
const { join } = require('node:path');
const { createInterface } = require('node:readline');
const { RULES, check, checkOptions, testMembers } = require('./lib/arguments.js');
const { PlumeriaError } = require('./lib/errors.js');
const { fakeLock } = require('./lib/fake-lock.js');

/** Returns the server binary from the `plumeria-server` package, or else the name to look up in `PATH`. */
function findServer() {
  // The package only contains Linux binaries.
  if (process.platform !== 'linux') return 'lock-server';
  // Not every package manager lets this package see the application's other packages.
  for (const directory of [__dirname, process.cwd()]) {
    try {
      return createRequire(join(directory, 'index.js')).resolve('plumeria-server/bin/lock-server');
    } catch (error) {
      if (/** @type {NodeJS.ErrnoException} */ (error).code !== 'MODULE_NOT_FOUND') throw error;
    }
  }
  return 'lock-server';
}

/** @param {import('./index.js').Client} client */
async function loseLocks(client) {
  const lose = Object(client)[Symbol.for('plumeria.loseLocks')];
  check('the client', client, ['a result of connect or createClient', () => typeof lose === 'function']);
  await lose.call(client);
}

/** @type {typeof import('./testing.js').startCluster} */
async function startCluster(options = {}) {
  checkOptions(options, { members: RULES.count, program: RULES.text });
  const { members = 1, program = findServer() } = options;
  // The cluster shuts down when this process closes the command pipe or dies.
  const flags = ['dev', '--base-port=0', `--replicas=${members}`, '--control', '--restart'];
  const server = spawn(program, flags, { detached: true });
  try {
    await once(server, 'spawn');
  } catch (cause) {
    const problem = /** @type {NodeJS.ErrnoException} */ (cause).code === 'ENOENT' ? 'was not found' : 'could not be started';
    const remedy = 'install the package plumeria-server, or pass the path of lock-server as the option program';
    throw new PlumeriaError(`'${program}' ${problem}; ${remedy}`, { cause });
  }

  let errors = '';
  /** @param {string} text */
  const collect = (text) => (errors += text);
  server.stderr.setEncoding('utf8').on('data', collect);
  // If the cluster has exited, the command fails anyway because it gets no response.
  server.stdin.on('error', () => {});
  const ended = once(server, 'close');
  const lines = createInterface(server.stdout)[Symbol.asyncIterator]();
  const { value: endpoints } = await lines.next();
  if (!endpoints) {
    await ended;
    throw new PlumeriaError(`the cluster did not start: ${errors.trim()}`);
  }
  server.stderr.off('data', collect);
  for (const member of endpoints.split(',')) {
    testMembers.add(member);
    server.once('close', () => testMembers.delete(member));
  }

  // Only pending calls keep the process alive, so a test that forgets to stop the cluster still exits.
  const handles = [server, .../** @type {import('node:net').Socket[]} */ ([server.stdin, server.stdout, server.stderr])];
  let calls = 0;
  for (const handle of handles) handle.unref();

  /**
   * @template T
   * @param {Promise<T>} result
   */
  async function keptAlive(result) {
    if (calls++ === 0) for (const handle of handles) handle.ref();
    try {
      return await result;
    } finally {
      if (--calls === 0) for (const handle of handles) handle.unref();
    }
  }

  /**
   * @param {'stop' | 'start'} verb
   * @param {number} id
   */
  async function command(verb, id) {
    check('the member', id, [`a whole number from 1 to ${members}`, () => Number.isInteger(id) && id >= 1 && id <= members]);
    server.stdin.write(`${verb} ${id}\n`);
    const { value: answer = 'the test cluster has exited' } = await keptAlive(lines.next());
    if (answer !== 'ok') throw new PlumeriaError(`member ${id} did not ${verb}: ${answer.replace(/^error /, '')}`);
  }

  async function stop() {
    server.kill();
    await keptAlive(ended);
  }

  return {
    endpoints: endpoints.split(','),
    stopMember: (id) => command('stop', id),
    startMember: (id) => command('start', id),
    loseLocks,
    stop,
    [Symbol.asyncDispose]: stop,
  };
}

/** @type {typeof import('./testing.js').rolledBack} */
const rolledBack = (/** @type {any} */ db) => {
  const isOne = (db?.isTransaction && db.client) || db?.escapeLiteral || (db?.unprepare && !db.promise) || typeof db?.inTransaction === 'boolean';
  check('the argument', db, ['a transaction of Knex, or one connection of pg, mysql2/promise or better-sqlite3', () => Boolean(isOne)]);
  // sql.js may come from a separate copy of this package. A pg pool replaces `release` for each borrower.
  db[Symbol.for('plumeria.rolledBack')] = db.release;
  return db;
};

module.exports = { fakeLock, rolledBack, startCluster };
