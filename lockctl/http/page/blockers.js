// Who blocks whom: the chain from a lock to the processes behind it, and possible deadlocks.

import {
  $, age, asNoun, ask, count, element, isOutage, nameLink, number, patch, pill, quiet, showForced, term, who, whom,
} from './common.js';
import { showValue } from './records.js';
import { moment } from './span.js';

const DEADLOCKS_SHOWN = 3;
/** The key under which the tab keeps the last deadlocks, so that they survive a reload during an outage. */
const DEADLOCKS = 'plumeria-deadlocks';

/** What a holder's lease or term says about it. */
function lease(holder) {
  if (holder.reservation) return term(holder.reservation);
  if (holder.lease_left_ms === undefined) return '';
  if (holder.blocked_ms !== null) return element('span', {}, ...showForced(holder));
  if (holder.lease_left_ms === null) return pill('bad', 'lease expired, but its locks are not released yet');
  return quiet(`· lease left: ${age(holder.lease_left_ms)}`);
}

/** Turns the steps, which come depth first, into a tree. */
function tree(chain) {
  const path = [];
  for (const step of chain) {
    path[step.depth] = { ...step, next: [] };
    path[step.depth - 1]?.next.push(path[step.depth]);
  }
  return path[0];
}

/** The sessions for which a wait counts: its own, and those of the runs around it. */
const waitingSessions = (step) => (step.waiter ? [step.waiter.session, ...step.outer_sessions] : []);

function showWait(step, session) {
  const inner = step.waiter.session === session ? ['this client '] : ['its nested command ', who(step.waiter), ' '];
  const note = step.cycle ? [' ', pill('bad', 'possible deadlock')] : step.repeated ? [' ', quiet('(see above)')] : [];
  return element('li', {}, ...inner, `has waited ${age(step.waiter.since_ms)} for the ${step.kind} `, nameLink(step), ...note,
    ...(step.repeated ? [] : [showHolders(step)]));
}

function showHolders(step) {
  const waitsOf = (session) => step.next.filter((next) => waitingSessions(next).includes(session));
  const item = (session, ...text) => element('li', {}, ...text,
    element('ul', { className: 'chain' }, ...waitsOf(session).map((next) => showWait(next, session))));
  const holders = step.holders.map((it) => item(it.session, `held ${age(it.since_ms)} by `, whom(it),
    ...showValue(it.value), ' ', lease(it)));
  const ahead = new Map(step.next.map(({ waiter }) => [waiter.session, waiter]));
  step.holders.flatMap((it) => waitsOf(it.session)).forEach(({ waiter }) => ahead.delete(waiter.session));
  const others = step.holder_count - step.holders.length;
  return element('ul', { className: 'chain' }, ...holders,
    ...(others > 0 ? [element('li', {}, quiet(`and ${number(others)} more`))] : []),
    ...[...ahead.values()].map((it) => item(it.session, 'queued behind ', whom(it))));
}

/** The holders in the chain that wait for nothing. The others can go on only after them. */
function ends(chain) {
  const holders = new Map(chain.flatMap((step) => step.holders.map((it) => [it.session, it])));
  chain.flatMap(waitingSessions).forEach((session) => holders.delete(session));
  return [...holders.values()];
}

/** The first step for a lock without waiters: those of its holders that are waiting themselves. */
function waitingHolders(chain, holders) {
  const waiting = holders.filter((it) => chain.some((step) => step.depth === 1 && waitingSessions(step).includes(it.session)));
  return { depth: 0, holders: waiting, holder_count: waiting.length };
}

/** The section that answers why the waiters of a lock wait, or else why its holders do. Empty if nobody is waiting. */
export function showChain({ chain, more }, holders) {
  if (chain.length === 0) return [];
  const hasWaiters = chain[0].depth === 0;
  const [last, root] = [more ? [] : ends(chain), tree(hasWaiters ? chain : [waitingHolders(chain, holders), ...chain])];
  // The chain and the holders come from separate requests.
  if (!hasWaiters && root.holders.length === 0) return [];
  const named = last.slice(0, 3).flatMap((it, index) => [index > 0 ? '; ' : '', whom(it), ...showValue(it.value)]);
  const verdict = (kind, ...text) => element('p', { className: `notice ${kind}` }, ...text);
  return [
    element('h3', {}, `Who is blocking the ${hasWaiters ? 'waiters' : 'holder'}`),
    ...(last.length > 0 ? [verdict('', 'Ultimately blocked by ', ...named, last.length > 3 ? ` and ${last.length - 3} more` : '', '.')] : []),
    ...(chain.some((step) => step.cycle) ? [verdict('bad', 'Sessions in this chain are waiting for each other.')] : []),
    ...(hasWaiters ? [element('p', {}, `${count(root.waiter_count, 'waiter')} for the ${root.kind} `, nameLink(root))] : []),
    showHolders(root),
    ...(more ? [element('p', { className: 'quiet' }, 'The chain of waits is too long to show in full. Select one of its locks to see more.')] : []),
  ];
}

function showDeadlock({ links }) {
  const inside = (waiter, outer) => (waiter.session === outer.session ? [] : [', started by ', who(outer), ',']);
  const showLink = (link, index) => element('li', {}, who(link.waiter), ...inside(link.waiter, links.at(index - 1).blocker),
    ` has waited ${age(link.waiter.since_ms)} for `, nameLink(link),
    link.blocker_holds ? ', held by ' : ', behind ',
    element('span', { className: 'client' }, asNoun(link.blocker.client)), ...showValue(link.blocker.value));
  return element('div', { className: 'notice' }, element('strong', {}, 'Possible deadlock'), element('ul', {}, ...links.map(showLink)));
}

function listDeadlocks(deadlocks, ...notes) {
  const rest = element('p', { className: 'notice' }, 'There are more possible deadlocks. Run ', element('code', {}, 'lockctl deadlocks'), ' to list them all.');
  patch($('deadlocks'), [...deadlocks.slice(0, DEADLOCKS_SHOWN).map(showDeadlock), ...(deadlocks.length > DEADLOCKS_SHOWN ? [rest] : []), ...notes]);
}

/** Shows the result of the last successful check with its time, since it may no longer be true. */
export function showLastDeadlocks(reason) {
  const { deadlocks = [], checkedMs } = JSON.parse(sessionStorage.getItem(DEADLOCKS)) ?? {};
  const text = [reason, deadlocks.length > 0 && `Showing the last result, from ${moment(checkedMs)}.`].filter(Boolean).join(' ');
  listDeadlocks(deadlocks, element('p', { className: 'quiet note' }, text));
}

export async function showDeadlocks() {
  try {
    const { deadlocks } = await ask('v1/deadlocks');
    listDeadlocks(deadlocks);
    sessionStorage.setItem(DEADLOCKS, JSON.stringify({ deadlocks: deadlocks.slice(0, DEADLOCKS_SHOWN + 1), checkedMs: Date.now() }));
  } catch (error) {
    // The list of locks reports why a request was rejected.
    if (!isOutage(error)) sessionStorage.removeItem(DEADLOCKS);
    showLastDeadlocks(isOutage(error) ? 'Cannot check for deadlocks right now.' : '');
  }
}
