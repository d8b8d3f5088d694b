// Adapters for Prisma, TypeORM, Sequelize and Kysely. This file imports none of them, so their types are `any`.
'use strict';

const { InvalidArgumentError } = require('./errors.js');
const { cancelOn } = require('./sql-cancel.js');
const { hasCode, unsafe } = require('./sql-errors.js');
const { postgresJs } = require('./sql-postgres-js.js');
const { requireInternals } = require('./sql-versions.js');

/** @import { Gate } from './sql-gate.js' */
/**
 * `resultOf` receives the return value of the application's callback before it is awaited.
 * @typedef {import('../sql.js').Adapter<any> & { resultOf?: (returned: unknown) => unknown }} Adapter
 */

/**
 * Keyed by the ORM's name for the database. SQLite is omitted because ORMs share one SQLite connection between
 * transactions.
 * @type {Record<string, Adapter['dialect']>}
 */
const DIALECTS = { postgres: 'postgresql', postgresql: 'postgresql', mysql: 'mysql', mariadb: 'mysql' };
/** A MySQL error number. */
const CANNOT_PREPARE = '1295';
/** A no-op Kysely plugin. */
const NO_PLUGIN = { transformQuery: (/** @type {any} */ { node }) => node, transformResult: (/** @type {any} */ { result }) => result };

/**
 * Returns the adapter for a supported ORM, or undefined for any other object.
 * @param {any} db
 * @param {Gate} gate
 * @returns {Adapter | undefined}
 */
function ormAdapter(db, gate) {
  if (isOrmTransaction(db)) throw unsafe('enclosed');
  if (db?.$queryRawUnsafe) return prisma(db, gate);
  if (db?.createQueryRunner) return typeorm(db, gate);
  if (db?.getQueryInterface) return sequelize(db, gate);
  if (db?.selectFrom) return kysely(db, gate);
  if (!(db?.unsafe && db.begin)) return undefined;
  // postgres.js does not expose its version. `reserve` was added in 3.4.0, and `begin` sets `onclose` from 3.4.2 to 4.
  if (!db.reserve || (/onexecute/.test(db.begin) && !/onclose/.test(db.begin))) throw unsafe('oldPostgresJs');
  return postgresJs(db, gate);
}

/** @param {any} db */
function isOrmTransaction(db) {
  // A Prisma transaction looks like a Prisma client, but cannot connect.
  if (db?.$queryRawUnsafe) return !db.$connect;
  // These properties identify postgres.js, Sequelize and TypeORM, respectively.
  return db?.savepoint || db?.LOCK || db?.queryRunner?.isTransactionActive;
}

/** @param {string} name */
function dialectOf(name) {
  if (Object.hasOwn(DIALECTS, name)) return DIALECTS[name];
  throw new InvalidArgumentError(`with this ORM, the database must be PostgreSQL, MySQL or MariaDB, not ${name}`);
}

/** @param {string} statement */
const isQuery = (statement) => /^(SELECT|SHOW)|RETURNING/.test(statement);

/** @type {(db: any, gate: Gate) => Adapter} */
function prisma(db, gate) {
  requireInternals('Prisma', db._activeProvider && db._createItxClient);
  let hasGuard = false;
  const $allOperations = (/** @type {any} */ { query, args, __internalParams }) => {
    hasGuard = true;
    if (__internalParams?.transaction?.kind === 'batch' && !gate.isOwn) return Promise.reject(unsafe('otherTransaction'));
    return gate.admit(() => query(args));
  };
  return {
    dialect: dialectOf(db._activeProvider),
    transaction(body, { isolationLevel, timeout, maxWait }) {
      // Prisma spells 'read committed' as 'ReadCommitted'.
      const options = { timeout, maxWait, isolationLevel: isolationLevel?.replace(/(?:^| )(.)/g, (_, first) => first.toUpperCase()) };
      return db.$extends({ query: { $allOperations }, client: rejectOtherTransactions(gate) }).$transaction(body, options);
    },
    async run(tx, statement, values) {
      const result = await runInPrisma(tx, statement, values);
      // An extension that replaces `$transaction` may begin it on another client, which the fence's first statement
      // reveals.
      requireInternals('Prisma', hasGuard);
      return result;
    },
  };
}

/**
 * When an extension such as our guard awaits a query created by `tx`, Prisma moves the query out of any other
 * transaction and back into `tx`. It would then silently miss whatever the other transaction has set up, such as a
 * tenant. The guard only sees batches from the extension directly before it, so this client extension checks each query
 * before Prisma can move it. The fence's own statements need no such setup, and are exempt.
 * @param {Gate} gate
 */
function rejectOtherTransactions(gate) {
  /** @type {Map<number, number>} For each batch, how many queries at its start are from `tx`. */
  const leading = new Map();
  /** @type {(requested: any, own: any) => boolean} */
  const canRunIn = ({ kind, id, index }, own) => {
    if (kind !== 'batch') return id === own.id;
    // A query misses no setup if all earlier queries in its batch move with it.
    if (index > (leading.get(id) ?? 0)) return false;
    leading.set(id, index + 1);
    return true;
  };
  return {
    /** @type {(this: any, own: unknown, ...rest: unknown[]) => unknown} Creates `tx`, including nested ones. */
    _createItxClient(own, ...rest) {
      const tx = this._originalClient._createItxClient.call(this, own, ...rest);
      const createQuery = tx._createPrismaPromise;
      tx._createPrismaPromise = (/** @type {Function} */ send, /** @type {unknown} */ description) =>
        createQuery((/** @type {unknown} */ requested) => {
          if (!gate.isOwn && !canRunIn(requested, own)) throw unsafe('otherTransaction');
          return send(requested);
        }, description);
      return tx;
    },
  };
}

/** @type {Adapter['run']} */
const runInPrisma = async (tx, statement, values) => {
  if (isQuery(statement)) return tx.$queryRawUnsafe(statement, ...values);
  try {
    return { affectedRows: await tx.$executeRawUnsafe(statement, ...values) };
  } catch (cause) {
    if (!hasCode(cause, [CANNOT_PREPARE])) throw cause;
    throw new InvalidArgumentError("MySQL cannot prepare the fence's savepoint; use new PrismaMariaDb(url, { useTextProtocol: true })", { cause });
  }
};

/** @type {(db: any, gate: Gate) => Adapter} */
const typeorm = (db, gate) => ({
  dialect: dialectOf(db.options.type),
  transaction(body, { isolationLevel }) {
    const work = async (/** @type {any} */ manager) => {
      const runner = manager.queryRunner;
      requireInternals('TypeORM', runner?.transactionDepth !== undefined);
      for (const key of ['query', 'stream', 'startTransaction', 'commitTransaction', 'rollbackTransaction']) {
        const method = runner[key].bind(runner);
        runner[key] = async (/** @type {unknown[]} */ ...all) => {
          // TypeORM and its subscribers call the same methods when the transaction ends.
          if (gate.isOwn) return await method(...all);
          if (gate.isOpen && key === 'commitTransaction' && runner.transactionDepth === 1) throw unsafe('commit');
          return await gate.admit(() => method(...all));
        };
      }
      gate.cancellations.add(() => runner.isReleased || cancelOn(runner.databaseConnection));
      try {
        await body(manager);
        if (runner.transactionDepth > 1) throw unsafe('nested');
      } finally {
        // TypeORM ends only the innermost transaction, and then returns the connection to its pool.
        runner.transactionDepth = Math.min(runner.transactionDepth, 1);
      }
    };
    return isolationLevel ? db.transaction(isolationLevel.toUpperCase(), work) : db.transaction(work);
  },
  run: (manager, statement, values) => manager.query(statement, values),
});

/**
 * Sequelize rejects all statements on a transaction or savepoint whose `finished` property is set.
 * @type {(transaction: any, gate: Gate) => unknown}
 */
function guardSequelize(transaction, gate) {
  guardSavepoints(transaction, gate);
  let { finished } = transaction;
  const get = () => finished ?? (gate.admits || gate.isOwn ? undefined : 'end');
  return Object.defineProperty(transaction, 'finished', { get, set(value) { finished = value; } });
}

/** @type {(transaction: any, gate: Gate) => void} */
function guardSavepoints({ savepoints }, gate) {
  // Sequelize 7 keeps a transaction's state private.
  requireInternals('Sequelize', savepoints);
  savepoints.push = (/** @type {unknown} */ inner) => Array.prototype.push.call(savepoints, guardSequelize(inner, gate));
}

/**
 * Sequelize 5's promises lose the async context that tells the gate who is calling, so the application gets a separate
 * object.
 * @type {(transaction: any, gate: Gate) => unknown}
 */
function sequelize5View(transaction, gate) {
  guardSavepoints(transaction, gate);
  const get = () => transaction.finished ?? (gate.isOpen ? undefined : 'end');
  return Object.create(transaction, { finished: { get, set(value) { transaction.finished = value; } } });
}

/** @type {(db: any, gate: Gate) => Adapter} */
const sequelize = (db, gate) => ({
  dialect: dialectOf(db.getDialect()),
  transaction: (body, { isolationLevel }) =>
    db.transaction(isolationLevel ? { isolationLevel: isolationLevel.toUpperCase() } : {}, (/** @type {any} */ transaction) => {
      const { commit, rollback } = transaction;
      const cancel = () => cancelOn(transaction.connection);
      gate.cancellations.add(cancel);
      transaction.commit = function () {
        // In Sequelize 5, only the application's view, which is `this`, rejects a late call.
        return gate.isOpen ? Promise.reject(unsafe('commit')) : commit.call(this);
      };
      transaction.rollback = function () {
        // A rollback hands the connection to its next user.
        if (gate.isOpen) gate.cancellations.delete(cancel);
        return rollback.call(this);
      };
      const isVersion5 = Boolean(db.Sequelize.Promise);
      return body(isVersion5 ? sequelize5View(transaction, gate) : guardSequelize(transaction, gate));
    }),
  run(tx, statement, values) {
    // In Sequelize 5, `tx` is the application's view, which would reject the fence's statements after the callback.
    const transaction = db.Sequelize.Promise ? Object.getPrototypeOf(tx) : tx;
    const parameters = DIALECTS[db.getDialect()] === 'mysql' ? { replacements: values } : { bind: values };
    const options = { transaction, ...(values.length > 0 && parameters) };
    if (isQuery(statement)) return db.query(statement, { ...options, type: 'SELECT' });
    return db.query(statement, { ...options, type: 'RAW' }).then((/** @type {unknown[]} */ [, result]) => result);
  },
});

/** @type {(db: any, gate: Gate) => Adapter} */
function kysely(db, gate) {
  requireInternals('Kysely', db.getExecutor?.().withConnectionProvider);
  // The application's plugins could rename the fence's columns.
  const plain = db.withoutPlugins();
  // Infer the dialect from the placeholder and the quoting in a compiled statement.
  const { sql, query } = plain.selectNoFrom((/** @type {any} */ builder) => builder.val(0).as('a')).compile();
  return {
    dialect: dialectOf(sql.includes('$1') ? 'postgres' : sql.includes('`') ? 'mysql' : 'this dialect'),
    transaction(body, { isolationLevel }) {
      // Adding a plugin gives this transaction its own executor.
      const own = db.withPlugin(NO_PLUGIN);
      const executor = own.getExecutor();
      const withProvider = executor.withConnectionProvider.bind(executor);
      let hasGuard = false;
      // Statements queue in the provider behind earlier ones, where a rollback can overtake them.
      executor.withConnectionProvider = (/** @type {any} */ provider) => {
        hasGuard = true;
        return withProvider({
          async provideConnection(/** @type {(connection: unknown) => unknown} */ consumer) {
            if (!gate.admits) throw gate.rejectionError();
            return await provider.provideConnection((/** @type {unknown} */ it) =>
              (gate.isOver ? Promise.reject(gate.rejectionError()) : lendKysely(it, consumer, gate)));
          },
        });
      };
      const work = async (/** @type {unknown} */ tx) => {
        // A wrapper can begin the transaction with another executor.
        requireInternals('Kysely', hasGuard);
        // Kysely skips the rollback after some of its own errors, even if they come from another transaction.
        return await body(tx).catch(() => Promise.reject(new Error('the callback failed')));
      };
      return (isolationLevel ? own.transaction().setIsolationLevel(isolationLevel) : own.transaction()).execute(work);
    },
    async run(tx, statement, parameters) {
      const { rows, numAffectedRows } = await tx.withoutPlugins().executeQuery({ sql: statement, parameters, query, queryId: { queryId: 'fence' } });
      return isQuery(statement) ? rows : { affectedRows: numAffectedRows };
    },
  };
}

/**
 * A stream holds on to the connection until its reader finishes, so take the connection back if the callback fails.
 * @type {(connection: any, consumer: (connection: unknown) => any, gate: Gate) => Promise<unknown>}
 */
const lendKysely = (connection, consumer, gate) => new Promise((resolve, reject) => {
  async function* streamQuery(/** @type {unknown[]} */ ...all) {
    const rows = connection.streamQuery(...all);
    let isCancelled = false;
    const cancel = () => {
      isCancelled = true;
      return rows.return().finally(resolve);
    };
    gate.cancellations.add(cancel);
    yield* rows;
    gate.cancellations.delete(cancel);
    if (isCancelled) throw gate.rejectionError();
  }
  /** @type {ProxyHandler<any>['get']} */
  const get = (_, key) => (key === 'streamQuery' ? streamQuery : (connection[key]?.bind?.(connection) ?? connection[key]));
  consumer(new Proxy(connection, { get })).then(resolve, reject);
});

module.exports = { ormAdapter };
