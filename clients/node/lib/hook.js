// Runs the program's revoke hook, for one lock at a time.
'use strict';

const { inspect } = require('node:util');
const { wait } = require('./waiting.js');

/**
 * Ends when the client is closed.
 * @param {import('./native.js').Client} client
 * @param {(revocation: import('../index.js').Revocation) => unknown} hook
 */
async function runHook(client, hook) {
  for (;;) {
    const revoked = await wait(() => client.nextRevocation(), undefined, false);
    if (!revoked) return;
    let isRunning = true;
    let hasSucceeded = false;
    try {
      await hook({
        ...revoked,
        get validFor() {
          return isRunning ? client.revocationValidFor() : 0;
        },
      });
      hasSucceeded = true;
    } catch (error) {
      const message = `the revoke hook for '${revoked.name}' failed; the client keeps the lock and tries again`;
      process.emitWarning(message, { type: 'PlumeriaWarning', detail: inspect(error) });
    } finally {
      isRunning = false;
      client.endRevocation(hasSucceeded);
    }
  }
}

module.exports = { runHook };
