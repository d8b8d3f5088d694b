// The examples of docs/clients/node.md. Those for Jest and bundlers are in frameworks.mjs.

import assert from 'node:assert/strict';
import { GUIDE, example, force, test, until } from './support.mjs';

/** @param {string} marker */
const connected = (marker) => `const locks = await connect(); ${example(GUIDE, marker)}`;

test('the first program takes a lock', async ({ program }) => {
  const [line] = await program(example(GUIDE, 'I hold')).finish();
  assert.match(line, /^I hold orders\/42 with fencing token \d+$/);
});

test('a module that only makes its client needs no cluster', async ({ program }) => {
  const text = example(GUIDE, 'I hold').split('await')[0].replace('createClient()', "createClient({ endpoints: 'unix:absent' })");
  assert.deepEqual(await program(`${text} console.log(locks.state);`).finish(), ['idle']);
});

test('the try and the set take their locks, unless they are in use', async ({ program, locks }) => {
  const [tried, set] = await program(connected('requestAll')).finish();
  assert.match(`${tried} ${set}`, /^mine \d+$/);
  await locks.request('orders/42', async () => assert.equal(await program(connected('requestAll')).line(), 'in use'));
});

test('the example takes a permit and runs a job', async ({ program }) => {
  const lines = await program(connected('runOnce')).finish();
  assert.match(lines.join('\n'), /^encoding on GPU 0\nthe report of .*:00:00.000Z$/);
});

test('the candidate stands again after a loss, and the follower sees it', async ({ program, locks }) => {
  const start = `const ADDRESS = 'here';
    const doOneStep = (token, { signal }) => sleep(3_600_000, console.log(token), { signal });`;
  const candidate = program(start + connected('lock.publish'));
  const token = Number(await candidate.line());
  const follower = program(connected('locks.watch'));
  assert.equal(await follower.line(), 'the leader is here');
  force({ name: 'leader', token });
  assert(Number(await candidate.line()) > token);
  assert.equal(await follower.line(), 'the leader is null');
  await until(async () => (await follower.line()) === 'the leader is here');
  assert.equal((await locks.inspect('leader')).value, 'here');
});

test('the leader and a waiting candidate resign on SIGTERM', async ({ program, locks }) => {
  const start = `const ADDRESS = 'here';
    const doOneStep = (token, { signal }) => sleep(3_600_000, console.log(token), { signal });
    const locks = await connect({ lease: 3_600_000 });`;
  const sample = example(GUIDE, 'lock.publish').replace("'leader'", "'resigning'");
  const leader = program(start + sample);
  await leader.line();
  const candidate = program(start + sample);
  await until(async () => (await locks.inspect('resigning')).waiters.length);
  for (const stopped of [candidate, leader]) {
    stopped.process.kill('SIGTERM');
    await stopped.finish(143);
  }
  assert.deepEqual(await locks.inspect('resigning'), { name: 'resigning', value: null, holders: [], waiters: [] });
});

test('the handler of SIGTERM lets a callback stop, and frees its lock', async ({ program, locks, name }) => {
  const worker = program(`
    const locks = await connect({ lease: 3_600_000, lockDelay: 3_600_000 });
    const server = { close: (done) => done() };
    ${example(GUIDE, 'server.close')}
    await locks.request(NAME, async (lock) => {
      console.log('entered');
      await lock.lost();
      await new Promise((resume) => setTimeout(resume, 100));
      console.log('left');
    }).catch(() => {});`);
  await worker.line();
  worker.process.kill('SIGTERM');
  assert.deepEqual(await worker.finish(143), ['left']);
  await locks.request(name, () => {});
});

test('the handler of SIGTERM lets the server finish a request', async ({ program }) => {
  const worker = program(`
    import { once } from 'node:events';
    import { createServer } from 'node:http';
    const locks = await connect();
    const work = async () => {
      process.kill(process.pid, 'SIGTERM');
      await once(process, 'SIGTERM');
      return 'shipped';
    };
    const server = createServer(async (_, response) => {
      response.setHeader('connection', 'close').end(await locks.request(NAME, work).catch(String));
    });
    ${example(GUIDE, 'server.close')}
    server.listen(0, '127.0.0.1', () => console.log(server.address().port));`);
  const response = await fetch(`http://127.0.0.1:${await worker.line()}/`);
  assert.equal(await response.text(), 'shipped');
  await worker.finish(143);
});

test('the example passes a lock', async ({ program }) => {
  const lines = await program(connected('lock.transfer')).finish();
  assert.match(lines.join(), /^shipping with token \d+$/);
});
