// The native module, which the folder src defines. Times are in ms.

import type { LockMode, LockState, Party, WatchEvent } from '../index.js';

declare const result: unique symbol;

/** Key of a call that can wait, for `Operations`. */
export type Operation<T> = number & { [result]?: T };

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
  tlsCert?: string;
  tlsKey?: string;
  tlsCa?: string;
  tlsCluster?: string;
  hasRevokeHook: boolean;
}

export interface Grant {
  key: number;
  name: string;
  mode: LockMode;
  token: number;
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
  acquireCached(name: string, isShared: boolean, cache: boolean): [key: number, token: number] | null;
  acquire(
    names: [name: string, isShared: boolean][],
    timeout: number | undefined,
    cache: boolean,
    maxHold: number | undefined,
  ): Operation<Grant[]>;
  acquirePermit(
    name: string,
    limit: number,
    weight: number,
    timeout: number | undefined,
    maxHold: number | undefined,
  ): Operation<Grant & { slot: number }>;
  runOnce(
    name: string,
    period: number,
    offset: number | undefined,
    retry: boolean,
    maxHold: number | undefined,
  ): Operation<{ status: 'ran'; grant: Grant & { periodStart: number } } | { status: 'done' | 'active'; by: Party | null }>;
  succeeded(key: number): Operation<void>;
  loss(key: number): string | null;
  validFor(key: number): number;
  release(key: number): string | null;
  publish(key: number, value: string): Operation<void>;
  lost(key: number): Operation<void>;
  holdsLocks(): boolean;
  inspect(name: string): Operation<LockState>;
  watch(name: string, isPrefix: boolean): number;
  nextChange(key: number): Operation<{ kind: WatchEvent['kind']; locks: LockState[] }>;
  endWatch(key: number): void;
  nextRevocation(): Operation<Revoked | null>;
  revocationValidFor(): number;
  endRevocation(hasSucceeded: boolean): void;
  close(): Operation<void>;
  endSession(): Operation<void>;
  exit(): void;
}
