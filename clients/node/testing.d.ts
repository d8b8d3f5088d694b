/// <reference lib="esnext.disposable" />

import type { Client, Lock, LockMode } from './index.js';

/**
 * Starts a real cluster on free local ports, and waits until it is available. The cluster does not keep the process
 * alive, and stops when the process exits.
 *
 * ```js
 * const cluster = await startCluster();
 * const locks = await connect({ endpoints: cluster.endpoints });
 * ```
 *
 * @throws {PlumeriaError} The binary was not found, or the cluster did not start.
 */
export function startCluster(options?: ClusterOptions): Promise<Cluster>;

export interface ClusterOptions {
  /** Number of members, from 1 to 9. Default: 1. */
  members?: number;
  /** Path to `lock-server`, or its name in `PATH`. Default: the binary from `plumeria-server`, or else from `PATH`. */
  program?: string;
}

export interface Cluster extends AsyncDisposable {
  /** The addresses to pass to `connect`. */
  readonly endpoints: string[];
  /** Kills a member and waits for it to exit, keeping its data. Members are numbered from 1. */
  stopMember(member: number): Promise<void>;
  /** Restarts a stopped member, and waits until it responds. It is available once a majority is running. */
  startMember(member: number): Promise<void>;
  /**
   * Ends the client's session as if it had expired. Its locks and permits become invalid, no revoke hook runs, and its
   * next call opens a new session.
   */
  loseLocks(client: Client): Promise<void>;
  /** Stops the members and removes their data. Close the clients first. */
  stop(): Promise<void>;
}

/**
 * Creates a fake lock that `fenced` accepts, without needing a server. It is exclusive by default. If you omit the
 * token, it defaults to 1 and the lock passes every fence.
 */
export function fakeLock(name: string, options?: { token?: number; mode?: LockMode }): FakeLock;

export interface FakeLock extends Lock {
  /** The most recently published value. */
  value?: string;
  /** Invalidates the lock permanently. */
  lose(): void;
}

/**
 * Declares that the test rolls back every transaction it opens on `db`, and returns `db`. Inside these transactions,
 * `fenced` uses a savepoint and commits nothing. This applies until the connection returns to its pool.
 *
 * @param db A Knex transaction, or a single pg, mysql2/promise or better-sqlite3 connection.
 */
export function rolledBack<T extends object>(db: T): T;
