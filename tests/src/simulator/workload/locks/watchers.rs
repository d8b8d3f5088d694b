//! Watchers: clients that read the state of the locks and then fetch each change. They also publish
//! values on behalf of the holders that they see.

use lock_client::cores::{WatchQuestion, Watching};
use lock_client::{LockEvent as Change, WatchEvent};
use lock_protocol::{Changes, FencingToken, LockChange, LockName, LockValue, LocksPage, Publish, Query, SessionId};
use lock_protocol::{ReadLocks, Refusal};
use lock_server::machine::Op;
use lock_server::primary::answers;
use rsm::Rejection;

use super::LockEvent;
use super::calls::{CallAnswer, CallId, CallRequest, Caller};
use super::handlers::CommandOrigin;
use crate::simulator::dice::Dice;
use crate::simulator::invariants::Check;
use crate::simulator::world::{Event, World};

/// Interval between a watcher's requests after the faults, in µs. By then, no answer takes this long.
const CALM_POLL_INTERVAL_US: u64 = 200_000;
/// Maximum number of grants that a watcher remembers.
const REMEMBERED_MAX: usize = 8;

/// Drawn once per run from its own random source, so that runs without watchers are unaffected.
#[derive(Clone, Debug)]
pub(crate) struct WatchPlan {
    pub(crate) watchers: usize,
    /// Interval between a watcher's requests, in µs. An answer that takes longer is ignored.
    ask_every_us: (u64, u64),
    /// Chance that a watcher publishes a value instead, per million.
    publishes: u64,
}

impl WatchPlan {
    pub(super) fn draw(seed: u64) -> WatchPlan {
        let dice = &mut Dice::new(seed.rotate_left(53));
        let watchers = if dice.chance(250_000) { dice.between((1, 3)) as usize } else { 0 };
        let publishes = *dice.pick(&[0, 100_000, 400_000]);
        WatchPlan { watchers, ask_every_us: (2_000, dice.log_uniform((10_000, 2_000_000))), publishes }
    }
}

/// A watcher.
#[derive(Debug)]
pub(crate) struct Watcher {
    watching: Watching,
    /// Number of requests that it has sent.
    requests_sent: u64,
    /// Grants that it has seen.
    grants: Vec<(SessionId, LockName, FencingToken)>,
}

impl Watcher {
    pub(super) fn new(prefix: &str) -> Watcher {
        Watcher { watching: Watching::new(prefix), requests_sent: 0, grants: Vec::new() }
    }

    fn remember(&mut self, event: &WatchEvent) {
        match event {
            WatchEvent::State(state) => {
                let held = |lock: &lock_protocol::WatchedLock| {
                    let grants =
                        lock.holders.iter().map(|held| (held.holder.session, lock.name.clone(), held.holder.token));
                    grants.collect::<Vec<_>>()
                };
                self.grants = state.locks.values().flat_map(held).collect();
            }
            WatchEvent::Change(Change { name, change: LockChange::Granted(holder), .. }) => {
                self.grants.push((holder.session, name.clone(), holder.token));
            }
            _ => {}
        }
        self.grants.drain(..self.grants.len().saturating_sub(REMEMBERED_MAX));
    }
}

impl World {
    /// Sends a watcher's request, and schedules the next one.
    pub(super) fn on_watcher(&mut self, watcher: usize) {
        let wait = if self.faults_enabled {
            self.feature_dice.log_uniform(self.plan.locks.watches.ask_every_us)
        } else {
            CALM_POLL_INTERVAL_US
        };
        self.schedule(wait, Event::Lock(LockEvent::Watcher(watcher)));
        let publishes = self.plan.locks.watches.publishes;
        if self.faults_enabled && self.feature_dice.chance(publishes) && self.publish(watcher) {
            return;
        }
        let it = &mut self.locks.watchers[watcher];
        it.requests_sent += 1;
        let caller = Caller::Watcher(watcher, it.requests_sent);
        let question = it.watching.question();
        self.call(caller, CallRequest::Watch(question));
    }

    fn publish(&mut self, watcher: usize) -> bool {
        let it = &mut self.locks.watchers[watcher];
        let Some((session, name, token)) = self.feature_dice.pick_or_none(&it.grants).cloned() else { return false };
        let number = self.feature_dice.below(1_000);
        let value = LockValue::new(format!("value {number}")).expect("a short text");
        let publish = Publish { session, name, token, number, value };
        self.call(Caller::Publisher, CallRequest::Op(Op::Publish(publish)));
        true
    }

    /// Handles a read or fetch request on a member.
    pub(super) fn on_watch_question(&mut self, index: usize, call: CallId, question: WatchQuestion) {
        match question {
            // As in the server, a no-op is executed before the page is read.
            WatchQuestion::Read(read) => {
                let barrier = Op::Read(Query::Kept { after: None, limit: 1 }).encode();
                self.submit_command(index, barrier, false, CommandOrigin::Page(call, read));
            }
            WatchQuestion::Fetch(fetch) => {
                let now = self.now;
                let refusal = self.not_serving(index);
                let Some(process) = self.members[index].process.as_mut() else { return };
                let local = process.local_time(now);
                let changes = process.edge.changes.fetch(&fetch.prefix, fetch.position, local);
                let answer = if process.edge.serving { Ok(CallAnswer::Changes(changes)) } else { Err(refusal) };
                self.answer_call(call, answer);
            }
        }
    }

    /// Called when the op that precedes a page has been executed or rejected.
    pub(super) fn on_page_due(
        &mut self,
        index: usize,
        call: CallId,
        read: &ReadLocks,
        barrier: Result<Vec<u8>, Rejection>,
    ) {
        let page = barrier.map_err(answers::refusal_of).and_then(|_| self.read_page(index, read));
        self.answer_call(call, page.map(CallAnswer::Page));
    }

    fn read_page(&mut self, index: usize, read: &ReadLocks) -> Result<LocksPage, Refusal> {
        let now = self.now;
        let refusal = self.not_serving(index);
        let Some(process) = self.members[index].process.as_mut().filter(|process| process.edge.serving) else {
            return Err(refusal);
        };
        let local = process.local_time(now);
        let machine = process.replica.machine_mut().locks_mut();
        let changes = &mut process.edge.changes;
        let Some(machine) = machine else { return Err(refusal) };
        changes.append(machine.take_changes());
        for prefix in changes.forget_idle(local) {
            machine.unwatch(&prefix);
        }
        let position = if read.watch { changes.watch(&read.prefix, local, || ()) } else { None };
        machine.watch(&read.prefix);
        let (locks, more) = machine.watched_page(&read.prefix, read.after.as_ref(), read.limit.min(2));
        Ok(LocksPage { op: machine.applied_op(), locks, more, position })
    }

    /// Delivers the answer to a watcher's request. Answers to earlier requests are ignored.
    pub(super) fn on_watcher_answer(
        &mut self,
        watcher: usize,
        question: u64,
        answer: Result<CallAnswer, Refusal>,
    ) -> Check {
        let it = &mut self.locks.watchers[watcher];
        if it.requests_sent != question {
            return Ok(());
        }
        it.requests_sent += 1;
        match answer {
            Ok(CallAnswer::Page(page)) => it.watching.on_page(page),
            Ok(CallAnswer::Changes(changes)) => {
                self.invariants.counters.add("watches that missed changes", u64::from(changes == Changes::Lost));
                it.watching.on_changes(changes);
            }
            _ => return Ok(()),
        }
        while let Some(event) = self.locks.watchers[watcher].watching.next_event() {
            self.locks.watchers[watcher].remember(&event);
            self.invariants.check_watch_event(watcher, &event)?;
        }
        Ok(())
    }
}
