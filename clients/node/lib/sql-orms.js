// The adapters of Prisma, TypeORM, Sequelize, Kysely and postgres.js. It imports none of them, so their types are `any`.
'use strict';

const { InvalidArgumentError } = require('./errors.js');
const { hasCode, unsafe } = require('./sql-errors.js');
const { enclosing } = require('./transactions.js');

/** @typedef {import('../sql.js').Adapter<any>} Adapter */

/**
 * By the name that an ORM gives a database. With SQLite, they share one connection between transactions.
 * @type {Record<string, Adapter['dialect']>}
 */
const DIALECTS = { postgres: 'postgresql', postgresql: 'postgresql', mysql: 'mysql', mariadb: 'mysql' };
/** An error number of MySQL. */
const CANNOT_PREPARE = '1295';

/**
 * Returns undefined for any other object.
 * @param {any} db
 * @returns {Adapter | undefined}
 */
function adapterOfOrm(db) {
  const isTransaction = db?.$queryRawUnsafe ? !db.$connect : db?.savepoint || db?.LOCK || db?.queryRunner?.isTransactionActive;
  if (isTransaction) throw unsafe('enclosed');
  if (db?.$queryRawUnsafe) return prisma(db);
  if (db?.createQueryRunner) return typeorm(db);
  if (db?.getQueryInterface) return sequelize(db);
  if (db?.selectFrom) return kysely(db);
  if (db?.unsafe && db.begin) return postgresJs(db);
  return undefined;
}

/** @param {string} name */
function dialectOf(name) {
  if (Object.hasOwn(DIALECTS, name)) return DIALECTS[name];
  throw new InvalidArgumentError(`with this ORM, a fence needs PostgreSQL, MySQL or MariaDB, not ${name}`);
}

/** @param {string} statement */
const isQuery = (statement) => /^(SELECT|SHOW)|RETURNING/.test(statement);

/** @type {(db: any) => Adapter} */
const prisma = (db) => ({
  dialect: dialectOf(db._activeProvider),
  transaction: (body, { isolationLevel }) =>
    db.$transaction(body, { isolationLevel: isolationLevel?.replace(/(?:^| )(.)/g, (_, first) => first.toUpperCase()) }),
  async run(tx, statement, values) {
    if (isQuery(statement)) return tx.$queryRawUnsafe(statement, ...values);
    try {
      return { affectedRows: await tx.$executeRawUnsafe(statement, ...values) };
    } catch (cause) {
      if (!hasCode(cause, [CANNOT_PREPARE])) throw cause;
      throw new InvalidArgumentError("MySQL cannot prepare the fence's savepoint; use new PrismaMariaDb(url, { useTextProtocol: true })", { cause });
    }
  },
});

/** @type {(db: any) => Adapter} */
const typeorm = (db) => ({
  dialect: dialectOf(db.options.type),
  transaction(body, { isolationLevel }) {
    const own = [...(enclosing.getStore() ?? [])];
    const work = (/** @type {any} */ manager) => body(manager).finally(() => refuseStatements(manager.queryRunner, own));
    return enclosing.run(own, () => (isolationLevel ? db.transaction(isolationLevel.toUpperCase(), work) : db.transaction(work)));
  },
  run: (manager, statement, values) => manager.query(statement, values),
});

/**
 * TypeORM would run a statement that the program has not awaited after the commit.
 * @param {any} runner
 * @param {unknown} own The context of TypeORM's own statements and those of its subscribers.
 */
function refuseStatements(runner, own) {
  const query = runner.query.bind(runner);
  runner.query = (/** @type {unknown[]} */ ...all) => (enclosing.getStore() === own ? query(...all) : Promise.reject(unsafe('late')));
}

/** @type {(db: any) => Adapter} */
const sequelize = (db) => ({
  dialect: dialectOf(db.getDialect()),
  transaction: (body, { isolationLevel }) => db.transaction(isolationLevel ? { isolationLevel: isolationLevel.toUpperCase() } : {}, body),
  run(transaction, statement, values) {
    const parameters = DIALECTS[db.getDialect()] === 'mysql' ? { replacements: values } : { bind: values };
    const options = { transaction, ...(values.length > 0 && parameters) };
    if (isQuery(statement)) return db.query(statement, { ...options, type: 'SELECT' });
    return db.query(statement, { ...options, type: 'RAW' }).then((/** @type {unknown[]} */ [, result]) => result);
  },
});

/** @type {(db: any) => Adapter} */
function kysely(db) {
  // The application's plugins could rename the columns of the fence.
  const plain = db.withoutPlugins();
  const { sql, query } = plain.selectNoFrom((/** @type {any} */ builder) => builder.val(0).as('a')).compile();
  return {
    dialect: dialectOf(sql.includes('$1') ? 'postgres' : sql.includes('`') ? 'mysql' : 'this dialect'),
    transaction: (body, { isolationLevel }) =>
      (isolationLevel ? db.transaction().setIsolationLevel(isolationLevel) : db.transaction()).execute(body),
    async run(tx, statement, parameters) {
      const { rows, numAffectedRows } = await tx.withoutPlugins().executeQuery({ sql: statement, parameters, query, queryId: { queryId: 'fence' } });
      return isQuery(statement) ? rows : { affectedRows: numAffectedRows };
    },
  };
}

/** @type {(db: any) => Adapter} */
const postgresJs = (db) => ({
  dialect: 'postgresql',
  transaction: (body, { isolationLevel }) => db.begin(isolationLevel ? `isolation level ${isolationLevel}` : '', body),
  run: (tx, statement, values) => tx.unsafe(statement, values, { prepare: true }),
});

module.exports = { adapterOfOrm };
