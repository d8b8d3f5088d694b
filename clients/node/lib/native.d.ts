// Types for the native module, which is implemented in the `src` directory. Times are in ms.

import type { ClientState, LockMode, LockState, LossReason, Party, SemaphoreState, StateEvent, UseEvent, WatchEvent } from '../index.js';

declare const result: unique symbol;

/** The key that identifies a potentially waiting call in `Operations`. */
export type Operation<T> = number & { [result]?: T };

/**
 * In order: a manual guard, a callback, a callback that a stale callback for the same lock is awaiting, or one that it
 * may be awaiting.
 */
export type Purpose = 0 | 1 | 2 | 3;

/**
 * Who is confirming, in order: the application, the library before one of its steps, or the end of a critical section.
 */
export type Confirmation = 0 | 1 | 2;

export class Operations {
  constructor(wake: (operation: number) => void);
  poll<T>(operation: Operation<T>): [T] | null;
  cancel(operation: number): void;
  keepAlive(isNeeded: boolean): void;
}

export interface Arguments {
  endpoints?: string;
  name: string;
  lease?: number;
  lockDelay?: number;
  connectTimeout?: number;
  credentials?: string;
  tlsCert?: string;
  tlsKey?: string;
  tlsCa?: string;
  tlsCluster?: string;
  cache?: boolean;
  hasRevokeHook: boolean;
  hasListener: boolean;
}

export interface Grant {
  key: number;
  name: string;
  mode: LockMode;
  token: number;
  hasGrace?: boolean;
  isClaimed?: boolean;
}

export interface Period {
  periodStart: number;
  periodEnd: number;
}

export interface Loss {
  message: string;
  reason?: LossReason;
}

export interface SessionEvent {
  kind: string;
  isWarning: boolean;
  message: string;
}

export interface Revoked {
  name: string;
  mode: LockMode;
  token: number;
  keepsShared: boolean;
}

export class Client {
  constructor(operations: Operations, settings: Arguments);
  connect(): Operation<void>;
  state(): ClientState;
  nextEvent(): Operation<SessionEvent | null>;
  untilObserved(): Operation<boolean>;
  takeObserved(): (UseEvent | StateEvent)[];
  currentUses(isGranted: boolean): [name: string, kind: UseEvent['kind']][];
  takeEvent(): SessionEvent | null;
  acquireCached(key: number, name: string, isShared: boolean, cache: boolean | undefined, purpose: Purpose): number | null;
  acquire(
    names: [name: string, isShared: boolean][],
    timeout: number | undefined,
    cache: boolean | undefined,
    maxHold: number | undefined,
    outageGrace: number | undefined,
    purpose: Purpose,
    ticket?: string,
  ): Operation<Grant[]>;
  cancelTicket(ticket: string): Operation<boolean>;
  nameIn(ticket: string): string;
  claim(
    ticket: string,
    timeout: number | undefined,
    maxHold: number | undefined,
    outageGrace: number | undefined,
    purpose: Purpose,
  ): Operation<Grant>;
  transfer(key: number, within: number): Operation<string>;
  acquirePermit(
    name: string,
    limit: number,
    weight: number,
    timeout: number | undefined,
    maxHold: number | undefined,
    outageGrace: number | undefined,
  ): Operation<Grant & { slot: number }>;
  runOnce(
    name: string,
    schedule: { period?: number; offset?: number; start?: number; end?: number },
    retry: boolean,
    maxHold: number | undefined,
    outageGrace: number | undefined,
    purpose: Purpose,
  ): Operation<{ status: 'ran'; grant: Grant & Period } | { status: 'done' | 'active'; by: Party | null }>;
  failed(key: number): Operation<void>;
  succeeded(key: number): Operation<void>;
  tokenWasRead(key: number): void;
  endGrant(name: string, token: number): boolean;
  hasStaleSection(name: string): boolean;
  loss(key: number): Loss | null;
  check(key: number): Loss | null;
  mustWait(key: number): boolean;
  confirm(key: number, confirmation: Confirmation, isInTransaction: boolean): Operation<void>;
  beginSection(key: number): Loss | null;
  endSection(key: number): void;
  validFor(key: number): number;
  release(key: number, isSection: boolean): { loss?: Loss; sent?: Operation<void> } | null;
  publish(key: number, value: string): Operation<void>;
  lost(key: number): Operation<void>;
  holdsLocks(): boolean;
  inspect(name: string): Operation<LockState>;
  inspectSemaphore(name: string): Operation<SemaphoreState>;
  watch(name: string, isPrefix: boolean): number;
  nextChange(key: number): Operation<{ kind: WatchEvent['kind']; locks?: LockState[]; name?: string; splices?: Splice[] }>;
  endWatch(key: number): void;
  nextRevocation(): Operation<Revoked | null>;
  revocationValidFor(): number;
  endRevocation(hasSucceeded: boolean): void;
  close(): Operation<void>;
  loseLocks(): Operation<void>;
  endSession(): Operation<void>;
  exit(): void;
}

/** Removes the entry at a position in a lock's holders or waiters, or inserts `entry` there. */
export interface Splice {
  list: 'holders' | 'waiters';
  at: number;
  entry?: LockState['holders' | 'waiters'][number];
}
