/// <reference lib="esnext.disposable" />

/**
 * Creates a client that connects on first use. You need only one per thread. All times in this library are in ms.
 *
 * ```js
 * const locks = createClient();
 * await locks.request('orders/42', async (lock) => ship(order, { signal: lock.signal }));
 * ```
 *
 * @throws {InvalidArgumentError} An option, environment variable or TLS file is invalid.
 */
export function createClient(options?: Omit<ConnectOptions, 'signal'>): Client;

/**
 * Like {@link createClient}, but opens the session immediately, so that your application can fail at startup.
 *
 * @throws {UnavailableError} No primary responded within `connectTimeout`.
 */
export function connect(options?: ConnectOptions): Promise<Client>;

export interface ConnectOptions {
  /**
   * Member addresses (`HOST:PORT` or `unix:PATH`), as an array or a comma-separated string. Default: the
   * `LOCK_ENDPOINTS` environment variable, or the ports of `lock-server dev`.
   */
  endpoints?: string | readonly string[];
  /** The holder name that operators see, of at most 255 bytes. Default: the script's name. */
  name?: string;
  /** How long a dead or unreachable client keeps its locks, from 500 ms to one hour. Default: 15,000. */
  lease?: number;
  /** Extra time after the lease expires before the client's exclusive locks can be granted again. Default: 0. */
  lockDelay?: number;
  /**
   * How long to look for a primary each time a session is opened. Default: the call's `timeout` or `outageGrace`, or
   * else 10,000.
   */
  connectTimeout?: number;
  /**
   * The line in the `credentials` file from `lock-server setup`, containing the endpoints and TLS settings. Other
   * options take precedence. Default: `LOCK_CREDENTIALS`.
   */
  credentials?: string;
  tls?: TlsOptions;
  /**
   * If true, the client keeps each lock until another client wants it, and acquisitions under the same grant share a
   * token. If false, it never caches locks. Default: true if `onRevoke` is set. Otherwise, only locks acquired in rapid
   * succession are cached, and every exclusive acquisition that reads its token gets a unique one.
   */
  cache?: boolean;
  /**
   * A hook that flushes the protected data before a lock passes to another client. If it fails, the client keeps the
   * lock, emits a warning and calls it again. It runs for one lock at a time. Requesting this client's locks or closing
   * the client from the hook fails with `InvalidArgumentError`.
   */
  onRevoke?: (revocation: Revocation) => unknown;
  /** Called once per lost session. All of that session's locks and permits are invalid. */
  onSessionLost?: (error: LockLostError) => unknown;
  /** Logs session changes. Default: `process.emitWarning`; set `NODE_DEBUG=plumeria` to see info messages. */
  logger?: Logger;
  /** For tests. If true, `fenced` rejects instead of warning when its callback does not use the transaction. */
  strict?: boolean;
  /** Receives an event for each finished acquisition and state change. For OpenTelemetry, see `plumeria/otel`. */
  listener?: Listener;
  /** Aborts this call. It has no effect on the client afterwards. */
  signal?: AbortSignal;
}

/** Receives events in order, and is awaited after each one. If it falls 10,000 events behind, some are dropped. */
export interface Listener {
  (event: UseEvent | StateEvent): unknown;
  /** Runs in the caller before each call that misses the cache. Returns a function to run when that call ends. */
  waiting?(name: string, kind: UseEvent['kind']): (error?: unknown) => unknown;
}

/** Reports the end of an acquisition, or a failed acquire call. A lock set emits one event per lock. */
export interface UseEvent {
  type: 'use';
  name: string;
  kind: 'lock' | 'permit' | 'run';
  /** Time from the call until it succeeded or failed, in ms. */
  wait: number;
  /** How long the lock was held, in ms, or 0 if it was never granted. */
  hold: number;
  /** Only the first three mean that the lock was granted. */
  outcome: 'released' | 'transferred' | 'lost' | 'timeout' | 'skipped' | 'unavailable' | 'cancelled' | 'error';
}

export interface StateEvent {
  type: 'state';
  change: 'connected' | 'disconnected' | 'suspended' | 'resumed' | 'lost' | 'closed';
}

/** Compatible with `console`, pino and winston. */
export interface Logger {
  info(message: string): unknown;
  warn(message: string): unknown;
}

/** `idle` means that the client neither has nor needs a session. `disconnected` means that no primary responds. */
export type ClientState = 'idle' | 'connected' | 'disconnected' | 'closed';

export interface TlsOptions {
  /** Path to the client's certificate. Default: `LOCK_TLS_CERT`. */
  cert?: string;
  /** Path to the client's private key. Default: `LOCK_TLS_KEY`. */
  key?: string;
  /** Path to the CA for the members' certificates. Default: `LOCK_TLS_CA`. */
  ca?: string;
  /** Cluster name in the members' certificates. Default: `LOCK_TLS_CLUSTER`, or "plumeria". */
  cluster?: string;
}

/**
 * A client for the lock service. It replaces lost sessions automatically, and releases its locks when you close it or
 * the process exits. It keeps the process alive only while a call is waiting or a callback is running.
 */
export interface Client extends AsyncDisposable {
  /** The client's state, for health checks. Reading it does not send a request. */
  readonly state: ClientState;

  /**
   * Holds a lock until the callback's promise settles, and returns its result. Names are 1 to 255 bytes of UTF-8
   * without control characters. Locks are not reentrant.
   *
   * @throws {LockLostError} The lock was lost before the callback finished. If the callback threw, see `cause`.
   * @throws {LockTimeoutError} The `timeout` expired.
   * @throws {UnavailableError} No primary responded.
   */
  request<T>(name: string, callback: Callback<Lock, T>): Promise<T>;
  request<T>(name: string, options: LockOptions & Waits, callback: Callback<Lock, T>): Promise<T>;
  request<T>(name: string, options: LockOptions, callback: Callback<Lock | null, T>): Promise<T>;

  /** Like `request`, but holds the lock until you call `release` or its `using` declaration goes out of scope. */
  acquire(name: string, options?: LockOptions & Waits): Promise<Lock>;
  acquire(name: string, options: LockOptions): Promise<Lock | null>;

  /**
   * Like `request`, but acquires several exclusive locks atomically. The client holds none of them while it waits, so
   * their order cannot cause a deadlock.
   */
  requestAll<T, N extends string = string>(names: readonly N[], callback: Callback<LockSet<N>, T>): Promise<T>;
  requestAll<T, N extends string = string, S extends string = string>(
    names: readonly N[],
    options: SetOptions<S>,
    callback: Callback<LockSet<Known<N> | Known<S>>, T>,
  ): Promise<T>;
  requestAll<T, N extends string = string, S extends string = string>(
    names: readonly N[],
    options: TrySetOptions<S>,
    callback: Callback<LockSet<Known<N> | Known<S>> | null, T>,
  ): Promise<T>;

  /**
   * Like `request` with a ticket, but for a job that must start at most once. It never waits for another holder. A
   * claim that times out or is aborted may still spend the ticket, in which case the client releases the lock.
   *
   * @throws {TicketSpentError} The ticket has been used or has expired.
   * @throws {InvalidArgumentError} The ticket is damaged or belongs to another cluster.
   */
  claim<T>(ticket: string, callback: Callback<Lock, T>): Promise<T>;
  claim<T>(ticket: string, options: WaitOptions, callback: Callback<Lock, T>): Promise<T>;
  /** Without a callback, the lock is held until you call `release`, as with `acquire`. */
  claim(ticket: string, options?: WaitOptions): Promise<Lock>;

  /**
   * Frees a lock parked by {@link Lock.transfer}. Returns false if the ticket has been used or has expired. This does
   * not stop a queued job.
   *
   * @throws {UnavailableError} No primary responded. The lock is freed at its deadline.
   */
  cancelTicket(ticket: string): Promise<boolean>;

  /**
   * Returns a semaphore that allows at most `limit` units across all holders. A lock with the same name is unrelated.
   */
  semaphore(name: string, limit: number): Semaphore;

  /**
   * Calls the job, unless it has already run in this period or is still running. The job runs under the lock `name`. If
   * it throws, this call rejects with its error.
   *
   * @throws {LockLostError} The job's lock was lost.
   * @throws {UnavailableError} No primary responded. The period may still count as done.
   */
  runOnce<T>(name: string, options: OnceOptions | OnceBetweenOptions, job: Callback<Run, T>): Promise<OnceResult<T>>;

  /** Returns a lock's holders, waiters and published values. */
  inspect(name: string, options?: { signal?: AbortSignal }): Promise<LockState>;

  /** Returns a semaphore's holders and waiters. */
  inspectSemaphore(name: string, options?: { signal?: AbortSignal }): Promise<SemaphoreState>;

  /** Watches a lock or, with `prefix`, all locks whose names start with `name`. The watch survives a lost session. */
  watch(name: string, options?: WatchOptions & { prefix?: false }): AsyncGenerator<WatchEvent<LockState>, void, void>;
  watch(name: string, options: WatchOptions): AsyncGenerator<WatchEvent, void, void>;

  /**
   * Invalidates all held locks, and waits for running callbacks for at most one lease or 15 s. It then runs the revoke
   * hook and releases the locks. If a callback is still running, its lock remains held, as it would after a crash.
   * `close` does not wait for a callback that awaits it, unless it does so through `Promise.race`.
   *
   * It also waits for holders that have read `validFor`, until they release the lock or that time runs out. Other calls
   * fail with `ClosedError`.
   *
   * @throws {UnavailableError} No primary confirmed the release. Locks expire with the lease.
   * @throws {PlumeriaError} The revoke hook failed. You can call `close` again.
   */
  close(): Promise<void>;
}

export type Callback<H, T> = (held: H) => T | PromiseLike<T>;

export type LockMode = 'exclusive' | 'shared';

/** Options for a request that waits, and therefore never yields null. */
type Waits = { ifAvailable?: false };

export interface WaitOptions {
  /** Aborts the wait with the signal's reason. Has no effect once the callback has started. */
  signal?: AbortSignal;
  /** Maximum wait. With 0, the client waits only for the cluster's response. Default: no limit. */
  timeout?: number;
  /** Time after which the lock becomes invalid and is released, even if the event loop hangs. Not 0. Default: no limit. */
  maxHold?: number;
  /**
   * Grace period (1 s to 24 hours) during which the lock is suspended rather than lost once its lease runs out. The
   * client then waits for the cluster in {@link Held.confirm} and after a successful callback. Another client may hold
   * the lock meanwhile, so confirm it before each step, or use a fence. Default: 0.
   */
  outageGrace?: number;
  /**
   * Checks to turn off for this acquisition. With `no-table`, a fenced callback need not use its transaction. With
   * `unfinished-work`, the callback may be a generator, or return a generator or stream, which runs without the lock.
   */
  allow?: readonly ('no-table' | 'release-before-commit' | 'unfinished-work')[];
}

export interface LockOptions extends WaitOptions {
  /** Default: exclusive. */
  mode?: LockMode;
  /**
   * Yields null instead of waiting if the lock is busy, so a callback must check its argument. Cannot be combined with
   * `signal` or `timeout`.
   */
  ifAvailable?: boolean;
  /** Overrides {@link ConnectOptions.cache} for this acquisition. */
  cache?: boolean;
  /**
   * A ticket from {@link Lock.transfer}. A valid ticket claims the lock ahead of all waiters; otherwise, you wait as
   * usual. A ticket that is damaged, or is for another lock or cluster name, causes an `InvalidArgumentError`.
   */
  ticket?: string;
  /** This Web Locks option is not supported. */
  steal?: false;
}

/** The locks in a lock set, keyed by name. `N` is the union of the requested names. */
export interface LockSet<N extends string = string> extends Map<string, Lock> {
  get(name: Known<N>): Lock;
  get(name: string): Lock | undefined;
}

/** The lock names that are known at compile time. */
type Known<N extends string> = string extends N ? never : N;

export interface SetOptions<S extends string = string> extends WaitOptions {
  /** Additional locks to acquire in shared mode. */
  shared?: readonly S[];
  /** See {@link LockOptions.cache}. */
  cache?: boolean;
  ifAvailable?: false;
}

export interface TrySetOptions<S extends string = string> extends Omit<SetOptions<S>, 'ifAvailable'> {
  /** Yields null instead of waiting if any lock is busy. Cannot be combined with `signal` or `timeout`. */
  ifAvailable?: boolean;
}

/** A guard for one acquisition of a lock or permit, until it is released or lost. */
export interface Held extends Disposable {
  readonly name: string;
  /**
   * The grant's fencing token. Later grants have higher tokens. If you read an exclusive lock's token before releasing
   * it, the next acquisition gets a new grant, unless it sets `cache: true`. Copying or printing this object counts as
   * a read. The token is 0 if you first read it after the release and a later acquisition has reused the grant.
   */
  readonly token: number;
  /**
   * Whether the lock is still held. This reads the clock, so it is accurate even if the event loop is blocked. Once
   * false, it stays false unless you set `outageGrace`. In that case, call `confirm` after seeing false, or the lock is
   * reported as lost.
   */
  readonly valid: boolean;
  /** Whole ms for which the lock stays valid even if the lease is not renewed, or 0 if it is invalid. */
  readonly validFor: number;
  /** Aborts with a `LockLostError` when the lock is lost, but not when it is released or suspended. */
  readonly signal: AbortSignal;
  /** Throws `LockLostError` if the lock is invalid. */
  check(): void;
  /**
   * Waits while the lock is suspended, keeping the process alive; see {@link WaitOptions.outageGrace}. If the lock is
   * valid, no request is sent. `signal` aborts only this wait.
   *
   * @throws {LockLostError} The lock has been lost.
   * @throws {UnavailableError} The call would have to wait inside a fenced transaction.
   */
  confirm(options?: { signal?: AbortSignal }): Promise<void>;
  /** Resolves when the lock is lost or released. All calls share one promise, which keeps the process alive. */
  lost(): Promise<void>;
  /**
   * Releases the lock without waiting for the network. Further calls do nothing.
   *
   * @throws {LockLostError} The lock had already become invalid. It still counts as released.
   */
  release(): void;
}

export interface Lock extends Held {
  readonly mode: LockMode;
  /** Whether the lock was claimed with a ticket, so nobody else has held it since the transfer. */
  readonly claimed?: boolean;
  /**
   * Publishes a string of up to 1 KiB to watchers, until the lock is released.
   *
   * @throws {LockLostError} The lock is invalid.
   * @throws {UnavailableError} No primary responded. The value may have been published.
   */
  publish(value: string): Promise<void>;
  /**
   * Like `release`, but parks the lock and returns a ticket to pass as {@link LockOptions.ticket}.
   *
   * @throws {InvalidArgumentError} `within` is out of range, or the lock is shared or belongs to a lock set or
   *   `runOnce`. The lock remains valid.
   * @throws {TransferUnknownError} The lock may be parked. After any other error, it is not parked.
   */
  transfer(options: TransferOptions): Promise<string>;
}

export interface TransferOptions {
  /** How long the recipient has to claim the lock, from 1 ms to one hour. */
  within: number;
}

/** A semaphore, whose methods mirror {@link Client}'s. Waiters are served in order, and permits are never cached. */
export interface Semaphore {
  readonly name: string;
  readonly limit: number;
  request<T>(callback: Callback<Permit, T>): Promise<T>;
  request<T>(options: PermitOptions & Waits, callback: Callback<Permit, T>): Promise<T>;
  request<T>(options: PermitOptions, callback: Callback<Permit | null, T>): Promise<T>;
  acquire(options?: PermitOptions & Waits): Promise<Permit>;
  acquire(options: PermitOptions): Promise<Permit | null>;
}

export interface PermitOptions extends WaitOptions {
  /** Number of units that the permit takes up. Default: 1. */
  weight?: number;
  /** Yields null if the permit does not fit or others are waiting. Cannot be combined with `signal` or `timeout`. */
  ifAvailable?: boolean;
}

export interface Permit extends Held {
  /**
   * The lowest number, starting at 0, that was free when the permit was granted. Several permits can be valid at once,
   * so only compare tokens within a slot.
   */
  readonly slot: number;
}

export interface OnceOptions {
  /**
   * Length of each period, at most 366 days. A call in the last second of a period, or its last tenth if that is
   * shorter, waits for the next period and counts towards it.
   */
  period: number;
  /** Start of the first period, in ms since the Unix epoch. Must be less than `period`. Default: 0. */
  offset?: number;
  /**
   * By default, the job starts at most once per period. If true, later calls restart it until it succeeds, so it may
   * run twice.
   */
  retry?: boolean;
  /** See {@link WaitOptions.maxHold}. */
  maxHold?: number;
  /**
   * See {@link WaitOptions.outageGrace}. The call also waits this long for a primary, but not past the end of the
   * period.
   */
  outageGrace?: number;
  /** See {@link WaitOptions.allow}. */
  allow?: WaitOptions['allow'];
}

/** Options for a single period with any start and end, such as a month. Numbers are ms since the Unix epoch. */
export interface OnceBetweenOptions extends Pick<OnceOptions, 'retry' | 'maxHold' | 'outageGrace' | 'allow'> {
  start: Date | number;
  end: Date | number;
}

/** The lock that a job holds while it runs. */
export interface Run extends Lock {
  readonly periodStart: Date;
  readonly periodEnd: Date;
}

/**
 * `done` means that the job already ran in this period. `active` means that another run, possibly from an earlier
 * period, is in progress, or that something else has kept the job's lock for 5 s. `by` is that client, if the cluster
 * reported it.
 */
export type OnceResult<T> = { status: 'ran'; value: T } | { status: 'done' | 'active'; by: Party | null };

/** A lock that the client is about to give up. */
export interface Revocation {
  readonly name: string;
  readonly token: number;
  /** Mode in which the client holds the lock. */
  readonly mode: LockMode;
  /** Whether the client keeps the lock in shared mode, so that cached data stays valid. */
  readonly keepsShared: boolean;
  /** Whole ms for which the hook may write. Check it before each write: at 0, another client may acquire the lock. */
  readonly validFor: number;
}

/** A client of the cluster. */
export interface Party {
  /** The client's `name` option. */
  readonly client: string;
  readonly host: string;
  readonly pid: number;
}

export interface Waiter extends Party {
  readonly mode: LockMode;
}

/** A client that is using or caching a lock. */
export interface Holder extends Waiter {
  readonly token: number;
  readonly value: string | null;
}

/** A lock's state, with up to 1,000 holders and 1,000 waiters, oldest first. */
export interface LockState {
  readonly name: string;
  /** The value published by the oldest holder. */
  readonly value: string | null;
  readonly holders: readonly Holder[];
  readonly waiters: readonly Waiter[];
}

/** A permit that is held or awaited. */
export interface PermitState extends Party {
  readonly weight: number;
  readonly token: number;
  /** Null while the request is waiting. */
  readonly slot: number | null;
}

/** A semaphore's holders and waiters, oldest first. */
export interface SemaphoreState {
  readonly name: string;
  readonly holders: readonly PermitState[];
  readonly waiters: readonly PermitState[];
}

export interface WatchOptions {
  /** Watches all locks whose names start with the given name. */
  prefix?: boolean;
  /** Aborts the watch with the signal's reason. */
  signal?: AbortSignal;
}

export interface WatchEvent<L = LockState | null> {
  /**
   * `state` is sent first, and again whenever the watch has missed changes. `silent` means that no primary is
   * responding, so the state may be stale until `resumed`. All other kinds report a change to one lock.
   */
  readonly kind:
    | 'state'
    | 'granted'
    | 'downgraded'
    | 'published'
    | 'released'
    | 'lost'
    | 'waiting'
    | 'left'
    | 'silent'
    | 'resumed';
  /** The watched lock after this event. In a prefix watch, the lock that changed, or null for other events. */
  readonly lock: L;
  /** The watched locks that have holders or waiters. The watch updates this map with each event. */
  readonly locks: ReadonlyMap<string, LockState>;
}

/** Base class for this library's errors. The message explains the cause. */
export class PlumeriaError extends Error {
  /** `ERR_PLUMERIA`, with a suffix for each subclass, as in `ERR_PLUMERIA_LOCK_LOST`. */
  readonly code: string;
}

/** The lock or permit was not granted within the timeout. */
export class LockTimeoutError extends PlumeriaError {
  readonly code: 'ERR_PLUMERIA_LOCK_TIMEOUT';
  /** False if the lock was busy. True if no primary responded, which makes this an `UnavailableError` too. */
  readonly unavailable: boolean;
  /** Another client that held the lock or a permit just after the timeout. Undefined after a try, or if it is unknown. */
  readonly holder: Party | undefined;
}

/** The lock or permit became invalid while it was in use. Another client may hold it. */
export class LockLostError extends PlumeriaError {
  readonly code: 'ERR_PLUMERIA_LOCK_LOST';
  readonly reason: LossReason | undefined;
}

/** Why a lock was lost. `forced` means that an operator took it away. Later versions may add reasons. */
export type LossReason = 'lease_ended' | 'session_lost' | 'forced' | 'max_hold' | 'closed' | 'released';

/** No primary responded. You can retry the call. See also {@link LockTimeoutError.unavailable}. */
export class UnavailableError extends PlumeriaError {
  readonly code: 'ERR_PLUMERIA_UNAVAILABLE';
}

/** A transfer received no response, so the lock may be parked. To recover it, claim the ticket on the same client. */
export class TransferUnknownError extends UnavailableError {
  constructor(message: string, ticket: string);
  /** The ticket for claiming the lock if it is parked. It is omitted when the error is printed. */
  readonly ticket: string;
}

/** The ticket has been used, has expired, or was invalidated by an operator. */
export class TicketSpentError extends PlumeriaError {
  readonly code: 'ERR_PLUMERIA_TICKET_SPENT';
}

/** The cluster rejected the session, or its access rules forbid the call. */
export class DeniedError extends PlumeriaError {
  readonly code: 'ERR_PLUMERIA_DENIED';
}

/** A cluster or client limit has been reached. */
export class LimitReachedError extends PlumeriaError {
  /** The second code is used if the error is also an `UnavailableError`. */
  readonly code: 'ERR_PLUMERIA_LIMIT_REACHED' | 'ERR_PLUMERIA_UNAVAILABLE';
}

/** The client is closed. */
export class ClosedError extends PlumeriaError {
  readonly code: 'ERR_PLUMERIA_CLOSED';
}

/** An argument, environment variable or TLS file is invalid. */
export class InvalidArgumentError extends PlumeriaError {
  readonly code: 'ERR_PLUMERIA_INVALID_ARGUMENT';
}

export {};
