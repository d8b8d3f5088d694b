//! The replica thread's rounds. Only the thread that holds the lock uses the replica and the application; see
//! `shared_replica.rs`.
//!
//! Each round handles the waiting requests and carries out the output, none of which is sent after a fault. A message
//! waits until its record is durable. Messages whose record is already durable are sent first, before new records are
//! written.
//!
//! Under load, commands wait briefly for the last entry to commit, so that many clients share messages and flushes.
//! Always waiting for that commit would double the latency on slow links. Connections between members stay off this
//! thread, where a long step would silence them.

mod application;
mod break_points;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, TryRecvError};
use tokio::sync::{oneshot, watch};
use tracing::Span;

use self::break_points::BreakPointState;
use super::any_application::AnyApplication;
use super::blocking::BlockingFlushes;
use super::break_point::BreakPoints;
use super::catch_up_report::CatchUpReport;
use super::inbox::{Ending, Inbox, Request};
use super::mirroring::RingPart;
use super::statistics::SnapshotTimer;
use super::waiters::Waiters;
use crate::core::replica::FailedAttempt;
use crate::shell::net::link::Links;
use crate::shell::storage::log_writer::Writer;
use crate::shell::storage::skipped_reader::SkippedReader;
use crate::shell::storage::store::RecordStore;
use crate::{
    Input, MemberId, Message, Micros, Output, Record, RecordNumber, Replica, Send, SnapshotImage, Status, Viewstamp,
};

/// Maximum number of requests in a round, so that the first one does not wait long.
const ROUND_MAX_REQUESTS: usize = 1024;
/// If more ops than this are uncommitted, only the replica thread handles requests.
const LIGHT_LOAD_MAX_OPS: u64 = 4;
/// Under load, commands wait until the last entry is committed or this many µs old, and then share one entry, its
/// messages and its flushes. The limit keeps several entries in flight on slow links.
const BATCH_DELAY_MAX: Micros = 4_000;
/// Maximum number of messages waiting for records. Any more are dropped, which happens only if the medium hangs.
const HELD_MAX_MESSAGES: usize = 4096;
/// Maximum number of callers waiting for a snapshot.
const SNAPSHOT_WAITERS_MAX: usize = 16;
/// Maximum age of the published status while the member is busy, in µs.
const STATUS_MAX_AGE: Micros = 2_000;

/// Number of consecutive failed attempts that are each logged.
const FAILURES_LOGGED: u32 = 8;

/// The member's clock, in µs since startup.
#[derive(Clone, Copy)]
pub(super) struct Clock(Instant);

impl Clock {
    pub(super) fn start() -> Self {
        Clock(Instant::now())
    }

    pub(super) fn now(self) -> Micros {
        Micros::try_from(self.0.elapsed().as_micros()).expect("584,000 years have not passed")
    }
}

/// What the replica thread owns.
pub(super) struct ReplicaThread<S> {
    pub(super) replica: Replica<AnyApplication>,
    pub(super) clock: Clock,
    /// Maximum interval between ticks, in µs.
    pub(super) tick: Micros,
    pub(super) requests: Receiver<Request>,
    pub(super) inbox: Arc<Inbox>,
    pub(super) writer: Writer<S>,
    pub(super) links: Links,
    pub(super) status: watch::Sender<Arc<Status>>,
    pub(super) last_primary: watch::Sender<Option<MemberId>>,
    pub(super) break_points: Arc<BreakPoints>,
    pub(super) catch_up: CatchUpReport,
    /// Only in `ring` mode.
    pub(super) ring: Option<RingPart>,
    pub(super) skipped: SkippedReader,
    pub(super) state: ThreadState,
}

/// What the replica thread remembers between rounds.
#[derive(Default)]
pub(super) struct ThreadState {
    output: Output,
    waiters: Waiters,
    held: HeldMessages,
    /// The number of the last record.
    last_record: RecordNumber,
    /// The last record that the replica knows to be durable.
    durable: RecordNumber,
    next_tick: Micros,
    /// When [`BATCH_DELAY_MAX`] expires for the last entry that this member formed. Cleared once a round has run after
    /// that.
    gathers_until: Option<Micros>,
    status_at: Micros,
    /// The last decided view that is known.
    view: u64,
    /// The span of the view in which the last round ran.
    span: Option<(u64, Span)>,
    serving: bool,
    /// The last view in which this member has accepted a command.
    opened_view: u64,
    /// Wall-clock time at which the application was last asked for a command, in µs since 1970.
    asked_at_us: u64,
    /// The clocks at the application's last own command.
    own_command: Option<application::Times>,
    blocking_flushes: BlockingFlushes,
    snapshot_timer: SnapshotTimer,
    /// Callers waiting for a snapshot, each with the entry that it must include.
    snapshot_waiters: Vec<(Viewstamp, oneshot::Sender<Arc<SnapshotImage>>)>,
    break_point_state: BreakPointState,
}

/// Messages waiting for records.
#[derive(Default)]
struct HeldMessages {
    messages: BTreeMap<RecordNumber, Vec<(MemberId, Message)>>,
    count: usize,
}

impl<S: RecordStore> ReplicaThread<S> {
    /// Announces a pause to the inbox, and returns the time until the next round is due.
    pub(super) fn pause(&self) -> Duration {
        self.inbox.set_gathering(self.state.gathers_until.is_some());
        let next = self.state.gathers_until.unwrap_or(Micros::MAX).min(self.state.next_tick);
        Duration::from_micros(next.saturating_sub(self.clock.now()))
    }

    /// The span for a round's log lines, which adds the view number to them.
    pub(super) fn view_span(&mut self) -> Span {
        let view = self.state.view;
        if let Some((_, span)) = self.state.span.as_ref().filter(|(known, _)| *known == view) {
            return span.clone();
        }
        let span = tracing::info_span!(parent: None, "replica", view);
        if view > 0 {
            span.in_scope(|| tracing::info!(op = self.state.break_point_state.last.op, "entered the view"));
        }
        self.state.span = Some((view, span.clone()));
        span
    }

    /// Stops the member after a failed assertion.
    pub(super) fn fail(&self) {
        self.inbox.fail(crate::shell::assembly::failed_assertion("replica"));
    }

    /// Shuts the member down after its last round.
    pub(super) fn end(self) {
        self.writer.end(&self.inbox);
    }

    /// Runs a round with the waiting requests. Returns `false` when the member stops.
    pub(super) fn round(&mut self) -> bool {
        self.watch_stuck();
        let now = self.clock.now();
        self.inbox.counts.begin_round(now);
        for _ in 0..ROUND_MAX_REQUESTS {
            match self.requests.try_recv() {
                Ok(request) => self.handle_request(request),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => return false,
            }
        }
        if now >= self.state.next_tick {
            self.state.next_tick = now + self.tick;
            self.writer.on_tick(&self.inbox);
            self.follow_bootstrap_consent();
            if let Some(entries) = self.skipped.poll() {
                self.step(Input::SkippedRead { entries });
            }
            self.step(Input::Tick);
            self.tick_ring();
            if let Some(attempt) = self.replica.take_failed_attempt() {
                log_failed_attempt(attempt);
            }
            self.inbox.counts.set_election_timeout(self.replica.baseline_election_timeout());
            self.inbox.counts.set_in_contact(self.replica.is_in_contact(now));
        }
        self.finish_round()
    }

    /// Whether the load is light enough for the thread that submits a request to handle it.
    pub(super) fn is_lightly_loaded(&self) -> bool {
        self.requests.is_empty()
            && self.inbox.ending() == Ending::Running
            && self.writer.has_room()
            && self.replica.uncommitted_ops() <= LIGHT_LOAD_MAX_OPS
    }

    /// Runs a round with this request only.
    pub(super) fn round_for(&mut self, request: Request) {
        self.handle_request(request);
        // The result is not needed: if the member has to stop, the replica thread learns it from
        // the inbox.
        self.finish_round();
    }

    /// Passes the store's events to the replica, and carries out the output. Returns `false` if the member stops.
    fn finish_round(&mut self) -> bool {
        self.take_durable();
        for damage in self.inbox.take_damage() {
            self.step(Input::Damaged { damage });
        }
        let ending = self.inbox.ending();
        let goes_on = ending != Ending::Abrupt && self.run_until_idle();
        self.hand_out_snapshot();
        goes_on && ending == Ending::Running
    }

    /// Whether this member is the primary, and must not list this store because it may run on a retired host. Other
    /// members only answer such a request with their view.
    fn ignores_join_of(&self, store: crate::Identity) -> bool {
        let is_primary = self.replica.view().is_some_and(|view| view.primary == self.replica.identity().member);
        is_primary && self.links.is_stray(store)
    }

    /// Handles a request.
    fn handle_request(&mut self, request: Request) {
        self.inbox.on_dequeued(&request);
        match request {
            Request::Message { from, message: Message::Ring(message), .. } => self.on_ring_message(from, message),
            Request::Message { from, message: Message::Join { .. }, .. } if self.ignores_join_of(from) => {}
            Request::Message { cluster, from, message, .. } => {
                self.watch_incoming(&message);
                self.catch_up.on_heard(&message);
                self.step(Input::Message { cluster, from, message });
            }
            Request::Submit { command, urgent, reply } => {
                self.watch_arming();
                self.submit_own_command();
                let tag = self.state.waiters.add_one(reply);
                self.step(Input::Submit { tag, command, urgent });
            }
            Request::SubmitAll { commands, reply } => {
                self.watch_arming();
                self.submit_own_command();
                let first = self.state.waiters.add_all(commands.len(), reply);
                for (tag, command) in (first..).zip(commands) {
                    self.step(Input::Submit { tag, command, urgent: false });
                }
            }
            Request::Unreachable(member, incarnation) => {
                self.step(Input::Unreachable { member, incarnation });
                self.on_ring_gone(member, incarnation);
            }
            Request::HandOver(to) => self.step(Input::HandOver { to }),
            Request::Promote(member, reply) => self.on_promote(member, reply),
            Request::Change(change, reply) => {
                let tag = self.state.waiters.add_change(reply);
                self.step(Input::Change { tag, change });
            }
            Request::Visit(visit) => {
                visit(self.replica.machine_mut().as_any());
            }
            Request::Copy(from, memory, reply) => drop(reply.send(self.copy_for(from, memory))),
            Request::Snapshot(reply) => self.on_snapshot_wanted(reply),
            // Read the values before the next requests of this round are handled.
            Request::Wake => self.take_durable(),
        }
    }

    fn on_promote(&mut self, member: MemberId, reply: oneshot::Sender<Option<u64>>) {
        let view = self.replica.view().map(|view| view.number);
        self.step(Input::HandOver { to: Some(member) });
        let proposed_in = if self.replica.has_proposed_as_primary(member) { view } else { None };
        if reply.send(proposed_in).is_err() {
            tracing::debug!(%member, "the caller of a promotion does not wait for its result");
        }
    }

    /// Adds a caller that is waiting for a snapshot. Drops its channel if no snapshot can be taken or too many callers
    /// are waiting.
    fn on_snapshot_wanted(&mut self, reply: oneshot::Sender<Arc<SnapshotImage>>) {
        if self.state.snapshot_waiters.len() < SNAPSHOT_WAITERS_MAX
            && let Some(wanted) = self.replica.request_snapshot()
        {
            self.state.snapshot_waiters.push((wanted, reply));
        }
    }

    /// Gives the newest snapshot to the callers for whom it is new enough.
    fn hand_out_snapshot(&mut self) {
        if self.state.snapshot_waiters.is_empty() {
            return;
        }
        let Some(image) = self.replica.newest_snapshot() else { return };
        for (_, reply) in self.state.snapshot_waiters.extract_if(.., |(wanted, _)| *wanted <= image.viewstamp) {
            drop(reply.send(Arc::clone(image)));
        }
    }

    /// Tells the replica which records are durable, and sends the messages that were waiting for them.
    fn take_durable(&mut self) {
        let token = self.inbox.durable();
        for viewstamp in self.inbox.take_snapshots_without_room() {
            self.step(Input::NoRoom { viewstamp });
        }
        if token <= self.state.durable {
            return;
        }
        self.state.durable = token;
        self.state.snapshot_timer.on_durable(token, self.clock.now(), &self.inbox.counts);
        self.watch_durable(token);
        for (to, message) in self.state.held.release(token) {
            self.send(to, message);
        }
        self.step(Input::Durable { record_number: token });
    }

    pub(super) fn step(&mut self, input: Input) {
        self.replica.step(self.clock.now(), input, &mut self.state.output);
    }

    /// Settles the replica and carries out the round's output. Returns `false` if the member cannot continue.
    fn run_until_idle(&mut self) -> bool {
        loop {
            self.process_pending(self.clock.now());
            let output = std::mem::take(&mut self.state.output);
            let durable = self.state.durable;
            if !self.carry_out(output) {
                return false;
            }
            // If this thread writes the store itself, records may have become durable. The loop terminates, because
            // each iteration needs new durable records or a new bound from the ring.
            let has_progressed = !matches!(self.writer, Writer::Thread(..)) && self.inbox.durable() != durable;
            if has_progressed {
                self.take_durable();
            } else if !self.update_ring() {
                return true;
            }
        }
    }

    /// Lets the replica form entries and execute commits. Under load, it forms no entry while commands are
    /// accumulating; see [`BATCH_DELAY_MAX`].
    fn process_pending(&mut self, now: Micros) {
        let before = self.replica.uncommitted_ops();
        if before > LIGHT_LOAD_MAX_OPS && self.state.gathers_until.is_some_and(|until| now < until) {
            return self.replica.process_pending_without_entries(now, &mut self.state.output);
        }

        self.replica.process_pending(now, &mut self.state.output);
        let after = self.replica.uncommitted_ops();
        let has_formed_entry_under_load = after > before && after > LIGHT_LOAD_MAX_OPS;
        self.state.gathers_until = if has_formed_entry_under_load { Some(now + BATCH_DELAY_MAX) } else { None };
    }

    /// Sends an output's messages, stores its records, and answers its callers. Returns `false` after a fault in the
    /// replica or the store.
    fn carry_out(&mut self, mut output: Output) -> bool {
        if let Some(line) = output.fault {
            self.publish_status(true); // It says whether the member was removed.
            self.inbox.has_lost_entries.fetch_or(output.has_lost_entries, Ordering::Release);
            self.inbox.fail(line);
            return false;
        }

        // Binaries that are too old for the new entries must be excluded before those are sent or stored.
        self.require_revision(&output.persist);
        let has_control_record = self.note_records(&output.persist);

        // Messages come before the records, so that the backups write an entry while this member does.
        for Send { to, after, message } in output.send {
            self.watch_proposal(&message);
            if after <= self.state.durable {
                self.send(to, message);
            } else {
                self.state.held.hold(after, to, message);
            }
        }
        let is_store_working = self.write_records(&mut output.persist, has_control_record);
        if !is_store_working {
            return false;
        }

        if output.needs_skipped {
            self.skipped.start();
        }

        // Do this before the answers, because the application may notify clients that have waited longer.
        self.notify_application(output.serving, output.executed_ops);
        for (tag, answer) in output.answers {
            self.state.waiters.answer(tag, answer);
        }
        // A control record may contain a new view.
        self.publish_status(output.serving.is_some() || has_control_record);
        // Answer after publishing the status, so that the caller finds its change there.
        for (tag, answer) in output.changes {
            self.state.waiters.answer_change(tag, answer);
        }
        true
    }

    /// Passes the records to the writer. Returns `false` if the writer has failed.
    fn write_records(&mut self, records: &mut Vec<Record>, has_control_record: bool) -> bool {
        if records.is_empty() {
            return true;
        }
        if !has_control_record || matches!(self.writer, Writer::Thread(..)) {
            return self.writer.take(records, &self.inbox);
        }

        // This thread flushes the control record itself and sends nothing in the meantime, so the timers must allow for
        // that.
        let began = self.clock.now();
        let is_written = self.writer.take(records, &self.inbox);
        if is_written {
            self.on_blocking_flush(began);
        }
        is_written
    }

    /// Adapts the timers after this thread has flushed a control record itself.
    pub(super) fn on_blocking_flush(&mut self, began: Micros) {
        let timing = self.state.blocking_flushes.on_flush(self.clock.now() - began, self.replica.timing());
        self.replica.set_timing(timing);
        if let Some(part) = &mut self.ring {
            part.ring.set_timing(timing);
        }
    }

    /// Numbers the records, and reports them to the links and the statistics. Returns whether any of them is a control
    /// record.
    fn note_records(&mut self, records: &[Record]) -> bool {
        let now = self.clock.now();
        let mut control_changed = false;
        for record in records {
            self.state.last_record += 1;
            self.catch_up.on_record(record);
            self.state.snapshot_timer.on_record(record, self.state.last_record, now);
            match record {
                Record::Control(control) | Record::Install { control, .. } => {
                    control_changed = true;
                    self.links.set_cluster(control.cluster());
                    let view = control.config.as_ref().map_or(0, |config| config.last.number);
                    if let Some(config) = &control.config {
                        self.links.follow(&config.last);
                        // Only a bootstrap lists a store in its first view. Any other store needs a view before it can
                        // ask to be listed.
                        let own = self.replica.identity();
                        if self.state.view == 0 && config.last.lists(own.member, own.incarnation) {
                            self.inbox.is_founder.store(true, Ordering::Release);
                        }
                    }
                    if view != self.state.view {
                        self.inbox.counts.enter_view(now);
                    }
                    self.state.view = view;
                    self.state.break_point_state.entering.push((self.state.last_record, view));
                }
                Record::Append(entry) => self.state.break_point_state.last = entry.viewstamp,
                Record::TruncateAfter { .. }
                | Record::SnapshotPart { .. }
                | Record::Snapshot { .. }
                | Record::Release { .. }
                | Record::Reserve { .. }
                | Record::Repair { .. } => {}
            }
        }
        control_changed
    }

    /// Publishes the status immediately if another thread may be waiting for the change, and periodically otherwise.
    fn publish_status(&mut self, changed: bool) {
        let now = self.clock.now();
        if changed || now - self.state.status_at >= STATUS_MAX_AGE {
            self.state.status_at = now;
            self.writer.report(&self.inbox);
            self.inbox.commit_note.follow(&self.replica);
            if let Some(is_full) = self.replica.is_disk_full() {
                self.inbox.counts.set_disk_full(is_full);
            }
            self.status.send_if_modified(|published| self.replica.update_status(Arc::make_mut(published)));
            let status = self.status.borrow();
            self.catch_up.log_if_caught_up(&status);
            if status.serving
                && let Some(view) = &status.view
            {
                self.links.set_serving_view(view);
                self.last_primary.send_if_modified(|last| last.replace(view.primary) != Some(view.primary));
            }
        }
    }

    pub(super) fn send(&mut self, to: MemberId, message: Message) {
        self.watch_outgoing(&message);
        self.catch_up.on_sent(&message);
        self.links.send(to, message);
    }
}

/// Logs an election's first few failed attempts, and later ones less and less often.
fn log_failed_attempt(FailedAttempt { cause: setback, failures, timeout, flush_duration: flush }: FailedAttempt) {
    if failures <= FAILURES_LOGGED || failures.is_power_of_two() {
        tracing::warn!(
            failures,
            next_timeout_ms = timeout / 1000,
            flush_ms = flush / 1000,
            "{setback}; another election will follow"
        );
    }
}

impl ThreadState {
    /// For a member whose last view is `entered` and whose log ends at `last`.
    pub(super) fn new(entered: u64, last: Viewstamp) -> Self {
        ThreadState { view: entered, break_point_state: BreakPointState::new(entered, last), ..ThreadState::default() }
    }
}

impl HeldMessages {
    fn hold(&mut self, after: RecordNumber, to: MemberId, message: Message) {
        if self.count < HELD_MAX_MESSAGES {
            self.count += 1;
            self.messages.entry(after).or_default().push((to, message));
        }
    }

    /// Takes the messages whose record is durable, in record order.
    fn release(&mut self, durable: RecordNumber) -> Vec<(MemberId, Message)> {
        let later = match durable.checked_add(1) {
            Some(next) => self.messages.split_off(&next),
            None => BTreeMap::new(),
        };
        let released: Vec<_> = std::mem::replace(&mut self.messages, later).into_values().flatten().collect();
        self.count -= released.len();
        released
    }
}

#[cfg(test)]
mod tests;
