// Who blocks whom: the chain from a lock to the processes behind it, and possible deadlocks.

import { $, age, ask, count, element, nameLink, number, patch, pill, quiet, term, who } from './common.js';
import { showValue } from './records.js';

const DEADLOCKS_SHOWN = 3;

/** What a holder's lease or term says about it. */
function lease(holder) {
  if (holder.reservation) return term(holder.reservation);
  if (holder.blocked_ms !== null) return pill('bad', `taken by force, blocks at most ${age(holder.blocked_ms)}`);
  if (holder.lease_left_ms === null) return pill('bad', 'dead, its locks are retained');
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
  const inner = step.waiter.session === session ? [] : ['its inner run ', who(step.waiter), ' '];
  const note = step.cycle ? [' ', pill('bad', 'possible deadlock')] : step.repeated ? [' ', quiet('(see above)')] : [];
  return element('li', {}, ...inner, `waits ${age(step.waiter.since_ms)} for the ${step.kind} `, nameLink(step), ...note,
    ...(step.repeated ? [] : [showHolders(step)]));
}

function showHolders(step) {
  const waitsOf = (session) => step.next.filter((next) => waitingSessions(next).includes(session));
  const item = (session, ...text) => element('li', {}, ...text,
    element('ul', { className: 'chain' }, ...waitsOf(session).map((next) => showWait(next, session))));
  const holders = step.holders.map((it) => item(it.session, `held ${age(it.since_ms)}${it.reservation ? ',' : ' by'} `, who(it), ...showValue(it.value), ' ', lease(it)));
  const ahead = new Map(step.next.map(({ waiter }) => [waiter.session, waiter]));
  step.holders.flatMap((it) => waitsOf(it.session)).forEach(({ waiter }) => ahead.delete(waiter.session));
  const others = step.holder_count - step.holders.length;
  return element('ul', { className: 'chain' }, ...holders,
    ...(others > 0 ? [element('li', {}, quiet(`and ${number(others)} more`))] : []),
    ...[...ahead.values()].map((it) => item(it.session, 'ahead in its queue is ', who(it))));
}

/** The holders in the chain that wait for nothing. The others can go on only after them. */
function ends(chain) {
  const holders = new Map(chain.flatMap((step) => step.holders.map((it) => [it.session, it])));
  chain.flatMap(waitingSessions).forEach((session) => holders.delete(session));
  return [...holders.values()];
}

/** The section that answers why the waiters of a lock wait. Empty if it has none. */
export function showChain({ chain, more }) {
  if (chain.length === 0) return [];
  const [last, root] = [more ? [] : ends(chain), tree(chain)];
  const named = last.slice(0, 3).flatMap((it, index) => [index > 0 ? '; ' : '', who(it), ...showValue(it.value)]);
  const verdict = (kind, ...text) => element('p', { className: `notice ${kind}` }, ...text);
  return [
    element('h3', {}, 'Who blocks the waiters'),
    ...(last.length > 0 ? [verdict('', 'The chain ends at ', ...named, last.length > 3 ? ` and ${last.length - 3} more` : '', '.')] : []),
    ...(chain.some((step) => step.cycle) ? [verdict('bad', 'Sessions in this chain wait for each other.')] : []),
    element('p', {}, `${count(root.waiter_count, 'waiter')} for the ${root.kind} `, nameLink(root)),
    showHolders(root),
    ...(more ? [element('p', { className: 'quiet' }, 'The chain goes on. Open one of its locks to follow it.')] : []),
  ];
}

function showDeadlock({ links }) {
  const inside = (waiter, outer) => (waiter.session === outer.session ? [] : [', inside the run of ', who(outer), ',']);
  const showLink = (link, index) => element('li', {}, who(link.waiter), ...inside(link.waiter, links.at(index - 1).blocker),
    ` waits ${age(link.waiter.since_ms)} for `, nameLink(link),
    link.blocker_holds ? ', held by ' : ', behind ', element('span', { className: 'client' }, link.blocker.client), ...showValue(link.blocker.value));
  return element('div', { className: 'notice' }, element('strong', {}, 'Possible deadlock'), element('ul', {}, ...links.map(showLink)));
}

export async function showDeadlocks() {
  // The list of locks reports a failure.
  const { deadlocks } = await ask('v1/deadlocks').catch(() => ({ deadlocks: [] }));
  const rest = element('p', { className: 'notice' }, 'There are more. ', element('code', {}, 'lockctl deadlocks'), ' lists all.');
  patch($('deadlocks'), [...deadlocks.slice(0, DEADLOCKS_SHOWN).map(showDeadlock), ...(deadlocks.length > DEADLOCKS_SHOWN ? [rest] : [])]);
}
