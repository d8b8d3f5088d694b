// Ends the statements of a failed block. The rollback would otherwise wait for them, and the call would keep its lock.
'use strict';

const { setTimeout: sleep } = require('node:timers/promises');

/** Short statements end before the first cancellation, which needs a connection. The limit is for all others. */
const [POLL_MS, CANCEL_INTERVAL_MS, LIMIT_MS] = [5, 100, 1000];
const ignore = () => {};

/**
 * Returns whether the statements have ended. It awaits each cancellation, which could otherwise hit a later statement.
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
 * Ends the running statements of a connection.
 * @param {any} connection Of pg or mysql2. It is closed if it stays busy, as with an open cursor.
 */
async function cancelOn(connection) {
  const wire = connection?.connection ?? connection;
  // `readyForQuery` is a property of pg, and `_command` one of mysql2.
  const isBusy = () => (connection?.readyForQuery === false || wire?._command) && wire.stream?.destroyed === false;
  let request;
  const hasEnded = await cancelWhile(isBusy, () => {
    // Only pg has a request for the cancellation. With mysql2, the call just waits.
    request = connection.processID && cancelInPg(connection);
    return request;
  });

  // The request has the connection's key in plain text, so a TLS connection must not outlive it.
  const isReusable = hasEnded && !(request && wire.stream.encrypted);
  if (isReusable || wire.stream.destroyed) return;

  // An error event makes each pool drop the connection.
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
  // The error of a stream without a listener would end the process. `off` avoids a duplicate after an earlier request.
  query?.off?.('error', ignore).on('error', ignore);

  const request = new client.connection.constructor();
  const { remotePort, remoteAddress } = client.connection.stream;
  // A connection without a remote port uses a Unix socket.
  request.connect(remotePort ?? `${client.host}/.s.PGSQL.${client.port}`, remoteAddress);
  request.on('connect', () => request.cancel(client.processID, client.secretKey));
  return new Promise((ended) => request.on('end', ended).on('error', ended));
}

module.exports = { cancelOn, cancelWhile };
