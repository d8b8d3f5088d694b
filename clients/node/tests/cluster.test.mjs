// Settings, TLS, and clusters that fail.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { DeniedError, LockLostError, connect } from 'plumeria';
import { startCluster } from 'plumeria/testing';
import { lockctl, never, test, until, waiters } from './support.mjs';

async function freeEndpoint() {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const { port } = /** @type {import('node:net').AddressInfo} */ (server.address());
  await once(server.close(), 'close');
  return `127.0.0.1:${port}`;
}

/**
 * @param {string[]} endpoints
 * @returns {number}
 */
function primaryPid(endpoints) {
  const { members } = JSON.parse(lockctl('--endpoints', endpoints.join(','), 'status', '--json'));
  return members.find((/** @type {{ role: string }} */ member) => member.role === 'primary').pid;
}

test('without a cluster, connect names the endpoint, and a signal ends its search', async ({ defer }) => {
  const folder = mkdtempSync(join(tmpdir(), 'plumeria-'));
  defer(() => rmSync(folder, { recursive: true }));
  const endpoints = `unix:${folder}/none`;
  await assert.rejects(connect({ endpoints, connectTimeout: 200 }), { name: 'UnavailableError', message: /none/ });
  const signal = AbortSignal.timeout(50);
  await assert.rejects(connect({ endpoints, connectTimeout: Infinity, signal }), { name: 'TimeoutError' });
});

test('a member with TLS serves only what its rules allow', async ({ open, defer }) => {
  const cwd = mkdtempSync(join(tmpdir(), 'plumeria-'));
  defer(() => rmSync(cwd, { recursive: true, maxRetries: 5 }));
  execFileSync('lock-server', ['certs', 'tls', '--member', '1', '--client', 'me'], { cwd, stdio: 'pipe' });
  writeFileSync(`${cwd}/rules.toml`, '[[rule]]\nclient = "me"\nprefix = "mine/"\nmay = ["acquire"]\n');
  const endpoints = await freeEndpoint();
  const flags = `--tls-cert=tls/member-1.crt --tls-key=tls/member-1.key --tls-ca=tls/ca.crt --access-rules=rules.toml
    --id=1 --cluster=1=${endpoints} --data-dir=data --allow-volatile`;
  const member = spawn('lock-server', flags.split(/\s+/), { cwd, stdio: 'ignore' });
  defer(() => member.kill('SIGKILL'));
  const locks = await open({ endpoints, tls: { cert: `${cwd}/tls/me.crt`, key: `${cwd}/tls/me.key`, ca: `${cwd}/tls/ca.crt` } });
  assert(await locks.request('mine/a', (lock) => lock.valid));
  await assert.rejects(locks.request('yours/a', never), DeniedError);
});

test('holders keep their locks while the primary is killed', async ({ open, defer, name }) => {
  const { endpoints, stop } = await startCluster({ members: 3 });
  defer(stop);
  const clients = [await open({ endpoints }), await open({ endpoints })];
  const kept = await clients[0].acquire(`${name}/kept`);
  let [counter, uses, goal] = [0, 0, Infinity];
  const add = async () => {
    const seen = counter;
    await sleep(1);
    [counter, uses] = [seen + 1, uses + 1];
  };
  const loops = clients.map(async (client) => {
    while (uses < goal) await client.request(name, add);
  });
  await until(() => uses > 20);
  process.kill(primaryPid(endpoints), 'SIGKILL');
  await clients[1].request(`${name}/after`, () => (goal = uses + 20));
  await Promise.all(loops);
  assert.deepEqual([counter, kept.valid], [uses, true]);
});

test('a holder and a follower learn that the cluster hangs', async ({ open, defer, name }) => {
  const { endpoints, stop } = await startCluster();
  defer(stop);
  const [locks, pid] = [await open({ endpoints, lease: 1500 }), primaryPid(endpoints)];
  const [lock, watch] = [await locks.acquire(name), locks.watch(`${name}/leader`)];
  assert.equal((await watch.next()).value?.kind, 'state');
  process.kill(pid, 'SIGSTOP');
  try {
    await lock.lost();
    assert.throws(() => lock.release(), LockLostError);
    assert.equal((await watch.next()).value?.kind, 'silent');
    await assert.rejects(locks.request(name, { timeout: 100 }, never), /no primary/);
  } finally {
    process.kill(pid, 'SIGCONT');
  }
  for await (const { kind } of watch) if (kind === 'resumed') break;
  assert(await locks.request(name, (again) => again.valid));
});

test('after a lost session old locks stay invalid and waits go on', async ({ program, locks, name }) => {
  const wanted = await locks.acquire(`${name}/wanted`);
  const paused = program(`
    const locks = await connect({ lease: 1500, logger: { info() {}, warn() {} } });
    const old = await locks.acquire(NAME);
    await locks.request(NAME + '/wanted', (wanted) => console.log(old.valid, old.signal.aborted, wanted.valid));
    await locks.request(NAME, (lock) => console.log(old.valid, lock.token > old.token));`);
  await waiters(locks, wanted.name, 1);
  paused.process.kill('SIGSTOP');
  await locks.request(name, () => paused.process.kill('SIGCONT'));
  wanted.release();
  assert.deepEqual(await paused.finish(), ['false true true', 'false true']);
});
