'use strict';

// npm only warns about an unsupported Node version, on which the first wait with a signal would fail. Bun and Deno
// report different Node versions, so test for the newest feature that the library uses instead.
if (!WeakMap.prototype.getOrInsertComputed) {
  throw new Error('plumeria: this runtime is too old. Upgrade to Node 26, or use version 0.2.0 of plumeria.');
}

// Node discovers the named exports for `import` by parsing this file, so they must remain a literal list.
const { connect, createClient } = require('./lib/client.js');
const {
  ClosedError,
  DeniedError,
  InvalidArgumentError,
  LimitReachedError,
  LockLostError,
  LockTimeoutError,
  PlumeriaError,
  TicketSpentError,
  TransferUnknownError,
  UnavailableError,
} = require('./lib/errors.js');

module.exports = {
  connect,
  createClient,
  ClosedError,
  DeniedError,
  InvalidArgumentError,
  LimitReachedError,
  LockLostError,
  LockTimeoutError,
  PlumeriaError,
  TicketSpentError,
  TransferUnknownError,
  UnavailableError,
};
