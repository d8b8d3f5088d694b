// Settings, TLS, and clusters that fail.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { DeniedError, LockLostError, connect } from 'plumeria';
import { startCluster } from 'plumeria/testing';
import { lockctl, never, test } from './support.mjs';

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
  const directory = mkdtempSync(join(tmpdir(), 'plumeria-'));
  defer(() => rmSync(directory, { recursive: true }));
  const endpoints = `unix:${directory}/none`;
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
    --id=1 --cluster=1=${endpoints} --data-dir=data --allow-volatile --auto-init`;
  const member = spawn('lock-server', flags.split(/\s+/), { cwd, stdio: 'ignore' });
  defer(() => member.kill('SIGKILL'));
  const locks = await open({ endpoints, tls: { cert: `${cwd}/tls/me.crt`, key: `${cwd}/tls/me.key`, ca: `${cwd}/tls/ca.crt` } });
  assert(await locks.request('mine/a', (lock) => lock.valid));
  await assert.rejects(locks.request('yours/a', never), DeniedError);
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
