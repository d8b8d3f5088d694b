//! A cluster of replicas whose messages, disks and connections a test controls.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::external_state::External;
use crate::core::view::Fnv;
use crate::mutant::{self, Mutant};
use crate::{
    Bootstrap, Change, ChangeError, ClusterId, Control, Entry, Identity, Incarnation, Input, Kind, MemberId, Message,
    Micros, Output, Record, Rejection, Replica, Settings, Skipped, SnapshotImage, SnapshotPart, StateMachine,
    StoredState, Tag, Timing, Viewstamp,
};

/// A state machine that remembers each command with its op. Its snapshots have several parts, and the third field holds
/// the rest of an unfinished one.
#[derive(Debug, Default, Clone)]
pub(super) struct Journal(pub(super) Vec<(u64, Vec<u8>)>, u64, Vec<u8>, pub(super) Option<External>);

impl PartialEq for Journal {
    fn eq(&self, other: &Self) -> bool {
        (&self.0, self.1) == (&other.0, other.1)
    }
}

impl StateMachine for Journal {
    fn apply(&mut self, op: u64, command: &[u8]) -> Vec<u8> {
        if self.external_op().is_none_or(|included| included < op) {
            self.push(op, command);
        }
        command.to_vec()
    }

    fn snapshot(&self) -> Vec<u8> {
        postcard::to_vec(&self.0).expect("bytes in memory")
    }

    fn begin_snapshot(&mut self, budget_bytes: usize) -> SnapshotPart {
        self.2 = self.snapshot();
        self.next_snapshot_part(budget_bytes)
    }

    fn next_snapshot_part(&mut self, budget_bytes: usize) -> SnapshotPart {
        if self.3.is_some_and(|external| external.is_slow) {
            return SnapshotPart { bytes: Vec::new(), is_last: false };
        }
        let later = self.2.split_off(self.2.len().min(budget_bytes));
        let bytes = std::mem::replace(&mut self.2, later);
        SnapshotPart { bytes, is_last: self.2.is_empty() }
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        *self = Journal(Vec::new(), 0, Vec::new(), self.3);
        let commands: Vec<(u64, Vec<u8>)> = postcard::from_bytes(snapshot).map_err(|error| error.to_string())?;
        for (op, command) in commands {
            self.push(op, &command);
        }
        Ok(())
    }

    fn hash(&self) -> u64 {
        self.1
    }

    fn external_op(&self) -> Option<u64> {
        self.3.map(|_| self.0.last().map_or(0, |(op, _)| *op))
    }

    fn prepare_restore(&mut self, _: &[u8]) -> bool {
        self.3.is_none_or(|external| !external.is_slow)
    }
}

impl Journal {
    pub(super) fn push(&mut self, op: u64, command: &[u8]) {
        let mut hash = Fnv::new();
        hash.bytes(&self.1.to_le_bytes());
        hash.bytes(&op.to_le_bytes());
        hash.bytes(command);
        self.1 = hash.finish();
        self.0.push((op, command.to_vec()));
    }
}

/// A medium: the records that were requested, and how many are durable.
#[derive(Clone, Debug)]
pub(super) struct Medium {
    identity: Identity,
    records: Vec<Record>,
    durable: usize,
    is_held: bool,
    /// Duration of a flush in µs.
    flush_time: Micros,
    /// When the current flush finishes, and the number of records that it covers.
    flushing: Option<(Micros, usize)>,
    /// It has no room for snapshots.
    is_full: bool,
    /// The entries that the member skipped at startup, until they are read.
    skipped: Vec<Entry>,
    /// The member has asked for them.
    needs_skipped: bool,
}

impl Medium {
    fn new(member: u64, incarnation: u128) -> Self {
        let identity = Identity { member: MemberId(member), incarnation: Incarnation(incarnation) };
        Medium {
            identity,
            records: Vec::new(),
            durable: 0,
            is_held: false,
            flush_time: 0,
            flushing: None,
            is_full: false,
            skipped: Vec::new(),
            needs_skipped: false,
        }
    }

    /// Starts a flush if records are waiting. Returns the number of records that a finished flush covers.
    fn finished_flush(&mut self, now: Micros) -> Option<usize> {
        if self.is_held || self.durable == self.records.len() {
            return None;
        }
        self.flushing.get_or_insert((now + self.flush_time, self.records.len()));
        self.flushing.take_if(|(end, _)| now >= *end).map(|(_, count)| count)
    }

    /// Makes this many records durable. Returns the snapshots for which there was no room.
    fn flush(&mut self, count: usize) -> Vec<Viewstamp> {
        let mut no_room = Vec::new();
        if self.is_full {
            for record in &mut self.records[self.durable..count] {
                no_room.extend(match record {
                    Record::SnapshotPart { viewstamp, .. } | Record::Reserve { viewstamp, .. } => Some(*viewstamp),
                    Record::Snapshot { image, .. } => {
                        let viewstamp = image.viewstamp;
                        *record = Record::Repair { entries: Vec::new() }; // it has no effect
                        Some(viewstamp)
                    }
                    _ => None,
                });
            }
        }
        self.durable = count;
        no_room
    }

    fn recovered(&self) -> StoredState {
        let mut control = Control::default();
        let mut snapshot = None;
        let mut entries = Vec::<Entry>::new();
        for record in &self.records {
            match record {
                Record::Control(new) => control = new.clone(),
                Record::Append(entry) => entries.push(entry.as_ref().clone()),
                Record::TruncateAfter { op } => entries.retain(|entry| entry.viewstamp.op <= *op),
                Record::SnapshotPart { .. } | Record::Repair { .. } | Record::Reserve { .. } => {}
                Record::Release { op } => entries.retain(|entry| entry.viewstamp.op > *op),
                Record::Snapshot { image, release } => {
                    snapshot = Some(Arc::<SnapshotImage>::clone(image));
                    entries.retain(|entry| entry.viewstamp.op > *release);
                }
                Record::Install { image, keep_suffix, control: new } => {
                    snapshot = Some(Arc::clone(image));
                    control = new.clone();
                    if !keep_suffix {
                        entries.clear();
                    }
                }
            }
        }
        StoredState { identity: self.identity, control, snapshot, skipped: None, entries, dead_bytes: 0 }
    }

    /// Like a real store, skips the entries that the snapshot covers unless the log is more than half full.
    fn open(&mut self, log_capacity_bytes: usize) -> StoredState {
        let mut stored = self.recovered();
        let size_bytes = |entries: &[Entry]| entries.iter().map(Entry::size_bytes).sum::<usize>();
        self.needs_skipped = false;
        self.skipped.clear();
        if let Some(image) = &stored.snapshot
            && size_bytes(&stored.entries) <= log_capacity_bytes / 2
        {
            let covered = stored.entries.partition_point(|entry| entry.viewstamp.op <= image.viewstamp.op);
            self.skipped.extend(stored.entries.drain(..covered));
            let bytes = size_bytes(&self.skipped) as u64;
            stored.skipped = self.skipped.first().map(|first| Skipped { previous: first.previous, bytes });
        }
        stored
    }
}

/// The cluster.
pub(super) struct Script {
    pub(super) now: Micros,
    pub(super) settings: Settings,
    pub(super) members: BTreeMap<u64, Replica<Journal>>,
    media: BTreeMap<u64, Medium>,
    /// Messages with their arrival time, sender, cluster and receiver.
    in_flight: VecDeque<(Micros, Identity, ClusterId, u64, Message)>,
    /// Delay of each member's messages in µs, in both directions. A link uses the longer delay of its two ends.
    delays: BTreeMap<u64, Micros>,
    gated: BTreeMap<u64, Vec<crate::Send>>,
    cut_links: BTreeSet<(u64, u64)>,
    /// Inputs queued for paused members.
    paused_inputs: BTreeMap<u64, Vec<Input>>,
    /// While this is set, no member gets its skipped entries.
    pub(super) are_reads_held: bool,
    /// Chooses messages that are lost, by sender, receiver and content.
    should_drop: fn(u64, u64, &Message) -> bool,
    /// The messages that were sent, if the test records them: sender, receiver and content.
    pub(super) recorded_messages: Option<Vec<(u64, u64, Message)>>,
    /// The kinds of members that are not in the configuration.
    kinds: BTreeMap<u64, Kind>,
    pub(super) answers: BTreeMap<Tag, Result<Vec<u8>, Rejection>>,
    pub(super) changes: BTreeMap<Tag, Result<u64, ChangeError>>,
    pub(super) faults: BTreeMap<u64, String>,
    next_tag: Tag,
}

impl Drop for Script {
    fn drop(&mut self) {
        mutant::switch_on(None);
    }
}

impl Script {
    /// Creates members with empty stores, without starting them.
    pub(super) fn new(count: u64, mutant: Option<Mutant>) -> Self {
        Script::of(&vec![Kind::Replica; count as usize], mutant)
    }

    /// Creates members of these kinds with empty stores, without starting them.
    pub(super) fn of(kinds: &[Kind], mutant: Option<Mutant>) -> Self {
        mutant::switch_on(mutant);
        let count = kinds.len() as u64;
        let members = (1..).zip(kinds).map(|(id, kind)| (MemberId(id), format!("m{id}"), *kind)).collect();
        let bootstrap = Bootstrap { name: "test".into(), members, mode: "nvm".into() };
        Script {
            now: 1_000_000,
            settings: Settings {
                bootstrap,
                address: String::new(),
                timing: Timing::default(),
                snapshot_every_bytes: 1 << 20,
                log_capacity_bytes: 8 << 20,
            },
            members: BTreeMap::new(),
            media: (1..=count).map(|id| (id, Medium::new(id, u128::from(id)))).collect(),
            in_flight: VecDeque::new(),
            delays: BTreeMap::new(),
            gated: BTreeMap::new(),
            cut_links: BTreeSet::new(),
            paused_inputs: BTreeMap::new(),
            are_reads_held: false,
            should_drop: |_, _, _| false,
            recorded_messages: None,
            kinds: BTreeMap::new(),
            answers: BTreeMap::new(),
            changes: BTreeMap::new(),
            faults: BTreeMap::new(),
            next_tag: 0,
        }
    }

    /// A serving cluster with member 1 as primary.
    pub(super) fn serving(count: u64, mutant: Option<Mutant>) -> Self {
        let script = Script::new(count, mutant);
        script.started()
    }

    /// Starts all members and waits until the cluster is serving.
    pub(super) fn started(mut self) -> Self {
        for id in self.media.keys().copied().collect::<Vec<_>>() {
            self.start(id);
        }
        self.run_until("the cluster serves", |script| script.primary().is_some());
        self.run(100);
        self
    }

    /// Formats a store for a member that is not in the configuration.
    pub(super) fn format(&mut self, id: u64, kind: Kind) {
        self.kinds.insert(id, kind);
        self.media.insert(id, Medium::new(id, u128::from(id)));
    }

    /// Drops these messages until [`Script::heal`].
    pub(super) fn lose(&mut self, loses: fn(u64, u64, &Message) -> bool) {
        self.should_drop = loses;
    }

    /// Asks a member for a change. The answer appears under the returned tag.
    pub(super) fn request_change(&mut self, id: u64, change: Change) -> Tag {
        self.next_tag += 1;
        let tag = self.next_tag;
        self.step(id, Input::Change { tag, change });
        tag
    }

    /// Asks the primary for a change and waits for the answer.
    pub(super) fn change_and_wait(&mut self, change: Change) -> Result<u64, ChangeError> {
        let primary = self.primary().expect("a member serves");
        let tag = self.request_change(primary, change);
        self.run_until("the change is answered", |script| script.changes.contains_key(&tag));
        self.changes[&tag].clone()
    }

    /// Adds a member, starts it, and waits until it counts.
    pub(super) fn add_voter(&mut self, id: u64, kind: Kind) {
        self.format(id, kind);
        let change = Change::Add { member: MemberId(id), address: format!("m{id}"), kind };
        self.change_and_wait(change).expect("it is added");
        self.start(id);
        self.run_until("the new member counts", |script| {
            script
                .primary()
                .is_some_and(|primary| script.view(primary).is_in_sync(MemberId(id), Incarnation(id.into())))
        });
    }

    /// Makes a member propose the next view, with this primary.
    pub(super) fn propose(&mut self, id: u64, primary: u64) {
        let mut out = Output::default();
        let now = self.now;
        let replica = self.members.get_mut(&id).expect("it runs");
        assert!(replica.propose(now, MemberId(primary), &[], &[], &mut out), "it may propose that");
        self.carry_out(id, out);
    }

    pub(super) fn start(&mut self, id: u64) {
        self.try_start(id).expect("a sound store");
    }

    pub(super) fn try_start(&mut self, id: u64) -> Result<(), String> {
        let mut settings = Settings { address: format!("m{id}"), ..self.settings.clone() };
        if let Some(kind) = self.kinds.get(&id) {
            settings.bootstrap.members.push((MemberId(id), format!("m{id}"), *kind));
        }
        let recovered = self.media.get_mut(&id).expect("a member of the script").open(settings.log_capacity_bytes);
        let seed = id + self.now;
        let replica = Replica::new(settings, recovered, Journal::default(), seed, self.now)?;
        self.members.insert(id, replica);
        Ok(())
    }

    /// Stops a member like `kill -9`. Only durable records survive.
    pub(super) fn kill(&mut self, id: u64) {
        self.members.remove(&id);
        self.gated.remove(&id);
        let medium = self.media.get_mut(&id).expect("a member of the script");
        medium.records.truncate(medium.durable);
        medium.is_held = false;
        medium.flushing = None;
    }

    /// The member's host crashes, and its mirror has the log up to this op.
    pub(super) fn crash_host_with_mirror_at(&mut self, id: u64, op: u64) {
        self.kill(id);
        let medium = self.media.get_mut(&id).expect("a member of the script");
        medium.records.push(Record::TruncateAfter { op });
        medium.durable = medium.records.len();
    }

    /// A copy of a member's store.
    pub(super) fn copy_store(&self, id: u64) -> Medium {
        self.media[&id].clone()
    }

    /// Stops a member, and starts it with a copy of its store.
    pub(super) fn start_from(&mut self, id: u64, copy: Medium) {
        self.media.insert(id, copy);
        self.kill(id);
        self.start(id);
    }

    /// The member loses its store.
    pub(super) fn lose_store(&mut self, id: u64) {
        self.kill(id);
        let incarnation = self.media[&id].identity.incarnation.0 + 100;
        self.media.insert(id, Medium::new(id, incarnation));
    }

    /// The member loses its log in memory. Its control record survives, under a new incarnation.
    pub(super) fn lose_memory(&mut self, id: u64) {
        let control = self.media[&id].recovered().control;
        self.lose_store(id);
        let medium = self.media.get_mut(&id).expect("a member of the script");
        medium.records.push(Record::Control(control));
        medium.durable = 1;
    }

    pub(super) fn hold_disk(&mut self, id: u64, held: bool) {
        self.media.get_mut(&id).expect("a member of the script").is_held = held;
        if !held {
            self.flush();
        }
    }

    /// Sets how long the member's flushes take, and how long its messages take in each direction.
    pub(super) fn slow_down(&mut self, id: u64, flush_ms: u64, delay_ms: u64) {
        self.media.get_mut(&id).expect("a member of the script").flush_time = flush_ms * 1000;
        self.delays.insert(id, delay_ms * 1000);
    }

    /// Sets whether the disk has no room for snapshots.
    pub(super) fn fill_disk(&mut self, id: u64, is_full: bool) {
        self.media.get_mut(&id).expect("a member of the script").is_full = is_full;
    }

    /// Whether the member is waiting for its skipped entries.
    pub(super) fn needs_skipped(&self, id: u64) -> bool {
        self.media[&id].needs_skipped
    }

    /// Reads the entries that the member has skipped.
    pub(super) fn take_skipped(&mut self, id: u64) -> Vec<Entry> {
        let medium = self.media.get_mut(&id).expect("a member of the script");
        medium.needs_skipped = false;
        std::mem::take(&mut medium.skipped)
    }

    pub(super) fn isolate(&mut self, id: u64) {
        for other in self.media.keys() {
            self.cut_links.insert((id, *other));
            self.cut_links.insert((*other, id));
        }
    }

    pub(super) fn cut_link(&mut self, a: u64, b: u64) {
        self.cut_links.extend([(a, b), (b, a)]);
    }

    pub(super) fn cut_one_way(&mut self, from: u64, to: u64) {
        self.cut_links.insert((from, to));
    }

    pub(super) fn heal(&mut self) {
        self.cut_links.clear();
        self.should_drop = |_, _, _| false;
    }

    pub(super) fn step(&mut self, id: u64, input: Input) {
        match self.paused_inputs.get_mut(&id) {
            Some(pile) => pile.push(input),
            None => self.step_all(id, vec![input]),
        }
    }

    /// Handles inputs as one group.
    pub(super) fn step_all(&mut self, id: u64, inputs: Vec<Input>) {
        let mut out = Output::default();
        let Some(replica) = self.members.get_mut(&id) else { return };
        for input in inputs {
            replica.step(self.now, input, &mut out);
        }
        replica.process_pending(self.now, &mut out);
        self.carry_out(id, out);
    }

    /// Pauses a member, queueing its inputs.
    pub(super) fn pause(&mut self, id: u64) {
        self.paused_inputs.insert(id, Vec::new());
    }

    /// Resumes a paused member, which handles all queued inputs at once.
    pub(super) fn resume(&mut self, id: u64) {
        let pile = self.paused_inputs.remove(&id).expect("it is paused");
        self.step_all(id, pile);
    }

    fn carry_out(&mut self, id: u64, out: Output) {
        if let Some(line) = out.fault {
            self.faults.insert(id, line);
            self.kill(id);
            return;
        }
        let medium = self.media.get_mut(&id).expect("a member of the script");
        medium.records.extend(out.persist);
        medium.needs_skipped |= out.needs_skipped;
        self.answers.extend(out.answers);
        self.changes.extend(out.changes);
        self.gated.entry(id).or_default().extend(out.send);
        self.release(id);
    }

    fn release(&mut self, id: u64) {
        let Some(replica) = self.members.get(&id) else { return };
        let medium = &self.media[&id];
        let cluster = replica.control().cluster();
        // Record numbers restart with each run.
        let offset = self.offsets(id);
        let (go, stay) = self
            .gated
            .remove(&id)
            .unwrap_or_default()
            .into_iter()
            .partition(|send: &crate::Send| send.after == 0 || send.after + offset <= medium.durable as u64);
        for crate::Send { to, message, .. } in go {
            if let Some(heard) = &mut self.recorded_messages {
                heard.push((id, to.0, message.clone()));
            }
            let arrival = self.now + self.delays.get(&id).max(self.delays.get(&to.0)).unwrap_or(&0);
            let index = self.in_flight.partition_point(|(earlier, ..)| *earlier <= arrival);
            self.in_flight.insert(index, (arrival, medium.identity, cluster, to.0, message));
        }
        self.gated.insert(id, stay);
    }

    fn offsets(&self, id: u64) -> u64 {
        self.media[&id].records.len() as u64 - self.members[&id].records.last()
    }

    /// Makes all records durable, except on held disks and on those that need more time.
    pub(super) fn flush(&mut self) {
        for id in self.members.keys().copied().collect::<Vec<_>>() {
            let medium = self.media.get_mut(&id).expect("a member of the script");
            if let Some(count) = medium.finished_flush(self.now) {
                let no_room = medium.flush(count);
                let token = count as u64 - self.offsets(id);
                let told = no_room.into_iter().map(|viewstamp| Input::NoRoom { viewstamp });
                told.chain([Input::Durable { record_number: token }]).for_each(|input| self.step(id, input));
            }
        }
    }

    /// Delivers all messages, and any that they trigger, without advancing time.
    pub(super) fn deliver(&mut self) {
        for _ in 0..100_000 {
            self.flush();
            if self.in_flight.front().is_some_and(|(arrival, ..)| *arrival > self.now) {
                return;
            }
            let Some((_, from, cluster, to, message)) = self.in_flight.pop_front() else { return };
            let lost = (self.should_drop)(from.member.0, to, &message) || !self.media.contains_key(&to);
            if !lost && !self.cut_links.contains(&(from.member.0, to)) && self.members.contains_key(&from.member.0) {
                self.step(to, Input::Message { cluster, from, message });
            }
        }
        panic!("the members talk without end");
    }

    pub(super) fn run(&mut self, ms: u64) {
        let end = self.now + ms * 1000;
        while self.now < end {
            self.deliver();
            self.now += self.settings.timing.tick;
            for id in self.members.keys().copied().collect::<Vec<_>>() {
                if self.needs_skipped(id) && !self.are_reads_held {
                    let entries = self.take_skipped(id);
                    self.step(id, Input::SkippedRead { entries });
                }
                self.step(id, Input::Tick);
            }
        }
        self.deliver();
    }

    /// Advances time until the condition holds, for at most 20 simulated seconds.
    pub(super) fn run_until(&mut self, what: &str, condition: impl Fn(&Script) -> bool) {
        self.expect_within(20_000, what, condition);
    }

    /// Advances time until the condition holds, which must take at most `ms`.
    pub(super) fn expect_within(&mut self, ms: u64, what: &str, condition: impl Fn(&Script) -> bool) {
        assert!(self.holds_within(ms, condition), "not within {ms} ms: {what}: {:#?}", self.statuses());
    }

    /// Advances time until the condition holds, for at most `ms`. Returns whether it holds.
    pub(super) fn holds_within(&mut self, ms: u64, condition: impl Fn(&Script) -> bool) -> bool {
        let end = self.now + ms * 1000;
        while !condition(self) && self.now < end {
            self.run(10);
        }
        condition(self)
    }

    fn statuses(&self) -> Vec<String> {
        self.members
            .iter()
            .map(|(id, replica)| {
                let status = replica.status();
                format!("{id}: view {:?} waits for {:?}", status.view.map(|view| view.number), status.waits_for)
            })
            .collect()
    }

    /// The active primary of the highest view.
    pub(super) fn primary(&self) -> Option<u64> {
        self.members
            .iter()
            .filter(|(_, replica)| replica.status().is_primary && replica.status().serving)
            .max_by_key(|(_, replica)| replica.status().view.map(|view| view.number))
            .map(|(id, _)| *id)
    }

    pub(super) fn view(&self, id: u64) -> crate::View {
        self.members[&id].status().view.expect("the member knows a view")
    }

    /// Submits a command to a member. The answer appears under the returned tag.
    pub(super) fn submit(&mut self, id: u64, command: &str) -> Tag {
        self.next_tag += 1;
        let tag = self.next_tag;
        self.step(id, Input::Submit { tag, command: command.as_bytes().to_vec(), urgent: false });
        tag
    }

    /// Submits a command to the primary and waits for the answer.
    pub(super) fn commit(&mut self, command: &str) {
        let primary = self.primary().expect("a member serves");
        let tag = self.submit(primary, command);
        self.run_until("the command is answered", |script| script.answers.contains_key(&tag));
        assert_eq!(self.answers[&tag], Ok(command.as_bytes().to_vec()));
    }

    /// All records in a member's store.
    pub(super) fn records(&self, id: u64) -> &[Record] {
        &self.media[&id].records
    }

    pub(super) fn journal(&self, id: u64) -> Vec<String> {
        let journal = &self.members[&id].machine().0;
        journal.iter().map(|(_, command)| String::from_utf8_lossy(command).into_owned()).collect()
    }

    /// Waits until all running replicas have executed the same entries.
    pub(super) fn converge(&mut self) {
        self.run_until("all members have executed the same", |script| {
            let replicas = script.members.values().filter(|replica| !replica.is_witness());
            let mut states = replicas.map(|replica| (replica.status().executed_op, replica.machine()));
            let first = states.next();
            states.all(|state| Some(state) == first)
        });
    }
}
