// The error classes. index.d.ts describes them.
'use strict';

class PlumeriaError extends Error {
  code = 'ERR_PLUMERIA';
}

class ClosedError extends PlumeriaError {
  code = 'ERR_PLUMERIA_CLOSED';
}

class DeniedError extends PlumeriaError {
  code = 'ERR_PLUMERIA_DENIED';
}

class InvalidArgumentError extends PlumeriaError {
  code = 'ERR_PLUMERIA_INVALID_ARGUMENT';
}

class LimitReachedError extends PlumeriaError {
  code = 'ERR_PLUMERIA_LIMIT_REACHED';
}

class LockLostError extends PlumeriaError {
  code = 'ERR_PLUMERIA_LOCK_LOST';
}

class LockTimeoutError extends PlumeriaError {
  code = 'ERR_PLUMERIA_LOCK_TIMEOUT';
}

class UnavailableError extends PlumeriaError {
  code = 'ERR_PLUMERIA_UNAVAILABLE';
}

/** The class for each code of the native module. */
const CLASSES = new Map([
  ['closed', ClosedError],
  ['denied', DeniedError],
  ['invalid', InvalidArgumentError],
  ['limit', LimitReachedError],
  ['lost', LockLostError],
  ['other', PlumeriaError],
  ['timeout', LockTimeoutError],
  ['unavailable', UnavailableError],
]);

/**
 * Calls the native module, and gives its errors their class.
 * @template T
 * @param {() => T} call
 * @returns {T}
 */
function typed(call) {
  try {
    return call();
  } catch (error) {
    const { code, message } = /** @type {{ code: string, message: string }} */ (error);
    const Class = CLASSES.get(code);
    throw Class ? new Class(message) : error;
  }
}

module.exports = {
  ClosedError,
  DeniedError,
  InvalidArgumentError,
  LimitReachedError,
  LockLostError,
  LockTimeoutError,
  PlumeriaError,
  UnavailableError,
  typed,
};

// A minifier renames classes, but no keys. The first line of a stack trace takes the name from the prototype.
for (const [name, Class] of Object.entries(module.exports)) {
  if (Class !== typed) Object.defineProperty(Class, 'name', { value: name }).prototype.name = name;
}
