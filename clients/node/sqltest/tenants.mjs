// Prisma with row-level security. It needs an empty PostgreSQL database.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { PrismaPg } from '@prisma/adapter-pg';
import pg from 'pg';
import { createTable, fenced } from '../sql.js';
import { fakeLock } from '../testing.js';

// A superuser would bypass the policy.
const role = `tenant_${process.pid}_${Date.now()}`;
const admin = new pg.Client(process.env.DATABASE_URL);
await admin.connect();
await admin.query(`
  CREATE TABLE "Order" AS SELECT id, CASE WHEN id <= 3 THEN 'a' ELSE 'b' END AS tenant FROM generate_series(1, 5) AS id;
  ALTER TABLE "Order" ENABLE ROW LEVEL SECURITY;
  CREATE POLICY own ON "Order" USING (tenant = current_setting('app.tenant', true));
  CREATE ROLE ${role};
  GRANT ALL ON "Order" TO ${role};
  GRANT ALL ON SCHEMA public TO ${role}`);
await admin.end();

const { PrismaClient } = await import(new URL('prisma-postgresql/index.js', import.meta.url).href);
const adapter = new PrismaPg({ connectionString: process.env.DATABASE_URL, options: `-c role=${role}` });
const prisma = new PrismaClient({ adapter, transactionOptions: { timeout: 60_000, maxWait: 60_000 } });
await createTable(prisma);
after(() => prisma.$disconnect());

/** @typedef {(client: any) => any} Work */

const [lock, tenant] = [fakeLock('orders'), 'a'];
/** @type {Work} */
const setTenant = (db) => db.$executeRaw`SELECT set_config('app.tenant', ${tenant}, true)`;
/** @type {Work} */
const countOrders = (db) => db.order.count();
/** @type {(db: any, ...queries: unknown[]) => Promise<unknown>} */
const lastOfBatch = async (db, ...queries) => (await db.$transaction(queries)).at(-1);
/** @type {(hook: (call: any) => unknown) => object} */
const onModels = ($allOperations) => ({ query: { $allModels: { $allOperations } } });
/** @param {any} call */
const withTenant = ({ query, args }) => lastOfBatch(prisma, setTenant(prisma), query(args));

const secured = prisma.$extends(onModels(withTenant));
const securedWithRaw = prisma.$extends({ query: { $allOperations: withTenant } });
const awaiting = onModels(async ({ query, args }) => await query(args));
const forwarding = onModels(({ query, args }) => query(args));
const audited = onModels(async ({ query, args }) => (await prisma.$transaction([query(args), prisma.$executeRaw`SELECT 1`]))[0]);
const sparingTransactions = onModels((call) => (call.__internalParams.transaction ? call.query(call.args) : withTenant(call)));
const wrapper = {
  /** @type {(work: Work, options: unknown) => unknown} */
  $transaction(work, options) {
    return prisma.$transaction.apply(this, [(/** @type {unknown} */ tx) => setTenant(tx).then(() => work(tx)), options]);
  },
};

/** @type {Record<string, [any, Work]>} */
const REJECTED = {
  'an extension that sets the tenant in a batch': [secured, countOrders],
  'a write through that extension': [secured, (tx) => tx.order.deleteMany()],
  'a raw query through that extension': [securedWithRaw, (tx) => tx.$queryRaw`SELECT id FROM "Order"`],
  'that extension before one that awaits': [secured.$extends(awaiting), countOrders],
  'that extension before one that forwards': [secured.$extends(forwarding), countOrders],
  'that extension after another': [prisma.$extends(awaiting).$extends(onModels(withTenant)), countOrders],
  'that extension in a nested transaction': [secured.$extends(awaiting), (tx) => tx.$transaction(countOrders)],
  'an extension whose batch begins with the query': [prisma.$extends(audited), countOrders],
  'a batch that sets the tenant on the client': [prisma, (tx) => lastOfBatch(prisma, setTenant(prisma), countOrders(tx))],
};
for (const [name, [db, work]] of Object.entries(REJECTED)) {
  test(`${name} is rejected`, async () => {
    await assert.rejects(fenced(db, lock, work), { name: 'UnsafeTransactionError', message: /another transaction.*without that extension/ });
    assert.equal(await countOrders(secured), 3);
  });
}

/** @type {Record<string, [any, Work]>} */
const ACCEPTED = {
  'a nested transaction': [prisma, (tx) => setTenant(tx).then(() => tx.$transaction(countOrders))],
  'a query after a nested transaction': [prisma, (tx) => tx.$transaction(setTenant).then(() => countOrders(tx))],
  'a nested batch': [prisma.$extends(forwarding), (tx) => lastOfBatch(tx, setTenant(tx), countOrders(tx), countOrders(tx))],
  'a batch with only queries of tx': [prisma, (tx) => lastOfBatch(prisma, setTenant(tx), countOrders(tx))],
  'an extension that leaves transactions alone': [prisma.$extends(sparingTransactions), (tx) => setTenant(tx).then(() => countOrders(tx))],
  'a wrapper that forwards $transaction with its this': [prisma.$extends({ client: wrapper }), countOrders],
  'an unfenced read in the block': [prisma, (tx) => countOrders(tx).then(() => countOrders(secured))],
};
for (const [name, [db, work]] of Object.entries(ACCEPTED)) {
  test(`${name} sees the tenant`, async () => assert.equal(await fenced(db, lock, work), 3));
}

test('createTable accepts a client with the extension', () => createTable(securedWithRaw));

test('the sample of the reference sees the tenant', async () => {
  const count = await fenced(prisma, lock, async (/** @type {any} */ tx) => {
    await tx.$executeRaw`SELECT set_config('app.tenant', ${tenant}, true)`;
    return await tx.order.count();
  });
  assert.equal(count, 3);
});
