// Appends lines to backup.log while it holds the lock `backup`.
//
// Usage: node backup.mjs [STEPS]. docs/http.md explains the rules that it follows.

import console from 'node:console';
import { once } from 'node:events';
import { appendFile } from 'node:fs/promises';
import { request } from 'node:http';
import { uptime } from 'node:os';
import process from 'node:process';
import { text } from 'node:stream/consumers';
import { clearInterval, setInterval } from 'node:timers';
import { setTimeout as sleep } from 'node:timers/promises';

const url = process.env.LOCK_URL ?? 'http://127.0.0.1:7180';
let session = '';
let sequence = 0;
let validUntil = 0;

/** Milliseconds since the boot. Unlike performance.now(), this counts a suspension. */
const now = () => uptime() * 1000;

/** Sends a request. Throws unless it succeeds. */
async function ask(method, path, { body, timeout = 2000 } = {}) {
  sequence += 1;
  const headers = { 'Lock-Session': session, 'Lock-Sequence': sequence };
  // The service runs on this host. Without the global agent, requests never go to a proxy.
  const sent = request(`${url}/v1/${path}`, { method, headers, timeout, agent: false });
  sent.on('timeout', () => sent.destroy(new Error('the service does not answer')));
  const [response] = await once(sent.end(JSON.stringify(body)), 'response');
  const answer = await text(response);
  if (response.statusCode >= 300) throw new Error(`${response.statusCode} ${answer}`);
  return JSON.parse(answer);
}

async function renew() {
  const sent = now();
  const { held } = await ask('PUT', 'session');
  validUntil = held.length > 0 ? sent + held[0].valid_ms : 0;
}

/** Throws if the lock may belong to another program. */
function check() {
  if (now() >= validUntil) throw new Error('the lock is lost');
}

({ session } = await ask('POST', 'session', { body: { name: 'backup.mjs' } }));
let renewer;
try {
  const { token } = (await ask('POST', 'locks?name=backup&wait=5s', { timeout: 15000 })).locks[0];
  await renew();
  renewer = setInterval(() => renew().catch((error) => console.error(`cannot renew: ${error}`)), 2500);

  console.log(`I hold backup with token ${token}`);
  for (let step = 0; step < Number(process.argv[2] ?? 3); step += 1) {
    check();
    await appendFile('backup.log', `token ${token}, step ${step}\n`);
    await sleep(100);
  }
  check();
} finally {
  clearInterval(renewer);
  await ask('DELETE', 'session');
}
