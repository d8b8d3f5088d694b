// Releases the locks when the process or worker thread exits.
'use strict';

const { isBusy, wait } = require('./waiting.js');

/** @import { Client } from './native.js' */

/**
 * Maps each open client to whether it has a revoke hook. Like a socket, an open client is never garbage-collected.
 * @type {Map<Client, boolean>}
 */
const clients = new Map();

/**
 * Revoke hooks need the event loop, so they run when it has nothing else to do. They must not run while a lock is in
 * use.
 */
function onBeforeExit() {
  if (isBusy()) return;
  for (const [client, hasHook] of clients) {
    if (hasHook && !client.holdsLocks()) {
      wait(() => client.endSession()).catch((/** @type {Error} */ error) => {
        process.emitWarning(`could not release the locks at exit: ${error.message}`, 'PlumeriaWarning');
      });
    }
  }
}

function onExit() {
  for (const client of clients.keys()) client.exit();
}

/**
 * @param {Client} client
 * @param {boolean} hasHook
 */
function closeAtExit(client, hasHook) {
  if (clients.size === 0) process.on('beforeExit', onBeforeExit).on('exit', onExit);
  clients.set(client, hasHook);
}

/** @param {Client} client */
function forget(client) {
  if (clients.delete(client) && clients.size === 0) process.off('beforeExit', onBeforeExit).off('exit', onExit);
}

module.exports = { closeAtExit, forget };
