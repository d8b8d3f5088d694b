// The test cluster that applications use in their own tests.

import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { LockLostError } from 'plumeria';
import { fakeLock, startCluster } from 'plumeria/testing';
import { lockctl, test, until } from './support.mjs';

/**
 * @param {string[]} endpoints
 * @returns {number}
 */
const firstPid = (endpoints) => JSON.parse(lockctl(`--endpoints=${endpoints}`, '--connect-timeout=60s', 'status', '--json')).members[0].pid;

test('a test cluster names why it does not start', async () => {
  await assert.rejects(startCluster({ program: 'no-such-server' }), /'no-such-server' was not found/);
  await assert.rejects(startCluster({ members: 10 }), /--replicas/);
});

test('a test cluster ends with a program that does not stop it, also after a restart', async ({ program }) => {
  for (const steps of ['', 'await cluster.stopMember(1); await cluster.startMember(1);']) {
    const text = `import { startCluster } from 'plumeria/testing';
      const cluster = await startCluster();
      ${steps}
      process.env.LOCK_CREDENTIALS = 'of another cluster';
      await (await connect({ endpoints: cluster.endpoints, connectTimeout: Infinity })).close();
      delete process.env.LOCK_CREDENTIALS;
      console.log(JSON.parse(String((await import('node:child_process')).execSync(
        'lockctl status --json --endpoints ' + cluster.endpoints))).members[0].pid);`;
    const [pid] = await program(text).finish();
    await until(() => !existsSync(`/proc/${pid}`));
  }
});

test('a stopped member starts again with its locks', async ({ open, defer, name }) => {
  const { endpoints, stop, stopMember, startMember } = await startCluster();
  defer(stop);
  const [locks, other] = [await open({ endpoints, lease: 600_000 }), await open({ endpoints, lease: 600_000 })];
  const { token } = await locks.acquire(name);
  for (let round = 0; round < 2; round++) {
    const pid = firstPid(endpoints);
    await Promise.all([stopMember(1), stopMember(1)]);
    assert(!existsSync(`/proc/${pid}`));
    await Promise.all([startMember(1), startMember(1)]);
    assert.equal((await other.inspect(name)).holders[0].token, token);
  }
  await assert.rejects(stopMember(2), { name: 'InvalidArgumentError', message: /from 1 to 1, not 2/ });
  await Promise.all([locks.close(), other.close()]);
  await stop();
  await assert.rejects(startMember(1), /member 1 did not start: the test cluster has exited/);
});

test('a member that dies starts again, and ends with its cluster', async ({ open, defer }) => {
  const { endpoints, stop } = await startCluster();
  defer(stop);
  const killed = firstPid(endpoints);
  process.kill(killed, 'SIGKILL');
  await (await open({ endpoints })).close();
  const pid = firstPid(endpoints);
  await stop();
  assert(pid !== killed && !existsSync(`/proc/${pid}`));
});

test('a fake lock is valid until the test loses it', async () => {
  const lock = fakeLock('a', { token: 7 });
  await lock.publish('here');
  assert.deepEqual([lock.name, lock.token, lock.value, lock.valid], ['a', 7, 'here', true]);
  lock.lose();
  await lock.lost();
  assert(!lock.valid && lock.signal.aborted && lock.validFor === 0);
  await assert.rejects(lock.publish('late'), LockLostError);
  assert.throws(() => lock.release(), LockLostError);
});
