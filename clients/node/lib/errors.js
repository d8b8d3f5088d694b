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
  unavailable = false;
}

class LockLostError extends PlumeriaError {
  code = /** @type {const} */ ('ERR_PLUMERIA_LOCK_LOST');
  /** @type {import('../index.js').LossReason | undefined} */
  reason;
}

class LockTimeoutError extends PlumeriaError {
  code = 'ERR_PLUMERIA_LOCK_TIMEOUT';
  unavailable = false;
  /** @type {import('../index.js').Party | undefined} */
  holder;
}

class UnavailableError extends PlumeriaError {
  code = 'ERR_PLUMERIA_UNAVAILABLE';

  /**
   * A wait that ends during an outage gives an error of two classes. So does a limit that keeps the primary busy.
   * @param {unknown} value
   */
  static [Symbol.hasInstance](value) {
    const mayBeBoth = value instanceof LockTimeoutError || value instanceof LimitReachedError;
    if (this === UnavailableError && mayBeBoth) return value.unavailable;
    return Function.prototype[Symbol.hasInstance].call(this, value);
  }
}

class TicketSpentError extends PlumeriaError {
  code = 'ERR_PLUMERIA_TICKET_SPENT';
}

class TransferUnknownError extends UnavailableError {
  #ticket;

  /**
   * @param {string} message
   * @param {string} ticket
   */
  constructor(message, ticket) {
    super(message);
    this.#ticket = ticket;
  }

  /** A getter, because loggers print the own properties of an error. */
  get ticket() {
    return this.#ticket;
  }
}

/** The class for each kind of error of the native module. */
const CLASSES = new Map([
  ['closed', ClosedError],
  ['denied', DeniedError],
  ['invalid', InvalidArgumentError],
  ['limit', LimitReachedError],
  ['lost', LockLostError],
  ['other', PlumeriaError],
  ['spent', TicketSpentError],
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
    const [kind, detail] = String(code).split('/');
    if (kind === 'unknown') throw new TransferUnknownError(message, detail);
    if (kind === 'held') throw Object.assign(new LockTimeoutError(message), { holder: JSON.parse(code.slice('held/'.length)) });
    const Class = CLASSES.get(kind);
    if (!Class) throw error;
    const details = detail && (detail === 'unavailable' ? { unavailable: true } : { reason: detail });
    // Programs retry on this code.
    const retried = code === 'limit/unavailable' && { code: 'ERR_PLUMERIA_UNAVAILABLE' };
    throw Object.assign(new Class(message), details, retried);
  }
}

/**
 * @param {import('./native.js').Loss} loss
 * @param {ErrorOptions} [options]
 */
function lostError({ message, reason }, options) {
  return Object.assign(new LockLostError(message, options), { reason });
}

exports.ClosedError = ClosedError;
exports.DeniedError = DeniedError;
exports.InvalidArgumentError = InvalidArgumentError;
exports.LimitReachedError = LimitReachedError;
exports.LockLostError = LockLostError;
exports.LockTimeoutError = LockTimeoutError;
exports.PlumeriaError = PlumeriaError;
exports.TicketSpentError = TicketSpentError;
exports.TransferUnknownError = TransferUnknownError;
exports.UnavailableError = UnavailableError;
exports.lostError = lostError;
exports.typed = typed;

// A minifier renames classes, but no keys. The first line of a stack trace takes the name from the prototype.
for (const [name, Class] of Object.entries(exports)) {
  if (Class.prototype instanceof Error) Object.defineProperty(Class, 'name', { value: name }).prototype.name = name;
}
