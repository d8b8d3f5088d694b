// The sender and worker of docs/guides/background-jobs.md, for BullMQ and pg-boss. shop.mjs has the helpers.

const QUEUE_MS = 600_000;

const startShipping = (order) =>
  locks.request(`orders/${order}`, { timeout: 0 }, (lock) =>
    fenced(pool, lock, async (tx) => {
      await markWanted(tx, order);
      const ticket = await lock.transfer({ within: QUEUE_MS });
      try {
        await enqueue(tx, { order, ticket });
      } catch (error) {
        await locks.cancelTicket(ticket);
        throw error;
      }
    }),
  );

const shipOrder = ({ order, ticket }) =>
  locks.request(`orders/${order}`, { ticket, timeout: 60_000 }, async (lock) => {
    if (!(await isWantedAndNotDone(lock, order))) return;
    await ship(order);
    await markDone(lock, order);
  });
