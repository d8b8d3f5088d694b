// Validates the application's arguments, so that each error can say which argument is wrong.
'use strict';

const { ReadStream } = require('node:fs');
const { Readable, isReadable } = require('node:stream');
const { inspect, types } = require('node:util');
const { InvalidArgumentError } = require('./errors.js');

/** Maximum length of a string that an error message quotes. The shortest token is one character longer. */
const SHOWN_MAX = 15;
/** Maximum length of an array of strings whose items an error message lists. */
const ITEMS_MAX = 3;

/**
 * A requirement for an argument, as a description and a predicate.
 * @typedef {[expected: string, test: (value: unknown) => boolean]} Rule
 */

/**
 * UTF-8 cannot encode lone surrogates, and replacing them could make different names collide.
 * @param {unknown} value
 */
const isText = (value) => typeof value === 'string' && value.isWellFormed();
/** @param {unknown} value */
const isTexts = (value) => Array.isArray(value) && [...value].every(isText);
/** @param {unknown} value */
const isTimestamp = (value) => Number.isSafeInteger(value) && Number(value) >= 0;
/** @param {unknown} value */
const isLogger = (value) => ['info', 'warn'].every((level) => typeof Object(value)[level] === 'function');

/**
 * The checks that a request can turn off. This library accepts `release-before-commit`, but does not detect that
 * mistake.
 */
const MISTAKES = ['no-table', 'release-before-commit', 'unfinished-work'];

/** @type {Set<string>} Members of running test clusters, whose clients ignore the environment variables. */
const testMembers = new Set();

/** @satisfies {Record<string, Rule>} */
const RULES = {
  text: ['a string', isText],
  texts: ['an array of strings', isTexts],
  textOrTexts: ['a string or an array of strings', (value) => isText(value) || isTexts(value)],
  flag: ['true or false', (value) => typeof value === 'boolean'],
  time: ['a non-negative number of milliseconds', (value) => typeof value === 'number' && value >= 0],
  date: ['a Date or a whole number of milliseconds since 1970', (value) => isTimestamp(types.isDate(value) ? +value : value)],
  count: ['a whole number from 1 to 4294967295', (value) => typeof value === 'number' && value > 0 && value >>> 0 === value],
  mode: ["'exclusive' or 'shared'", (value) => value === 'exclusive' || value === 'shared'],
  signal: ['an AbortSignal', (value) => value instanceof AbortSignal],
  callback: ['a function that is not a generator', (value) => typeof value === 'function' && !types.isGeneratorFunction(value)],
  logger: ['an object with the methods info and warn', isLogger],
  allow: [`an array of '${MISTAKES.join("' or '")}'`, (value) => Array.isArray(value) && value.every((name) => MISTAKES.includes(name))],
  any: ['any value', () => true],
  object: ['an object', (value) => typeof value === 'object' && value !== null && !Array.isArray(value)],
};

/**
 * @param {string} what
 * @param {unknown} value
 * @param {Rule} rule
 */
function check(what, value, [expected, test]) {
  if (!test(value)) {
    throw new InvalidArgumentError(`${what} must be ${expected}, not ${describeArgument(value)}`);
  }
}

/**
 * Describes an invalid argument. An object or a long string may contain a key or a ticket, so only its type is shown.
 * @param {unknown} value
 * @returns {string}
 */
function describeArgument(value) {
  if (Array.isArray(value) && value.length <= ITEMS_MAX && [...value].every((item) => typeof item === 'string')) {
    return `[${value.map(describeArgument).join(', ')}]`;
  }
  if (typeof value === 'string' && !value.isWellFormed()) return 'invalid Unicode with an unpaired surrogate';
  if (typeof value === 'string') return value.length <= SHOWN_MAX ? inspect(value) : `a string of ${value.length} characters`;
  return Object(value) === value ? `an instance of ${Object(value).constructor?.name ?? 'Object'}` : inspect(value);
}

/**
 * Rejects unknown options, because a misspelt `timeout` would otherwise mean waiting forever.
 * @param {object} options
 * @param {Record<string, Rule>} rules
 */
function checkOptions(options, rules) {
  check('the options', options, RULES.object);
  for (const key in options) {
    const value = Reflect.get(options, key);
    if (value === undefined) continue;
    if (!Object.hasOwn(rules, key)) {
      // Code written for Web Locks may pass `steal: false`, but the message should not suggest that option.
      const known = Object.keys(rules).filter((option) => option !== 'steal');
      throw new InvalidArgumentError(`unknown option ${inspect(key)}; the options are ${known.join(', ')}`);
    }
    check(key, value, rules[key]);
  }
}

/**
 * The message does not show the value, which may contain a ticket.
 * @param {unknown} ticket
 */
function checkTicket(ticket) {
  if (typeof ticket !== 'string') throw new InvalidArgumentError(`the ticket must be a string, not ${ticket === null ? null : typeof ticket}`);
}

/** @param {unknown[]} values The arguments to `acquire` that follow the name. */
function rejectCallback(...values) {
  if (values.some((value) => typeof value === 'function')) {
    throw new InvalidArgumentError('acquire does not take a callback; use request(), which runs the callback and then releases the lock');
  }
}

/**
 * Validates a function that will run under a lock or permit.
 * @param {string} what
 * @param {unknown} work
 * @param {{ allow?: unknown } | undefined} options May not have been validated yet.
 */
function checkWork(what, work, options) {
  if (types.isGeneratorFunction(work)) rejectUnfinishedWork(`${what} is a generator function`, options?.allow);
  else check(what, work, RULES.callback);
}

/**
 * Validates the return value of a function that ran under a lock or permit.
 * @param {unknown} result
 * @param {unknown} allow
 */
function checkResult(result, allow) {
  if (typeof result !== 'object' || result === null) return;
  if (types.isGeneratorObject(result)) rejectUnfinishedWork('the callback returned a generator', allow);
  if (isUnfinishedStream(result)) rejectUnfinishedWork('the callback returned a stream that has not ended', allow);
}

/**
 * Whether a stream still has to run application code or read a file. This excludes sockets and HTTP messages, which
 * callbacks often return, because they only receive data. They are subclasses of `Readable`, and a `fetch` body is a
 * byte stream.
 * @param {object} value
 */
function isUnfinishedStream(value) {
  if (value instanceof Readable) return value.readable && (value.constructor === Readable || value instanceof ReadStream);
  return value instanceof ReadableStream && !value.locked && isReadable(Object(value)) && !isByteStream(value);
}

/** @param {ReadableStream} stream Must not be locked. */
function isByteStream(stream) {
  try {
    stream.getReader({ mode: 'byob' }).releaseLock();
    return true;
  } catch {
    return false;
  }
}

/**
 * @param {string} problem
 * @param {unknown} allow
 */
function rejectUnfinishedWork(problem, allow) {
  if (Array.isArray(allow) && allow.includes('unfinished-work')) return;
  throw new InvalidArgumentError(
    `${problem}, so its work would run after the lock is released; consume it inside an async callback, or ` +
      "request the lock inside it. If that work needs no lock, pass { allow: ['unfinished-work'] }",
  );
}

/**
 * Whether a function definitely cannot access its arguments. `length` alone is not enough because it omits rest and
 * default parameters, and the source of a bound function or a proxy is not available.
 * @param {Function} callback
 */
function ignoresArguments(callback) {
  if (callback.length > 0) return false;
  const source = Function.prototype.toString.call(callback);
  return /^[\w$#\s]*\(\s*\)/.test(source) && !/\barguments\b|\[native code\]/.test(source);
}

/**
 * Parses arguments of the form `(callback)` or `(options, callback)`.
 * @template {object} O
 * @template {Function} C
 * @param {[C] | [O | undefined, C]} rest
 * @returns {[Partial<O>, C]}
 */
function optionsAndCallback(rest) {
  const [options, callback] = rest.length === 1 ? [undefined, rest[0]] : rest;
  checkWork('the callback', callback, options);
  if (Object(options).ifAvailable === true && ignoresArguments(callback)) {
    throw new InvalidArgumentError(
      'with ifAvailable, the callback also runs if the lock or permit is in use, so it must declare a parameter and ' +
        'check it for null, as in (lock) => lock && work()',
    );
  }
  return [options ?? {}, callback];
}

/**
 * Creates the Web Locks error for options that either Web Locks or this library does not support.
 * @param {string} message
 */
function notSupported(message) {
  return new DOMException(message, 'NotSupportedError');
}

/**
 * Returns the timeout to pass to the native module, where 0 means a try-acquire.
 * @param {{ ifAvailable?: boolean, timeout?: number, signal?: AbortSignal }} options
 */
function timeoutOf({ ifAvailable, timeout, signal }) {
  if (ifAvailable && (signal || timeout !== undefined)) {
    throw notSupported('ifAvailable does not wait, so it cannot be combined with signal or timeout');
  }
  return ifAvailable ? 0 : timeout;
}

module.exports = { RULES, check, checkOptions, checkResult, checkTicket, checkWork, notSupported, optionsAndCallback, rejectCallback, testMembers, timeoutOf };
