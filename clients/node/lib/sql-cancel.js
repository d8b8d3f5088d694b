// Cancels the statements of a failed fenced callback. Otherwise, the rollback would wait for them with the lock held.
'use strict';

const { setTimeout: sleep } = require('node:timers/promises');

/**
 * Short statements finish before the first cancel request, which needs a new connection. The limit applies to the rest.
 */
const [POLL_MS, CANCEL_INTERVAL_MS, LIMIT_MS] = [5, 100, 1000];
const ignore = () => {};

/**
 * Returns whether the statements have finished. Each cancellation is awaited, so that it cannot hit a later statement.
 * @type {(isBusy: () => unknown, cancel: () => unknown) => Promise<boolean>}
 */
async function cancelWhile(isBusy, cancel) {
  for (let waited = POLL_MS; isBusy(); waited += POLL_MS) {
    if (waited > LIMIT_MS) return false;
    if (waited % CANCEL_INTERVAL_MS === 0) {
      const hasSettled = await Promise.race([Promise.allSettled([cancel()]), sleep(LIMIT_MS, false, { ref: false })]);
      if (!hasSettled) return false;
    } else {
      await sleep(POLL_MS);
    }
  }
  return true;
}

/**
 * Cancels a connection's running statements.
 * @param {any} connection A pg or mysql2 connection. It is closed if it stays busy, as it does with an open cursor.
 */
async function cancelOn(connection) {
  const wire = connection?.connection ?? connection;
  // `readyForQuery` is from pg, and `_command` is from mysql2.
  const isBusy = () => (connection?.readyForQuery === false || wire?._command) && wire.stream?.destroyed === false;
  let request;
  const hasEnded = await cancelWhile(isBusy, () => {
    // Only pg supports cancel requests. With mysql2, we just wait.
    request = connection.processID && cancelInPg(connection);
    return request;
  });

  // The request contains the connection's key in plain text, so a TLS connection must not be reused afterwards.
  const isReusable = hasEnded && !(request && wire.stream.encrypted);
  if (isReusable || wire.stream.destroyed) return;

  // Every pool drops a connection that emits an error event.
  connection.on('error', ignore);
  const reason = 'the connection was closed because the fenced callback failed while a statement was running';
  await new Promise((closed) => wire.stream.destroy(new Error(reason)).once('close', closed));
}

/**
 * Sends PostgreSQL's cancel request on a new connection. The result resolves when that connection ends or fails.
 * @param {any} client
 */
function cancelInPg(client) {
  const query = client._getActiveQuery ? client._getActiveQuery() : client.activeQuery;
  // An unhandled stream error would crash the process. `off` avoids a duplicate listener after an earlier request.
  query?.off?.('error', ignore).on('error', ignore);

  const request = new client.connection.constructor();
  const { remotePort, remoteAddress } = client.connection.stream;
  // A connection without a remote port uses a Unix socket.
  request.connect(remotePort ?? `${client.host}/.s.PGSQL.${client.port}`, remoteAddress);
  request.on('connect', () => request.cancel(client.processID, client.secretKey));
  return new Promise((ended) => request.on('end', ended).on('error', ended));
}

module.exports = { cancelOn, cancelWhile };
