'use strict';

// npm only warns about an older Node, in which the first wait with a signal would fail. Bun and Deno report other
// versions of Node, so this checks for the newest feature that the library uses.
if (!WeakMap.prototype.getOrInsertComputed) {
  throw new Error('plumeria: this runtime is too old. Upgrade to Node 26, or use version 0.2.0 of plumeria.');
}

// Node finds the names for `import` by reading this file, so the exports must stay a literal list.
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
