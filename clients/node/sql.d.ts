import { type Held, PlumeriaError, type Revocation } from './index.js';

/** With postgres.js, `work` can return an array of queries, as in `sql.begin`. The call resolves to their results. */
export function fenced<D extends { unsafe: unknown; begin: unknown }, T extends readonly unknown[] | []>(
  db: D,
  held: Fenceable | readonly Fenceable[] | ReadonlyMap<string, Fenceable>,
  work: (tx: TransactionOf<D>) => T,
  options?: FenceOptions,
): Promise<{ -readonly [K in keyof T]: Awaited<T[K]> }>;
/**
 * Runs `work` in a new transaction that shuts out earlier holders of the lock, and resolves to its result.
 *
 * ```js
 * await locks.request('orders/42', (lock) => fenced(pool, lock, (tx) => tx.query('UPDATE ...')));
 * ```
 *
 * The transaction commits if `work` succeeds, even if it only reads, and otherwise rolls back. Do not use values read
 * by a failed transaction. Only statements on `tx` are fenced, and `tx` rejects them once `work` has settled. Do not
 * run `COMMIT` or `ROLLBACK` on `tx`. If a lock is suspended, the call first waits until it is confirmed.
 *
 * If `work` succeeds while a statement is running, the call waits for it. Await every nested transaction, because
 * TypeORM and Prisma fail if one is left open. TypeORM's must also run one at a time: it numbers savepoints per
 * connection, and a later error can mask the collision. With Prisma, create all queries of a batch with `tx`.
 *
 * If `work` fails during a statement, `pg` cancels it, and closes the connection if it is still busy after 1 to 2 s. A
 * TLS connection is always closed after a cancellation, because `pg` sends the key in plain text. `mysql2` closes a
 * connection that is still busy after about 1 s, but the server can keep running the statement until you use `KILL
 * QUERY`. The same applies under Knex, Drizzle, Sequelize and TypeORM. postgres.js cancels the statement, and ends
 * cursors and `COPY`. Prisma and Kysely wait for the statement, so set a statement timeout. Unless you use a pool,
 * reopen a closed connection yourself.
 *
 * If a Prisma or Kysely wrapper begins the transaction on another client, pass that client instead, and run any initial
 * statement, such as `SET LOCAL`, in `work`. A Prisma wrapper also works if it forwards `$transaction` with
 * `.apply(this, ...)`.
 *
 * @param db A `pg` or `mysql2/promise` pool or connection, a `better-sqlite3` database, or Knex or Drizzle with one of
 *   these drivers. Also accepts a Prisma, Sequelize, Kysely or postgres.js client, a TypeORM `DataSource`, or an
 *   {@link Adapter}. With `better-sqlite3`, `work` must be synchronous, except under Knex.
 * @throws {LockLostError} A lock is invalid.
 * @throws {UnsafeTransactionError}
 * @throws {TokenRegressedError}
 */
export function fenced<D extends object, T>(
  db: D,
  held: Fenceable | readonly Fenceable[] | ReadonlyMap<string, Fenceable>,
  work: (tx: TransactionOf<D>) => T,
  options?: FenceOptions,
): Promise<Awaited<T>>;

/**
 * Creates the `plumeria_fences` table, unless it is already visible. All language libraries share this table.
 *
 * On PostgreSQL, the call rejects if the table exists only in a schema outside the search path. To give a tenant with
 * separate data its own table, pass `schema`.
 *
 * The call needs its own transaction, so in a Knex migration, add `exports.config = { transaction: false }`.
 */
export function createTable(db: object, options?: { schema?: string }): Promise<void>;

/**
 * Returns `plumeria_fences` as a Drizzle table. Export it from your schema so that `drizzle-kit` does not drop it.
 *
 * @param core The `drizzle-orm/pg-core`, `drizzle-orm/mysql-core` or `drizzle-orm/sqlite-core` module.
 */
export function drizzleTable(core: object): unknown;

/** A lock, permit or run, or a revoke hook's argument. */
export type Fenceable = Held | Revocation;

export interface FenceOptions {
  /** Default: the connection's isolation level. SQLite is always serializable. */
  isolationLevel?: 'read uncommitted' | 'read committed' | 'repeatable read' | 'serializable';
  /** Prisma only; see `$transaction`. */
  timeout?: number;
  /** Prisma only; see `$transaction`. */
  maxWait?: number;
}

/** The argument passed to `work`. It runs statements like `db`, but inside the transaction. */
export type TransactionOf<D> =
  D extends Adapter<infer Tx> ? Tx
  : D extends { $queryRawUnsafe: unknown } ? Omit<D, '$connect' | '$disconnect' | '$on' | '$use' | '$extends'>
  : D extends { createQueryRunner: unknown; manager: infer Tx } ? Tx
  : D extends { getQueryInterface: unknown; transaction(): Promise<infer Tx> } ? Tx
  : D extends { selectFrom: unknown; transaction(): { execute(work: (tx: infer Tx) => never): unknown } } ? Tx
  : D extends { unsafe: unknown; begin(options: string, work: (tx: infer Tx) => never): unknown } ? Tx
  : D extends { $client: { inTransaction: boolean } } ? D
  : D extends { $client: unknown; transaction(work: (tx: infer Tx) => never): unknown } ? Tx
  : D extends { getConnection(): Promise<infer Tx> } ? Tx
  : D extends { totalCount: number; connect(): Promise<infer Tx>; connect(callback: never): void } ? Tx
  : D;

/** Lets you use the fence with any other database library. */
export interface Adapter<Tx> {
  dialect: 'postgresql' | 'mysql' | 'sqlite';
  /**
   * Runs `body` in a new outermost transaction, which commits if `body` resolves and otherwise rolls back. `tx` must
   * reject statements once the transaction has ended, even if the driver reconnects.
   */
  transaction(body: (tx: Tx) => Promise<unknown>, options: FenceOptions): PromiseLike<unknown>;
  /**
   * Runs a statement that uses the database's native placeholders. Returns its rows as objects, or `{ affectedRows }`
   * for a MySQL `UPDATE`.
   */
  run(tx: Tx, statement: string, values: unknown[]): unknown;
}

/** A fence cannot protect this transaction. The message explains the fix. */
export class UnsafeTransactionError extends PlumeriaError {
  readonly code: 'ERR_PLUMERIA_UNSAFE_TRANSACTION';
}

/** The fence has seen a higher token than a valid lock's. Retrying does not help; an operator must act. */
export class TokenRegressedError extends PlumeriaError {
  readonly code: 'ERR_PLUMERIA_TOKEN_REGRESSED';
}
