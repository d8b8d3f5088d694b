//! A replica and its storage medium, including the records that are not durable yet and the messages that wait for
//! them.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use rsm::{
    Bootstrap, ClusterId, Control, Entry, Identity, Input, Kind, MemberId, Message, Micros, Output, Record,
    RecordNumber, Replica, Send, Settings, SnapshotImage, StateMachine, StoredState, Timing, View, Viewstamp, timeless,
};

use super::facts::{Fact, History};
use crate::broken_output::OutputBug;

/// The time at which every event in the model happens.
pub(super) const NOW: Micros = 1_000_000_000;

/// A rule of [`rsm`] to break.
#[cfg(feature = "mutants")]
pub type ViewMutant = rsm::mutant::Mutant;

/// How members are built and checked.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rules {
    /// Whether a member's own messages and records are checked, in addition to the invariants.
    pub is_strict: bool,
    /// A rule to break.
    #[cfg(feature = "mutants")]
    pub mutant: Option<ViewMutant>,
    /// A bug that corrupts every member's output.
    pub output_bug: Option<OutputBug>,
}

impl Rules {
    /// All rules hold, and everything is checked.
    pub fn strict() -> Rules {
        Rules { is_strict: true, ..Rules::default() }
    }

    /// Whether a lost store comes back under its old incarnation.
    pub(super) fn reuses_lost_incarnation(&self) -> bool {
        #[cfg(feature = "mutants")]
        return self.mutant == Some(ViewMutant::Amnesia);
        #[cfg(not(feature = "mutants"))]
        false
    }

    /// Makes the cores on this thread break the chosen rule, if there is one.
    fn switch_on_mutant(&self) {
        #[cfg(feature = "mutants")]
        rsm::mutant::switch_on(self.mutant);
    }

    pub(super) fn has_mutant(&self) -> bool {
        #[cfg(feature = "mutants")]
        return self.mutant.is_some();
        #[cfg(not(feature = "mutants"))]
        false
    }
}

/// The state machine: a list of everything that was executed.
#[derive(Clone, Debug, Default)]
pub(super) struct Tape(Vec<u8>);

impl StateMachine for Tape {
    fn apply(&mut self, op: u64, command: &[u8]) -> Vec<u8> {
        self.0.push(op as u8);
        self.0.extend_from_slice(command);
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        [&[0], self.0.as_slice()].concat()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.0 = snapshot.get(1..).ok_or("an empty tape")?.to_vec();
        Ok(())
    }

    fn hash(&self) -> u64 {
        self.0.iter().fold(7, |hash: u64, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3))
    }
}

/// A member's durable contents.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    pub(super) control: Control,
    snapshot: Option<Arc<SnapshotImage>>,
    entries: Vec<Arc<Entry>>,
}

/// A message with its sender.
#[derive(Clone, Debug)]
pub struct Said {
    pub(super) cluster: ClusterId,
    pub(super) from: Identity,
    pub(super) message: Message,
}

/// A member's role, as far as the model's choices need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rank {
    /// It stopped by itself.
    Gone,
    /// It knows of no view that lists it.
    Outside,
    Backup,
    /// It is the primary of its view, but is not active.
    Retired,
    Primary {
        is_serving: bool,
    },
}

/// Result of a step.
#[derive(Debug, Default)]
pub(super) struct StepResult {
    pub(super) said: Vec<(MemberId, Said)>,
    pub(super) facts: Vec<Fact>,
    pub(super) violation: Option<String>,
}

/// A replica with its medium.
#[derive(Clone, Debug)]
pub struct Member {
    pub(super) identity: Identity,
    pub(super) rank: Rank,
    pub(super) view: u64,
    /// The quorum size of that view.
    pub(super) majority: u32,
    pub(super) replica: Option<Replica<Tape>>,
    pub(super) image: Image,
    /// Pending records that are not durable yet. The first is number `written + 1`.
    pub(super) waiting: Vec<Record>,
    gated: Vec<Send>,
    written: RecordNumber,
    /// Which run of the process this is.
    run: u8,
    rules: Rules,
}

impl Member {
    /// Creates a member with an empty store, and starts its process.
    pub(super) fn new(identity: Identity, settings: &Settings, rules: Rules) -> Member {
        let mut member = Member {
            identity,
            rank: Rank::Outside,
            view: 0,
            majority: 1,
            replica: None,
            image: Image::default(),
            waiting: Vec::new(),
            gated: Vec::new(),
            written: 0,
            run: 0,
            rules,
        };
        member.start(settings);
        member
    }

    fn start(&mut self, settings: &Settings) {
        let recovered = StoredState {
            identity: self.identity,
            control: self.image.control.clone(),
            snapshot: self.image.snapshot.clone(),
            skipped: None,
            entries: self.image.entries.iter().map(|entry| entry.as_ref().clone()).collect(),
            dead_bytes: 0,
        };
        let settings = Settings { address: format!("m{}", self.identity.member), ..settings.clone() };
        self.rules.switch_on_mutant();
        let replica = Replica::new(settings, recovered, Tape::default(), 0, NOW).expect("the medium was written by it");
        self.replica = Some(replica);
    }

    /// Crashes the process, which loses everything that was not durable, and restarts it.
    pub(super) fn crash(&mut self, settings: &Settings) {
        self.waiting.clear();
        self.gated.clear();
        self.written = 0;
        self.run += 1;
        self.start(settings);
    }

    /// Crashes the process and loses its store. The new store has this identity.
    pub(super) fn lose_store(&mut self, identity: Identity, settings: &Settings) {
        self.identity = identity;
        self.image = Image::default();
        self.crash(settings);
    }

    /// Passes an input to the replica.
    pub(super) fn handle_input(&mut self, now: Micros, input: Input, heard: &mut StepResult) {
        self.rules.switch_on_mutant();
        let Some(replica) = &mut self.replica else { return };
        let commit = replica.commit();
        let mut out = Output::default();
        let stepped = catch_unwind(AssertUnwindSafe(|| {
            replica.step(now, input, &mut out);
            replica.process_pending(now, &mut out);
        }));
        if let Err(cause) = stepped {
            let said = cause.downcast_ref::<String>().cloned();
            let said = said.or_else(|| cause.downcast_ref::<&str>().map(|said| (*said).to_owned()));
            heard.violation.get_or_insert(format!("a core must not panic: {}", said.unwrap_or_default()));
            return;
        }
        if let Some(bug) = self.rules.output_bug {
            bug.corrupt(&mut out);
        }
        if let Some(line) = out.fault {
            return self.stop(&line, heard);
        }
        let after = replica.commit();
        let status = replica.status();
        let view = status.view.as_ref().map_or(0, |view| view.number);
        if after > commit {
            let mut log = self.history();
            log.viewstamps.retain(|stamp| *stamp <= after);
            heard.facts.push(Fact::Committed { view, log });
        }
        if out.serving == Some(true) {
            let log = self.history();
            heard.facts.push(Fact::Serves { view, who: self.identity, run: self.run, log });
        }
        self.waiting.extend(out.persist);
        self.gated.extend(out.send);
        self.release_messages(heard);
    }

    /// Accepts the stop if the member was replaced or removed, and reports it otherwise.
    fn stop(&mut self, line: &str, heard: &mut StepResult) {
        if !line.contains("was replaced") && !line.contains("it was removed") {
            heard.violation.get_or_insert(format!("a member must not stop: {line}"));
        }
        self.replica = None;
        self.waiting.clear();
        self.gated.clear();
    }

    fn history(&self) -> History {
        let viewstamps = self.replica.as_ref().map_or_else(Vec::new, Replica::log_viewstamps);
        let base = self.image.snapshot.as_ref().map_or(0, |image| image.viewstamp.op);
        History { base, viewstamps }
    }

    /// Makes the first pending record durable.
    pub(super) fn write_one(&mut self, heard: &mut StepResult) {
        if self.waiting.is_empty() {
            return;
        }
        let record = self.waiting.remove(0);
        self.apply(&record, heard);
        self.written += 1;
        self.handle_input(NOW, Input::Durable { record_number: self.written }, heard);
    }

    /// Makes all pending records durable.
    pub(super) fn write_all(&mut self, heard: &mut StepResult) {
        while !self.waiting.is_empty() {
            for record in std::mem::take(&mut self.waiting) {
                self.apply(&record, heard);
                self.written += 1;
            }
            self.handle_input(NOW, Input::Durable { record_number: self.written }, heard);
        }
    }

    fn apply(&mut self, record: &Record, heard: &mut StepResult) {
        let image = &mut self.image;
        match record {
            Record::Control(control) => self.set_control(control, heard),
            Record::Append(entry) => {
                heard.facts.push(Fact::Entry(entry.as_ref().clone()));
                image.entries.push(Arc::clone(entry));
            }
            Record::TruncateAfter { op } => image.entries.retain(|entry| entry.viewstamp.op <= *op),
            Record::SnapshotPart { .. } | Record::Repair { .. } | Record::Reserve { .. } => {}
            Record::Release { op } => image.entries.retain(|entry| entry.viewstamp.op > *op),
            Record::Snapshot { image: new, release } => {
                image.snapshot = Some(Arc::clone(new));
                image.entries.retain(|entry| entry.viewstamp.op > *release);
            }
            Record::Install { image: new, keep_suffix, control } => {
                image.snapshot = Some(Arc::clone(new));
                if !keep_suffix {
                    image.entries.clear();
                }
                self.set_control(control, heard);
            }
        }
    }

    fn set_control(&mut self, control: &Control, heard: &mut StepResult) {
        let old = self.image.control.config.as_ref();
        let new = control.config.as_ref();
        if let (Some(old), Some(new)) = (old, new)
            && let Some(problem) = retraction(old, new)
        {
            heard.violation.get_or_insert(format!("promise, vote and view must not be taken back: {problem}"));
        }
        if let Some(new) = new
            && old.is_none_or(|old| old.last != new.last)
        {
            heard.facts.push(Fact::Decided(new.last.clone()));
        }
        self.image.control = control.clone();
    }

    /// Sends the messages whose record is durable.
    fn release_messages(&mut self, heard: &mut StepResult) {
        let written = self.written;
        let (go, stay): (Vec<Send>, Vec<Send>) =
            std::mem::take(&mut self.gated).into_iter().partition(|send| send.after <= written);
        self.gated = stay;
        let Some(replica) = &self.replica else { return };
        let cluster = replica.control().cluster();
        for Send { to, message, .. } in go {
            if self.rules.is_strict
                && let Some(problem) = self.unsupported_claim(&message)
            {
                heard.violation.get_or_insert(format!("a member must report only durable data: {problem}"));
            }
            if let Message::Append { entries, .. } | Message::Entries { entries, .. } = &message {
                heard.facts.extend(entries.iter().map(|entry| Fact::Entry(entry.as_ref().clone())));
            }
            heard.said.push((to, Said { cluster, from: self.identity, message: timeless(message) }));
        }
    }

    /// Describes any claim in the message that the medium does not back up.
    fn unsupported_claim(&self, message: &Message) -> Option<String> {
        let config = self.image.control.config.as_ref();
        let entered = config.map_or(0, |config| config.last.number);
        let holds = |stamp: Viewstamp| {
            stamp == Viewstamp::default()
                || self.image.entries.iter().any(|entry| entry.viewstamp == stamp)
                || self.image.snapshot.as_ref().is_some_and(|image| image.viewstamp >= stamp)
        };
        match message {
            Message::Append { view, .. } | Message::Heartbeat { view, .. } if *view > entered => {
                Some(format!("speaks in view {view} before that is stored"))
            }
            Message::Ack { view, verified, .. } if *view > entered || !holds(*verified) => {
                Some(format!("acknowledges {verified} in view {view} before that is stored"))
            }
            Message::Report { view, last } if *view > entered || !holds(*last) => {
                Some(format!("reports {last} in view {view} before that is stored"))
            }
            Message::Paxos(paxos::Message::Promise { instance, ballot, .. }) => {
                let stored = config.and_then(|config| config.promised) >= Some(*ballot);
                (entered < *instance && !stored).then(|| "promises before that is stored".to_owned())
            }
            Message::Paxos(paxos::Message::Accepted { instance, ballot, .. }) => {
                let vote = config.and_then(|config| config.vote.as_ref()).map(|vote| vote.ballot);
                (entered < *instance && vote < Some(*ballot)).then(|| "votes before that is stored".to_owned())
            }
            _ => None,
        }
    }

    /// Finishes a step: clears all times, and records what the model's choices need.
    pub(super) fn finish_step(&mut self) {
        let Some(replica) = &mut self.replica else {
            self.rank = Rank::Gone;
            return;
        };
        let by = replica.forget_time(NOW);
        assert_eq!(by, self.written, "each record was reported to the replica");
        self.written = 0;
        for send in &mut self.gated {
            send.after = send.after.saturating_sub(by);
        }
        let status = replica.status();
        let me = self.identity;
        let view = status.view.as_ref();
        self.view = view.map_or(0, |view| view.number);
        self.majority = view.map_or(1, |view| view.majority() as u32);
        self.rank = match view {
            Some(view) if !view.lists(me.member, me.incarnation) => Rank::Outside,
            None => Rank::Outside,
            Some(_) if status.is_primary => Rank::Primary { is_serving: status.serving },
            Some(view) if view.primary == me.member => Rank::Retired,
            Some(_) => Rank::Backup,
        };
    }

    /// Applies these rules from now on.
    pub(super) fn set_rules(&mut self, rules: Rules) {
        self.rules = rules;
    }

    pub(super) fn commit_op(&self) -> u64 {
        self.replica.as_ref().map_or(0, |replica| replica.commit().op)
    }

    pub(super) fn knows_a_view(&self) -> bool {
        self.image.control.config.is_some()
    }

    /// Whether this step changed the member's view, durably or not.
    pub(super) fn has_entered(&self) -> bool {
        let entered =
            self.replica.as_ref().and_then(|replica| replica.control().config.map(|config| config.last.number));
        entered.is_some_and(|entered| entered > self.view)
    }

    pub(super) fn knows_view(&self, number: u64) -> bool {
        self.image.control.config.as_ref().is_some_and(|config| config.last.number >= number)
    }

    /// One-line description.
    pub(super) fn describe(&self) -> String {
        let stamps = |log: Vec<Viewstamp>| log.iter().map(Viewstamp::to_string).collect::<Vec<_>>().join(" ");
        let (log, commit) = self
            .replica
            .as_ref()
            .map_or_else(Default::default, |replica| (stamps(replica.log_viewstamps()), replica.commit().to_string()));
        let rank = self.rank;
        let view = self.view;
        let waiting = self.waiting.len();
        format!("{rank:?} in view {view}, log {log}, committed {commit}, {waiting} records wait")
    }
}

/// Describes anything in the old control record that the new one retracts.
fn retraction(old: &paxos::Durable<View>, new: &paxos::Durable<View>) -> Option<&'static str> {
    let ballot = |vote: &Option<paxos::Vote<View>>| vote.as_ref().map(|vote| vote.ballot);
    if new.last.number != old.last.number {
        return (new.last.number < old.last.number).then_some("an older view");
    }
    if new.last != old.last {
        return Some("another view of the same number");
    }
    if new.promised < old.promised || ballot(&new.vote) < ballot(&old.vote) {
        return Some("a lower promise or vote");
    }
    (ballot(&new.vote) == ballot(&old.vote) && new.vote != old.vote).then_some("two votes in one ballot")
}

/// The settings for all members: the usual timers, and either a snapshot after every entry or none at all.
pub(super) fn settings(kinds: &[Kind], has_snapshots: bool) -> Settings {
    let members = kinds.iter().zip(1..).map(|(kind, id)| (MemberId(id), format!("m{id}"), *kind)).collect();
    Settings {
        bootstrap: Bootstrap { name: "model".into(), members, mode: "nvm".into() },
        address: String::new(),
        timing: Timing::default(),
        snapshot_every_bytes: if has_snapshots { 1 } else { 1 << 20 },
        log_capacity_bytes: 8 << 20,
    }
}
