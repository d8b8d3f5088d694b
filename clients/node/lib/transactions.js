// The fenced transactions that enclose the running code.
'use strict';

const { AsyncLocalStorage } = require('node:async_hooks');

/**
 * One entry for each call. `source` is its pool or connection, and `isOpen` says that its callback has not settled.
 * @type {AsyncLocalStorage<{ source: unknown, isOpen: boolean }[]>}
 */
const enclosing = new AsyncLocalStorage();

/** The calls whose callbacks run the calling code. */
function openCalls() {
  return enclosing.getStore()?.filter(({ isOpen }) => isOpen) ?? [];
}

module.exports = { enclosing, openCalls };
