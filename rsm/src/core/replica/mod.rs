//! One member's protocol logic, as a plain struct. It takes inputs and returns what to persist, send and answer.
//!
//! Each file covers one part, and its module documentation explains why that part is safe.
//!
//! - `rules.rs`: what is committed, which log a view starts from, what may be acknowledged and
//!   dropped (S3, S4, S13, S14).
//! - `assertions.rs`: the rules that a member checks before it acts.
//! - `normal.rs`: normal operation: entries, acknowledgements, commits (S3, S8).
//! - `view_change.rs`: start of a view: reports, fetching the chosen log, the barrier (S4, S8).
//! - `views.rs`: deciding views by Paxos, entering them, and proposing planned ones (S1, S2, S5,
//!   S6, S7, S11).
//! - `suspicion.rs`: when a primary is replaced, and by whom (S15). `election.rs` has its state.
//! - `primary_health.rs`: a primary's ticks, its health, and when it gives up (S15).
//! - `pace.rs`: timeouts that follow the speed of disks and links.
//! - `election_timeout.rs`: timeouts that follow the pauses of busy hosts.
//! - `execution.rs`: executing committed entries, and comparing states (S9).
//! - `catch_up.rs`: how a lagging member gets entries or a snapshot (S2).
//! - `snapshots.rs`: taking snapshots (S9).
//! - `membership.rs`: membership changes by an operator (S12).
//! - `leaving.rs`: what a removed member does before it stops (S1, S12).
//! - `witness.rs`: members without state (S13).
//! - `bootstrap.rs`: stores without a view: creating a cluster, or joining one (S10).
//! - `start.rs`: loading the stored state and choosing the first role (S8, S10).
//! - `skipped.rs`: the entries that a restarted member reads only when another one needs them.
//! - `damage.rs`: entries for members with a damaged log, and damage to this member's own store (S4).
//! - `own_log.rs`: the log, and how far it is durable, verified and committed.
//! - `contacts.rs`: when the other members were last heard from.
//! - `records.rs`: which records are durable.
//! - `roles.rs`: the state of a primary, a backup and each other role.
//! - `status.rs`: what a member reports about itself.
//! - `abstraction.rs`: the replica without its clock, for the model checker.

#[cfg(any(test, feature = "model"))]
mod abstraction;
mod assertions;
mod bootstrap;
#[cfg(any(test, feature = "mutants"))]
mod broken_rules;
mod catch_up;
mod contacts;
mod damage;
mod election;
mod election_timeout;
mod execution;
mod leaving;
mod membership;
mod normal;
mod own_log;
mod pace;
mod primary_health;
mod random;
mod records;
mod roles;
mod rules;
mod skipped;
mod snapshots;
mod start;
mod status;
mod suspicion;
mod view_change;
mod views;
mod witness;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::{
    ClusterId, Control, Entry, Identity, Incarnation, Input, Kind, MemberId, Message, Micros, Output, Record,
    RecordNumber, Rejection, Send, Settings, SnapshotImage, StateMachine, View, Viewstamp,
};
#[cfg(any(test, feature = "model"))]
pub use abstraction::timeless;
// In tests, a rule can have an injected bug that the test switches on.
#[cfg(any(test, feature = "mutants"))]
use broken_rules as rule;
use catch_up::Transfer;
use contacts::Contacts;
use election::{Election, PreVote};
use election_timeout::Pauses;
use execution::State;
use membership::PendingChange;
use own_log::OwnLog;
pub(crate) use pace::FailedAttempt;
use pace::Pace;
use random::Random;
use records::Records;
use roles::{Command, Role};
#[cfg(not(any(test, feature = "mutants")))]
use rules as rule;
use snapshots::Snapshots;

/// One member's protocol logic. Only what is in [`Control`], the log and the snapshot survives a restart.
///
/// Most fields are structs that only their defining file modifies. Only the role and the Paxos state are modified by
/// several files.
#[derive(Clone, Debug)]
pub struct Replica<M> {
    settings: Settings,
    identity: Identity,
    /// What this member stores. It never changes.
    kind: Kind,
    random: Random,
    role: Role,

    /// The proposed view 1 of a new cluster, until it is decided.
    bootstrap_view: Option<View>,
    /// Whether this member proposes and stores a view 1.
    may_bootstrap: bool,
    /// Why it is not doing so at the moment.
    bootstrap_deferred: Option<&'static str>,
    /// Promises, votes and the last decided view. `None` until this member knows a decided view.
    paxos: Option<paxos::Node<View>>,
    /// The last view that listed this store during this run. If a later view replaces the store, the member stops.
    listed_in: Option<u64>,
    /// Whether another member has reported a view that contradicts this member's.
    has_met_fork: bool,
    contacts: Contacts,
    election: Election,
    pace: Pace,
    pauses: Pauses,
    /// A membership change that an operator has requested from this primary.
    change: Option<PendingChange>,

    log: OwnLog,
    state: State<M>,
    snapshots: Snapshots,
    /// When a witness last asked for a snapshot.
    snapshot_asked_at: Micros,
    /// A snapshot that is being fetched from another member.
    transfer: Option<Transfer>,
    records: Records,
}

impl<M: StateMachine> Replica<M> {
    /// Handles one input.
    pub fn step(&mut self, now: Micros, input: Input, out: &mut Output) {
        match input {
            Input::Tick => self.on_tick(now, out),
            Input::Message { cluster, from, message } => self.on_message(now, cluster, from, message, out),
            Input::Submit { tag, command, urgent } => self.on_submit(tag, command, urgent, out),
            Input::Durable { record_number: token } => self.on_durable(now, token, out),
            Input::Unreachable { member, incarnation } => self.on_unreachable(now, member, incarnation, out),
            Input::HandOver { to } => self.on_hand_over(now, to, out),
            Input::Mirrored { upto } => self.on_mirrored(now, upto, out),
            Input::Change { tag, change } => self.on_change(now, tag, change, out),
            Input::NoRoom { viewstamp } => self.on_no_room(now, viewstamp, out),
            Input::Damaged { damage } => self.on_damaged(damage, out),
            Input::SkippedRead { entries } => self.log.on_skipped_read(entries),
        }
    }

    /// Batches the waiting commands into entries, executes what is committed, and continues any snapshot. The shell
    /// calls this after each group of steps, before it carries out the output.
    pub fn process_pending(&mut self, now: Micros, out: &mut Output) {
        self.form_batches(now, out);
        self.process_pending_without_entries(now, out);
    }

    /// Like [`Replica::process_pending`], but commands keep waiting, as they do while the window is full.
    pub(crate) fn process_pending_without_entries(&mut self, now: Micros, out: &mut Output) {
        self.execute(out);
        self.step_snapshot(out);
        self.measure(now);
        self.assert_state();
    }

    /// Measures how long flushes and commits take.
    fn measure(&mut self, now: Micros) {
        self.pace.flushes.observe(now, self.records.last(), self.records.durable(), 0);
        // Entries from older views wait for the view change, and a backup learns of a commit from the next heartbeat.
        let last = self.log.last();
        let commit = self.log.commit();
        if last.view == self.view_number() {
            self.pace.commits.observe(now, last.op, commit.op, self.settings.timing.heartbeat);
        }
    }

    /// The last attempt to elect an active primary, if it has failed since the previous call.
    pub(crate) fn take_failed_attempt(&mut self) -> Option<FailedAttempt> {
        self.pace.take_failed_attempt(self.election_timeout())
    }

    fn on_tick(&mut self, now: Micros, out: &mut Output) {
        // This comes first, so that a member does not blame the others for its own pause.
        self.pauses.on_tick(now, &self.settings.timing);
        match &self.role {
            Role::Bootstrapping(_) => self.tick_bootstrap(now, out),
            Role::Outsider { .. } => self.tick_outsider(now, out),
            Role::Backup(_) => self.tick_backup(now, out),
            Role::Primary(_) => self.tick_primary(now, out),
            Role::Retired { .. } => {}
            Role::Leaving(_) => self.tick_leaving(now, out),
        }
        self.snapshots.tick(now, self.settings.timing.stall);
        self.tick_candidacy(now, out);
        self.tick_transfer(now, out);
        self.tick_witness(now, out);
        self.tick_change(now, out);
    }

    fn on_message(&mut self, now: Micros, cluster: ClusterId, from: Identity, message: Message, out: &mut Output) {
        let own = self.cluster();
        if from.member == self.identity.member && from.incarnation == self.identity.incarnation {
            return;
        }
        if from.incarnation == Incarnation::NONE {
            return;
        }
        if own != ClusterId(0) && cluster != ClusterId(0) && own != cluster {
            return;
        }
        // A member that asks for lost entries counts as down, because it may abandon its store, so this message is not
        // a sign of life.
        if let Message::FetchLost { after, upto } = message {
            return self.on_fetch_lost(now, from.member, after, upto, out);
        }
        if self.view().is_some_and(|view| view.lists(from.member, from.incarnation)) {
            self.contacts.record_contact(now, from.member);
            self.pauses.on_message(now, from.member, &message, &self.settings.timing);
        }
        match message {
            Message::Paxos(message) => self.on_paxos(now, from, message, out),
            Message::Ask(theirs) => self.on_ask(now, from, theirs, out),
            Message::Configuration(theirs) => self.on_configuration(now, from, theirs, out),
            Message::Found { view } => self.on_first_view(from, view, out),
            Message::FoundStored { hash } => self.on_first_view_stored(now, from, hash, out),
            Message::Join { address, kind } => self.on_join(now, from, address, kind, out),
            Message::JoinRefused { reason } => self.on_join_refused(reason),
            message => self.on_view_message(now, from, message, out),
        }
    }

    /// Handles a message that belongs to a view. It has an effect only in that view, and only if
    /// the view lists the sender (S2).
    fn on_view_message(&mut self, now: Micros, from: Identity, message: Message, out: &mut Output) {
        let Some(view) = self.view() else { return };
        let number = view.number;
        let listed = view.lists(from.member, from.incarnation);
        let Some(theirs) = message.view() else { return };
        if theirs > number {
            self.send(from.member, Message::Paxos(paxos::Message::Fetch { above: number }), out);
            return;
        }
        if theirs < number {
            if expects_an_answer(&message) {
                self.send_last_view(from.member, out);
            }
            return;
        }
        if !listed || !self.is_listed() {
            return;
        }
        match message {
            Message::Append { previous, entries, commit, .. } => {
                self.on_append(now, from.member, previous, entries, commit, out);
            }
            Message::Ack { verified, executed, .. } => self.on_ack(now, from.member, verified, executed, out),
            Message::Mismatch { refused, have, .. } => self.on_mismatch(now, from.member, refused, have, out),
            Message::Heartbeat { commit, health, .. } => {
                self.on_heartbeat(now, from.member, commit, health, out);
            }
            Message::StepDown { .. } => self.on_step_down(now, from.member),
            Message::PreVote { .. } => self.on_pre_vote(now, from.member, out),
            Message::PreVoteAnswer { yes, last, log_start, ready, .. } => {
                self.on_pre_vote_answer(now, from.member, PreVote { yes, last, log_start, ready }, out);
            }
            Message::Report { last, .. } => self.on_report(now, from.member, last, out),
            Message::Fetch { after, .. } => self.on_fetch(now, from.member, after, out),
            Message::Entries { previous, entries, commit, .. } => {
                self.on_entries(now, from.member, previous, entries, commit, out);
            }
            Message::Unmatched { have, .. } => self.on_unmatched(now, from.member, have, out),
            Message::SnapshotOffer { viewstamp, bytes, hash, .. } => {
                self.on_snapshot_offer(now, from.member, viewstamp, bytes, hash, out);
            }
            Message::FetchChunk { viewstamp, offset, .. } => {
                self.on_fetch_chunk(now, from.member, viewstamp, offset, out);
            }
            Message::Chunk { viewstamp, offset, bytes, .. } => {
                self.on_chunk(now, from.member, viewstamp, offset, bytes, out);
            }
            Message::Diverged { op, hash, .. } => self.on_diverged(from.member, op, hash, out),
            Message::Release { upto, .. } => self.on_release(from.member, upto, out),
            Message::WantSnapshot { above, .. } => self.on_want_snapshot(now, from.member, above, out),
            _ => {}
        }
    }

    fn on_durable(&mut self, now: Micros, record_number: RecordNumber, out: &mut Output) {
        let before = self.log.durable();
        self.records.on_durable(now, record_number);
        self.log.on_durable(record_number);
        self.snapshots.on_durable(record_number, &mut self.log);
        self.install_if_complete(now, out);
        if self.log.durable() != before {
            self.count_or_acknowledge(now, out);
        }
    }

    fn on_mirrored(&mut self, now: Micros, upto: Option<Viewstamp>, out: &mut Output) {
        self.log.on_mirrored(upto);
        self.count_or_acknowledge(now, out);
    }

    /// Called when more of this log is durable or mirrored. A primary counts that towards its commits, and a backup
    /// acknowledges it.
    fn count_or_acknowledge(&mut self, now: Micros, out: &mut Output) {
        match &self.role {
            Role::Primary(_) => self.advance_commit(now, out),
            _ => self.acknowledge(out),
        }
    }

    /// The last decided view. If it lists this store, this member has entered it.
    pub fn view(&self) -> Option<&View> {
        self.paxos.as_ref().map(paxos::Node::last)
    }

    fn view_number(&self) -> u64 {
        self.view().map_or(0, |view| view.number)
    }

    fn cluster(&self) -> ClusterId {
        self.view().map_or(ClusterId(0), |view| view.cluster)
    }

    /// The member's number and the incarnation of its store.
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// The timers.
    pub fn timing(&self) -> crate::Timing {
        self.settings.timing
    }

    pub(crate) fn set_timing(&mut self, timing: crate::Timing) {
        self.settings.timing = timing;
    }

    /// The last viewstamp up to which this member's log is durable.
    pub fn stored(&self) -> Viewstamp {
        self.log.durable()
    }

    /// The newest snapshot and the entries after it.
    pub fn parts(&self) -> (Option<Arc<SnapshotImage>>, Vec<Arc<Entry>>) {
        let snapshot = self.snapshots.newest().cloned();
        let from = snapshot.as_ref().map_or(self.log.base(), |image| image.viewstamp);
        (snapshot, self.log.after(from, usize::MAX))
    }

    /// Whether the last decided view lists this store, in which case this member has entered it (S2).
    fn is_listed(&self) -> bool {
        self.view().is_some_and(|view| view.lists(self.identity.member, self.identity.incarnation))
    }

    /// Whether the last decided view names `member` as its primary.
    fn is_primary_of_view(&self, member: MemberId) -> bool {
        self.view().is_some_and(|view| view.primary == member)
    }

    fn is_in_sync(&self) -> bool {
        self.view().is_some_and(|view| view.is_in_sync(self.identity.member, self.identity.incarnation))
    }

    fn others(&self) -> Vec<MemberId> {
        let me = self.identity.member;
        self.view().map_or_else(Vec::new, |view| {
            view.slots.iter().map(|slot| slot.member).filter(|member| *member != me).collect()
        })
    }

    /// Sends a message once the record with which this member entered the view is durable (S2). If a crash lost that
    /// record, a primary could enter the view again and reuse its op numbers.
    fn send(&self, to: MemberId, message: Message, out: &mut Output) {
        self.send_after(self.records.entered(), to, message, out);
    }

    /// Tells a member the last decided view, if there is one.
    fn send_last_view(&self, to: MemberId, out: &mut Output) {
        if let Some(value) = self.view().cloned() {
            self.send(to, Message::Paxos(paxos::Message::Decided { value }), out);
        }
    }

    fn send_after(&self, after: RecordNumber, to: MemberId, message: Message, out: &mut Output) {
        out.send.push(Send { to, after, message });
    }

    fn persist(&mut self, record: Record, out: &mut Output) -> RecordNumber {
        self.records.request(record, out)
    }

    fn persist_control(&mut self, out: &mut Output) -> RecordNumber {
        let control = self.control();
        self.records.request_control(control, out)
    }

    fn append(&mut self, entry: Arc<Entry>, out: &mut Output) {
        let record_number = self.persist(Record::Append(Arc::clone(&entry)), out);
        self.log.append(entry, record_number);
    }

    fn fail(&self, line: String, out: &mut Output) {
        out.fault.get_or_insert(line);
    }

    /// The control record: what must be durable besides the log and the snapshot.
    pub fn control(&self) -> Control {
        Control {
            bootstrap_view: self.bootstrap_view.clone(),
            config: self.paxos.as_ref().map(|node| node.durable().clone()),
        }
    }

    /// The state machine.
    pub fn machine(&self) -> &M {
        self.state.machine()
    }

    /// The state machine, for the shell. Do not modify replicated state through it.
    pub fn machine_mut(&mut self) -> &mut M {
        self.state.machine_mut()
    }

    /// The viewstamps of all entries in the log, in ascending order, for use in checks.
    pub fn log_viewstamps(&self) -> Vec<Viewstamp> {
        self.log.viewstamps().collect()
    }

    /// Number of ops in the log that are not known to be committed.
    pub fn uncommitted_ops(&self) -> u64 {
        self.log.last().op - self.log.commit().op
    }

    /// The last viewstamp of the log that is known to be committed.
    pub fn commit(&self) -> Viewstamp {
        self.log.commit()
    }

    /// Answers all commands that are waiting for this primary. The caller then sets the new role.
    fn stop_being_primary(&mut self, out: &mut Output) {
        let Role::Primary(primary) = &mut self.role else { return };
        for (_, tag) in std::mem::take(&mut primary.tags) {
            out.answers.push((tag, Err(Rejection::Unknown)));
        }
        for Command { tag, .. } in primary.urgent.drain(..).chain(primary.waiting.drain(..)) {
            out.answers.push((tag, Err(Rejection::ViewChanging)));
        }
        if primary.is_serving {
            primary.is_serving = false;
            out.serving = Some(false);
        }
    }
}

/// Whether the sender of a message from an older view is waiting for an answer, in which case it is sent the last view.
fn expects_an_answer(message: &Message) -> bool {
    matches!(
        message,
        Message::Append { .. }
            | Message::Heartbeat { .. }
            | Message::PreVote { .. }
            | Message::Report { .. }
            | Message::Fetch { .. }
            | Message::FetchChunk { .. }
    )
}
