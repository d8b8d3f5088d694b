// Type declarations for the parts of common.js that the type-checked files use.

export type Child = Node | string;
export interface Client { session: number; client: string; host: string; pid: number }
export interface Resource { kind: string; name: string }

export const TOKEN: string;
export const NO_DETAILS: Record<string, string>;
export class Failure extends Error { status: number; outcome?: string }

export function $(id: string): HTMLElement;
export function element<Tag extends keyof HTMLElementTagNameMap>(
  tag: Tag, properties?: Partial<HTMLElementTagNameMap[Tag]>, ...children: Child[]): HTMLElementTagNameMap[Tag];
export function write(target: Node, text: string): void;
export function patch(target: Element, children: Child[]): void;
export function rescueFocus(target: HTMLElement | null | undefined, options?: FocusOptions): void;
export function ask<Answer>(path: string, options?: { token?: string; body?: object }): Promise<Answer>;
export function isOutage(error: unknown): boolean;
export function report(text: string): void;
export function searchWords(text: string): string[];
export function problemOf(error: unknown): string;
export function age(ms: number): string;
export function number(value: number): string;
export function count(value: number, noun: string): string;
export function quiet(...children: Child[]): HTMLElement;
export function pill(kind: string, text: string): HTMLElement;
export function who(client: Client): HTMLElement;
export function whom(client: Client): HTMLElement;
export function asNoun(client: string): string;
export function place(): URLSearchParams;
export function link(changes: Record<string, string>): string;
export function nameLink(resource: Resource): HTMLAnchorElement;
export function firstItems<Entry>(entries: Entry[], limit: number, show: (entry: Entry) => Child): Child[];
