// Tracks the fenced transactions that enclose the running code.
'use strict';

const { AsyncLocalStorage } = require('node:async_hooks');

/**
 * One entry per call. `source` is its pool or connection, and `isOpen` is true until its callback settles.
 * @type {AsyncLocalStorage<{ source: unknown, isOpen: boolean }[]>}
 */
const enclosing = new AsyncLocalStorage();

/** Returns the open fenced transactions whose callbacks enclose the caller. */
function openCalls() {
  return enclosing.getStore()?.filter(({ isOpen }) => isOpen) ?? [];
}

module.exports = { enclosing, openCalls };
