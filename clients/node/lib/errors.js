// The error classes, which are documented in index.d.ts.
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
   * A wait that times out during an outage throws an error that belongs to two classes, and so does a limit that keeps
   * the primary busy.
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

  /** This is a getter because loggers print an error's own properties. */
  get ticket() {
    return this.#ticket;
  }
}

/** Maps the native module's error kinds to classes. */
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
 * Calls the native module, and converts its errors to the matching class.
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
    // Applications retry on this code.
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

// Minifiers rename classes but not keys. The first line of a stack trace takes the error's name from the prototype.
for (const [name, Class] of Object.entries(exports)) {
  if (Class.prototype instanceof Error) Object.defineProperty(Class, 'name', { value: name }).prototype.name = name;
}
