/// <reference lib="esnext.disposable" />

/**
 * Starts real members on free ports of this host, and waits until they serve. The cluster does not keep the process
 * alive, and ends with it.
 *
 * ```js
 * const cluster = await startCluster();
 * const locks = await connect({ endpoints: cluster.endpoints });
 * ```
 *
 * @throws {PlumeriaError} The program is missing, or the cluster did not start.
 */
export function startCluster(options?: ClusterOptions): Promise<Cluster>;

export interface ClusterOptions {
  /** Number of members, from 1 to 9. Default: 1. */
  members?: number;
  /** Path of `lock-server`, or its name in `PATH`. */
  program?: string;
}

export interface Cluster extends AsyncDisposable {
  /** The addresses, for `connect`. */
  readonly endpoints: string[];
  /** Stops the members and removes their data. Close the clients first. */
  stop(): Promise<void>;
}
