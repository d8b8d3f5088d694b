// The library inside Jest, web servers, a minified bundle and the TypeScript compiler. The tests install these tools from
// npm into Cargo's target directory, so they run only with `npm run test:frameworks`.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { cpSync, existsSync, globSync, mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { promisify } from 'node:util';
import { CHECKOUT, GUIDE, TIMEOUT, example, examples, isFree, test } from './support.mjs';

const TOOLS = resolve(CHECKOUT, process.env.CARGO_TARGET_DIR ?? 'target', 'node-frameworks');
const JESTS = ['jest@29.7.0', 'jest@30.5.2'];
const ESBUILD = 'esbuild@0.28.2';
const TYPESCRIPT = ['typescript@7.1.2', '@types/node@26.6.13', '@types/jest@30.0.1', '@opentelemetry/api@1'];

/**
 * Makes a project with these tools, this package and these files.
 * @param {string[]} tools
 * @param {Record<string, string>} files
 */
async function project(tools, files) {
  const prefix = join(TOOLS, tools.join('+').replaceAll('/', '-'));
  if (!existsSync(join(prefix, 'installed'))) {
    mkdirSync(prefix, { recursive: true });
    await promisify(execFile)('npm', ['install', '--no-audit', '--no-fund', '--prefix', prefix, ...tools]);
    writeFileSync(join(prefix, 'installed'), '');
  }
  const cwd = join(prefix, 'project');
  rmSync(cwd, { recursive: true, force: true });
  for (const file of globSync(['package.json', '*.js', '*.d.ts', 'lib', 'plumeria.node'])) {
    cpSync(file, join(cwd, 'node_modules/plumeria', file), { recursive: true });
  }
  for (const [file, text] of Object.entries({ 'package.json': '{}', ...files })) writeFileSync(join(cwd, file), text);

  /**
   * Runs a command, which must exit on its own.
   * @param {string} command
   * @returns {Promise<{ status: unknown, output: string }>}
   */
  const run = (command) =>
    new Promise((resolve) => {
      const env = { ...process.env, PATH: `${prefix}/node_modules/.bin:${process.env.PATH}` };
      execFile('sh', ['-c', `exec ${command}`], { cwd, env, timeout: 2 * TIMEOUT, killSignal: 'SIGKILL' }, (error, out, errors) =>
        resolve({ status: error ? (error.code ?? 'it hangs') : 0, output: out + errors }),
      );
    });
  /** @param {string} command */
  const pass = async (command) => {
    const { status, output } = await run(command);
    assert.equal(status, 0, `${command}: ${status}\n${output}`);
    return output;
  };
  return { cwd, run, pass };
}

for (const jest of JESTS) {
  const command = `jest --config '{"transform":{}}' --no-watchman`;

  test(`${jest} runs requests with signals, and ends with all locks free`, async ({ locks, name }) => {
    // The one-hour lease proves that the locks were released and did not just expire.
    const text = `
      const { LockTimeoutError, connect } = require('plumeria');
      const NAME = '${name}/' + require('node:path').basename(__filename);
      test('a signal', async () => {
        const locks = await connect({ lease: 3_600_000 });
        const { signal } = new AbortController();
        expect(await locks.request(NAME, { signal }, (lock) => lock.valid)).toBe(true);
        await locks.request(NAME, { timeout: 10_000 }, async () => {
          await expect(locks.request(NAME, { signal: AbortSignal.timeout(10) }, () => {})).rejects.toHaveProperty('name', 'TimeoutError');
          await expect(locks.request(NAME, { timeout: 10 }, () => {})).rejects.toThrow(LockTimeoutError);
        });
      });
      test('fake timers', async () => {
        jest.useFakeTimers();
        const locks = await connect({ lease: 3_600_000 });
        for (let use = 0; use < 1100; use++) await locks.request(NAME, { cache: true }, () => {});
        await expect(locks.request(NAME, () => locks.close())).rejects.toHaveProperty('reason', 'closed');
        jest.useRealTimers();
      });`;
    const { pass } = await project([jest], { 'a.test.js': text, 'b.test.js': text });
    for (const flag of ['--runInBand', '--maxWorkers=2 --no-cache']) {
      assert.match(await pass(`${command} --testTimeout=${TIMEOUT / 2} ${flag}`), /Tests: +4 passed/);
      for (const file of ['a', 'b']) assert(await isFree(locks, `${name}/${file}.test.js`));
    }
  });

  test(`${jest} ends after a test that exceeds its timeout while it holds a lock`, async () => {
    const text = `${example(GUIDE, 'afterEach')}
      test('hangs', () => locks.request('a', () => locks.request('a', () => {})), 500);
      test('never ends', () => locks.request('b', () => new Promise(() => {})), 500);
      test('goes on', () => locks.requestAll(['a', 'b'], () => {}));`;
    const { run } = await project([jest], { 'a.test.js': text });
    const { status, output } = await run(`${command} --testTimeout=${TIMEOUT}`);
    assert.equal(status, 1, output);
    assert.match(output, /Exceeded timeout of 500 ms[^]*Tests: +2 failed, 2 passed/);
    assert.doesNotMatch(output, /did not exit|torn down|for a hook/);
  });
}

test('a minified bundle keeps the names of errors, and gives its locks back at SIGTERM', async ({ locks, name }) => {
  const text = `
    import { connect } from 'plumeria';
    connect({ lease: 3_600_000 }).then((locks) => {
      process.once('SIGTERM', () => locks.close());
      return locks.request('${name}', async (lock) => {
        const error = await locks.acquire(lock.name, { timeout: 10 }).catch((error) => error);
        console.log(error.name, error.constructor.name, error.stack.split(':')[0], error.code);
        process.kill(process.pid, 'SIGTERM');
        await lock.lost();
      });
    }).catch((error) => console.log(error.name));`;
  const { cwd, pass } = await project([ESBUILD], { 'app.js': text });
  const commands = example(GUIDE, 'esbuild', 'sh').trim().split('\n');
  assert.equal(commands.length, 2);
  for (const command of commands) {
    await pass(command);
    if (!command.includes('external')) rmSync(join(cwd, 'node_modules'), { recursive: true });
    const output = await pass('node dist/app.js');
    assert.equal(output, `${'LockTimeoutError '.repeat(3)}ERR_PLUMERIA_LOCK_TIMEOUT\nLockLostError\n`);
    assert(await isFree(locks, name));
  }
});

for (const [framework, server] of Object.entries({
  Express: `express().get('/:chat', (request, response) => pipeline(Readable.fromWeb(bodyOf(request.params.chat)), response))`,
  Hono: `getRequestListener(new Hono().get('/:chat', (c) => new Response(bodyOf(c.req.param('chat')))).fetch)`,
})) {
  test(`a streamed answer of ${framework} has its lock until its end, a disconnect or a loss`, async () => {
    const text = `import assert from 'node:assert/strict';
      import { once } from 'node:events';
      import { createServer } from 'node:http';
      import { Readable } from 'node:stream';
      import { pipeline } from 'node:stream/promises';
      import { setTimeout as sleep } from 'node:timers/promises';
      import { getRequestListener } from '@hono/node-server';
      import express from 'express';
      import { Hono } from 'hono';
      import { createClient } from 'plumeria';
      let [locks, inside] = [createClient(), 0];
      async function* answer(chat, { signal }) {
        try {
          yield String(++inside);
          yield await sleep(chat === 'short' ? 20 : 3_600_000, '.', { signal });
        } finally {
          await sleep(20).then(() => inside--);
        }
      }
      const bodyOf = (chat) => { ${example(GUIDE, 'ReadableStream')} return body; };
      const server = createServer(${server}).listen(0, '127.0.0.1');
      await once(server, 'listening');
      const ask = (chat, signal) => fetch('http://127.0.0.1:' + server.address().port + '/' + chat, { signal });
      await Promise.all([1, 2, 3, 4].map(async () => assert.equal(await (await ask('short')).text(), '1.')));
      for (const disconnects of [true, true, false]) {
        const reader = (await ask('long')).body.getReader();
        assert.equal(String(Buffer.from((await reader.read()).value)), '1');
        await assert.rejects(ask('long', AbortSignal.timeout(200)).then((waiter) => waiter.text()));
        await (disconnects ? reader.cancel() : Promise.all([locks.close(), assert.rejects(reader.read())]));
      }
      process.exit();`;
    await (await project(['express@5', 'hono@5', '@hono/node-server@2'], { 'main.mjs': text })).pass('node main.mjs');
  });
}

test('the types expose the names in a lock set, and confirm() on every lock', async () => {
  const text = `
    import type { Callback, Client, Lock, LockOptions, SetOptions } from 'plumeria';
    declare const locks: Client, names: string[], options: SetOptions, double: Lock;
    await locks.request('a', { outageGrace: 1000 }, (lock) => lock.confirm());
    await locks.semaphore('a', 1).request((permit) => permit.confirm());
    await (await locks.acquire('a')).confirm();
    await locks.cancelTicket('ticket');
    jest.spyOn(locks, 'request').mockImplementation(async (_name, _options, work) => work(double));
    declare function request<T>(name: string, work: Callback<Lock, T>): Promise<T>;
    declare function request<T>(name: string, options: LockOptions, work: Callback<Lock, T>): Promise<T>;
    const fake: Client = { ...locks, request, acquire: async () => double };
    await locks.requestAll(['a', 'b'], { shared: ['rates'] }, (set) => set.get('a').token + set.get('rates').token);
    await locks.requestAll(['a', 'b'], options, (set) => set.get('b').token);
    await locks.requestAll<number>(names, (set: Map<string, Lock>) => set.size);
    // @ts-expect-error
    await locks.requestAll(['a'], (set) => set.get('c').token);
    // @ts-expect-error
    await locks.requestAll(names, { timeout: 1 }, (set) => set.get('a').token);`;
  const { pass } = await project(TYPESCRIPT, { 'set.mts': text });
  await pass('tsc --strict --noEmit --module nodenext --types node,jest set.mts');
});

test('the compiler accepts the examples of the guide in strict mode', async () => {
  const given = `
    declare const locks: import('plumeria').Client, ADDRESS: string, server: import('node:http').Server;
    declare const pool: { query(text: string, values?: unknown[]): Promise<{ rows: { items: number }[] }> };
    declare const chat: string, answer: (chat: string, options: { signal: AbortSignal }) => AsyncIterable<string>;
    declare function doOneStep(token: number, options: { signal: AbortSignal }): Promise<void>;`;
  const files = examples(GUIDE).map((text, at) => (text.includes('require(') ? [`${at}.cjs`, text] : [`${at}.mts`, text]));
  const { pass } = await project(TYPESCRIPT, { ...Object.fromEntries(files), 'given.d.ts': given });
  await pass('tsc --strict --noEmit --allowJs --checkJs --module nodenext --types node,jest *.cjs *ts');
});

test("OpenTelemetry gets a wait in the caller's trace and in the metrics, also if its SDK starts later", async ({ name }) => {
  const text = `import assert from 'node:assert/strict';
    import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks';
    import * as sdk from '@opentelemetry/sdk-metrics';
    import { InMemorySpanExporter, SimpleSpanProcessor, TracerProvider } from '@opentelemetry/sdk-trace';
    ${example(GUIDE, 'otelListener')}
    const [spans, exporter] = [new InMemorySpanExporter(), new sdk.InMemoryMetricExporter(sdk.AggregationTemporality.CUMULATIVE)];
    api.context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
    api.trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter: spans })] }));
    const reader = new sdk.PeriodicExportingMetricReader({ exporter });
    api.metrics.setGlobalMeterProvider(new sdk.MeterProvider({ readers: [reader] }));
    const lock = await locks.acquire('orders/${name}');
    const parent = await api.trace.getTracer('shop').startActiveSpan('request', async (span) => {
      await assert.rejects(locks.acquire(lock.name, { timeout: 50 }));
      return span.spanContext().spanId;
    });
    const metric = async (name) => (await reader.collect()).resourceMetrics.scopeMetrics[0].metrics.find((it) => it.descriptor.name.endsWith(name));
    const holders = async () => (await metric('holders')).dataPoints.find((point) => point.attributes['plumeria.prefix'] === 'orders/').value;
    assert.equal(await holders(), 1);
    lock.release();
    assert.equal((await metric('hold.duration')).dataPoints[0].value.count, 1);
    assert.equal(await holders(), 0);
    await locks.close();
    assert.deepEqual(spans.getFinishedSpans().map((span) => [span.name, span.parentSpanContext?.spanId, span.status.code]),
      [['plumeria.wait', undefined, 0], ['plumeria.wait', parent, 0]]);
    const wait = await metric('wait.duration');
    assert.deepEqual(wait.dataPoints.map((point) => Object.values(point.attributes).join()), ['lock,orders/,timeout', 'lock,orders/,granted']);
    assert(wait.dataPoints[0].value.sum > 0.04 && wait.dataPoints[0].value.sum < 40);`;
  const tools = ['api@1', 'context-async-hooks@3', 'sdk-metrics@3', 'sdk-trace@3'].map((tool) => `@opentelemetry/${tool}`);
  await (await project(tools, { 'main.mjs': text })).pass('node main.mjs');
});
