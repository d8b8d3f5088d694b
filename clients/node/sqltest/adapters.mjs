// Opens DATABASE_URL with each library. The checks of `fenced` against their types are in checks.mjs.

import { createRequire } from 'node:module';

/**
 * @typedef {object} Library
 * @property {any} db
 * @property {(tx: any, statement: string) => any} run Returns the rows.
 * @property {() => unknown} close
 * @property {() => Promise<any>} [enclose] Opens a transaction, and returns its handle. Default: `transact`, or BEGIN on `db`.
 * @property {(tx: any, work: (tx: any) => any) => any} [transact] Runs a plain or nested transaction.
 * @property {(tx: any, query: string) => any} [stream] Returns an asynchronous iterable.
 * @property {(tx: any, statement: string) => any} [copy] Returns a writable stream.
 * @property {boolean} [isSynchronous]
 */

const url = String(process.env.DATABASE_URL);
const { protocol, pathname } = new URL(url);
const nativeDriver = { 'postgresql:': 'pg', 'mysql:': 'mysql2' }[protocol] ?? 'better_sqlite3';
const isMysql = protocol === 'mysql:';
const ignore = () => {};
const require = createRequire(import.meta.url);

/** @type {Omit<Library, 'db' | 'close'>} */
const PG = {
  run: async (tx, sql) => (await tx.query(sql)).rows,
  stream: (tx, sql) => tx.query(new (require('pg-query-stream'))(sql)),
  copy: (tx, sql) => tx.query(require('pg-copy-streams').from(sql)),
};
/** @type {Library['transact']} */
const transact = (tx, work) => tx.transaction(work);
/** @param {any} result */
const rowsOf = (result) => (isMysql ? result[0] : (result.rows ?? result));
/** @param {string} statement */
const sqliteMethod = (statement) => (statement.startsWith('SELECT') ? 'all' : 'run');
/** @param {{ query(statement: string): Promise<unknown> }} connection */
const begin = (connection) => connection.query('BEGIN').then(() => connection);

/**
 * Keeps a callback-scoped transaction open, and adds `commit` and `rollback` methods to it.
 * @param {(work: (tx: any) => Promise<unknown>) => PromiseLike<unknown>} transaction
 */
export const held = (transaction) =>
  new Promise((begun) => {
    const hold = (/** @type {object} */ tx) =>
      new Promise((resolve, reject) => {
        const end = (/** @type {string} */ verb) => ((verb === 'commit' ? resolve : reject)(verb), ended);
        begun(Object.assign(tx, { commit: () => end('commit'), rollback: () => end('rollback') }));
      });
    const ended = transaction(hold).then(ignore, ignore);
  });

/** @type {Record<string, (name?: string) => Promise<Library>>} */
export const ADAPTERS = {
  async pg() {
    const db = new (await import('pg')).default.Pool({ connectionString: url });
    return { db, ...PG, close: () => db.end(), enclose: async () => begin(await db.connect()) };
  },

  async pg_client() {
    const db = new (await import('pg')).default.Client(url);
    await db.connect();
    return { db, ...PG, close: () => db.end() };
  },

  async mysql2() {
    const db = (await import('mysql2/promise')).createPool(url);
    return { db, run: (tx, sql) => tx.query(sql).then(rowsOf), stream: (tx, sql) => tx.connection.query(sql).stream(),
      close: () => db.end(), enclose: async () => begin(await db.getConnection()) };
  },

  async better_sqlite3() {
    const db = new (await import('better-sqlite3')).default(pathname, { timeout: 60_000 });
    return { db, run: (tx, sql) => tx.prepare(sql)[sqliteMethod(sql)](), transact: (tx, work) => tx.transaction(work)(tx),
      close: () => db.close(), isSynchronous: true };
  },

  async knex() {
    const db = (await import('knex')).default({
      client: nativeDriver.replace('_', '-'),
      connection: protocol === 'sqlite:' ? { filename: pathname } : url,
      useNullAsDefault: true,
      log: { warn: console.error, error: console.error },
    });
    if (protocol === 'sqlite:') await db.raw('PRAGMA busy_timeout = 60000');
    return { db, run: (tx, sql) => tx.raw(sql).then(rowsOf), transact, stream: (tx, sql) => tx.raw(sql).stream(),
      close: () => db.destroy(), enclose: () => db.transaction() };
  },

  async drizzle() {
    const native = await ADAPTERS[nativeDriver]();
    const { drizzle } = await import(`drizzle-orm/${nativeDriver.replace('pg', 'node-postgres').replace('_', '-')}`);
    const db = drizzle(native.db);
    if (native.isSynchronous) return { ...native, db, transact, run: (tx, sql) => tx[sqliteMethod(sql)](sql) };
    return { db, transact, run: (tx, sql) => tx.execute(sql).then(rowsOf), close: native.close };
  },

  kysely_oldest: () => ADAPTERS.kysely('kysely-oldest'),

  async kysely(name = 'kysely') {
    const { Kysely, MysqlDialect, PostgresDialect, sql } = await import(name);
    const { db: pool } = await ADAPTERS[nativeDriver]();
    // docs/reference/fences.md prints this line.
    if (!isMysql) pool.on('connect', (/** @type {any} */ client) => client.on('error', ignore));
    const db = new Kysely({ dialect: isMysql ? new MysqlDialect({ pool: pool.pool }) : new PostgresDialect({ pool, cursor: require('pg-cursor') }) });
    /** @type {Library['run']} */
    const run = async (tx, statement) => (await sql.raw(statement).execute(tx)).rows;
    return { db, run, close: () => db.destroy(), transact: (tx, work) => tx.transaction().execute(work),
      stream: (tx, query) => tx.selectFrom(sql.raw(`(${query})`).as('q')).selectAll().stream() };
  },

  postgres_js_3: () => ADAPTERS.postgres_js('postgres-3'),

  async postgres_js(name = 'postgres') {
    const db = (await import(name)).default(url, { prepare: !process.env.PGBOUNCER, onnotice: ignore });
    // Without a timeout, version 3 waits forever for a connection that died in the middle of a statement.
    return { db, run: (tx, sql) => tx.unsafe(sql).execute(), close: () => db.end({ timeout: 1 }),
      transact: (tx, work) => (tx.savepoint ?? tx.begin)(work), stream: (tx, sql) => tx.unsafe(sql).cursor(100), copy: (tx, sql) => tx.unsafe(sql).writable() };
  },

  async prisma() {
    const { PrismaClient } = await import(`./prisma-${protocol.slice(0, -1)}/index.js`);
    const adapter = isMysql
      ? new (await import('@prisma/adapter-mariadb')).PrismaMariaDb(`${url.replace('mysql', 'mariadb')}?connectionLimit=1`, { useTextProtocol: true })
      : new (await import('@prisma/adapter-pg')).PrismaPg({ connectionString: url });
    const db = new PrismaClient({ adapter, transactionOptions: { timeout: 600_000, maxWait: 60_000 } });
    /** @type {Library['run']} */
    const run = async (tx, sql) => (sql.startsWith('SELECT') ? tx.$queryRawUnsafe(sql) : tx.$executeRawUnsafe(sql));
    return { db, run, close: () => db.$disconnect(), transact: (tx, work) => tx.$transaction(work) };
  },

  async sequelize() {
    const db = new (await import('sequelize')).Sequelize(url, { logging: false });
    /** @type {Library['run']} */
    const run = async (tx, sql) => (await db.query(sql, { transaction: tx === db ? undefined : tx }))[0];
    return { db, run, close: () => db.close(), enclose: () => db.transaction(),
      transact: (tx, work) => db.transaction(tx === db ? {} : { transaction: tx }, work) };
  },

  async typeorm() {
    const db = await new (await import('typeorm')).DataSource(isMysql ? { type: 'mysql', url } : { type: 'postgres', url }).initialize();
    return { db, run: (tx, sql) => tx.query(sql), close: () => db.destroy(), transact, stream: (tx, sql) => tx.queryRunner.stream(sql) };
  },
};
