//! The simulated world: a heap of events and their effects.
//!
//! It is deterministic: there is one thread, and all random numbers derive from the seed. Events are ordered by time,
//! and then by the order in which they were scheduled. No container depends on addresses or random hashes.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use rsm::{Bootstrap, ClusterId, Identity, Incarnation, Input, MemberId, Message, RecordNumber, Rejection, Tag};

use super::Options;
use super::changes::Changes;
use super::dice::Dice;
use super::invariants::{Check, Invariants, Run, Violation};
use super::ledger::Ledger;
use super::medium_plan::MediumPlan;
use super::member::Member;
use super::mutation::Mutation;
use super::network::Network;
use super::plan::{Plan, Workload};
use super::ring::RingState;
use super::scenarios::Scenario;
use super::short_pauses::Victims;
use super::slowness::Slowness;
use super::trace::Trace;
use super::workload::asking::{Client, Clients, address_of};
use super::workload::locks::{FeaturePlan, LockEvent, LockWorld};

/// An event. Members and clients are identified by index.
#[derive(Debug)]
pub(crate) enum Event {
    /// The shell's timer.
    Tick(usize, Run),
    /// The core processes its pending inputs.
    Wake(usize, Run),
    /// An input from the shell itself.
    Input(usize, Run, Input),
    /// The store has made everything up to this record durable.
    Flushed(usize, Run, RecordNumber),
    /// A message arrives.
    Arrive { to: usize, cluster: ClusterId, from: Identity, message: Message },
    /// A scrub is complete.
    Scrub(usize, Run),
    /// A helper thread reads the entries that the process skipped at startup.
    ReadSkipped(usize, Run, Box<nvm_log::SkippedFrames>),
    /// The timer of a process that is repairing its log.
    RepairTimer(usize, Run),
    /// A process starts.
    Start(usize),
    /// A process makes a planned stop.
    Stop(usize, Run),
    /// A client sends a command.
    Ask(usize),
    /// A client's command arrives.
    Request { to: usize, client: usize, tag: Tag },
    /// An answer arrives.
    Answer { client: usize, tag: Tag, answer: Result<Vec<u8>, Rejection> },
    /// A client stops waiting.
    Timeout { client: usize, tag: Tag },
    /// A fault happens.
    Fault,
    /// The next pause of a series begins.
    ShortPause(Victims),
    /// A lock service event.
    Lock(LockEvent),
    /// The next member in a rolling restart.
    Roll(usize),
}

#[derive(Debug)]
struct Scheduled {
    at: u64,
    sequence: u64,
    event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.sequence) == (other.at, other.sequence)
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}

/// State of a run.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) scenario: Option<Scenario>,
    pub(crate) dice: Dice,
    /// Random source for media and for faults that were added later, so that old seeds keep their
    /// meaning.
    pub(crate) media_dice: Dice,
    /// Random source for other users of the lock service.
    pub(crate) lock_dice: Dice,
    /// Random source for lock sets, recoveries and watchers.
    pub(crate) feature_dice: Dice,
    /// True time, µs.
    pub(crate) now: u64,
    pub(crate) events: u64,
    queue: BinaryHeap<Reverse<Scheduled>>,
    sequence: u64,
    runs: Run,
    pub(crate) members: Vec<Member>,
    /// Bootstrap members whose stores were lost before any view was in force.
    pub(crate) wiped: Vec<bool>,
    pub(crate) network: Network,
    /// Operator requests.
    pub(crate) changes: Changes,
    /// Clients of the register and the key-value store.
    pub(crate) clients: Clients,
    /// Clients of the lock service, and their connections.
    pub(crate) locks: LockWorld,
    /// Whether clients have stopped sending new commands.
    pub(crate) clients_are_stopped: bool,
    /// Number of successful answers.
    pub(crate) answers_ok: u64,
    pub(crate) invariants: Invariants,
    pub(crate) trace: Trace,
    bootstrap: Bootstrap,
    /// The bug that was injected.
    pub(crate) mutation: Mutation,
    /// Whether faults may happen.
    pub(crate) faults_enabled: bool,
    /// The current slowness of disks and links.
    pub(crate) slowness: Option<Slowness>,
    /// Time at which the faults end.
    pub(crate) faults_end_at: u64,
}

impl World {
    pub(crate) fn new(seed: u64, options: &Options) -> World {
        let mut dice = Dice::new(seed);
        let scenario = options.scenario;
        let plan = match (scenario, options.hung_primary) {
            (Some(scenario), _) => scenario.plan(&mut dice, seed),
            (None, Some(clients)) => Plan::with_hung_primary(&mut dice, seed, clients, options.storm),
            (None, None) => Plan::draw(&mut dice, seed, options),
        };
        let mutation = Mutation::named(options.mutant.as_deref());
        let mut media_dice = MediumPlan::dice(!seed);
        let members = (0..plan.machines()).map(|index| {
            let identity = Identity { member: MemberId(index as u64 + 1), incarnation: draw_incarnation(&mut dice) };
            Member::new(identity, &plan.medium, mutation, &mut media_dice)
        });
        let members: Vec<Member> = members.collect();
        let listed =
            (0..plan.members).map(|index| (MemberId(index as u64 + 1), address_of(index), plan.kind_of(index)));
        let mut later = Dice::new(!seed);
        let locks = match plan.workload {
            Workload::Locks => LockWorld::new(&plan.locks, &mut later),
            _ => LockWorld::default(),
        };
        let asking = if plan.workload == Workload::Locks { 0 } else { plan.clients };
        let clients = (0..asking as u64).map(Client::new).collect();
        let mut invariants = Invariants::new(Ledger::new(&plan, mutation));
        invariants.locks.rate_max = plan.clock_rate.1;
        World {
            bootstrap: Bootstrap { name: "simulated".into(), members: listed.collect(), mode: "durable".into() },
            network: Network::new(plan.machines(), plan.network.clone()),
            clients: Clients { clients, ..Clients::default() },
            locks,
            wiped: vec![false; plan.members],
            changes: Changes::default(),
            members,
            dice,
            media_dice,
            lock_dice: Dice::new((!seed).rotate_left(23)),
            feature_dice: FeaturePlan::dice(!seed),
            now: 0,
            events: 0,
            queue: BinaryHeap::new(),
            sequence: 0,
            runs: 0,
            clients_are_stopped: false,
            answers_ok: 0,
            invariants,
            trace: Trace::new(options.trace_lines),
            faults_enabled: false,
            slowness: None,
            faults_end_at: 0,
            mutation,
            plan,
            scenario,
        }
    }

    pub(crate) fn schedule(&mut self, delay_us: u64, event: Event) {
        self.sequence += 1;
        self.queue.push(Reverse(Scheduled { at: self.now + delay_us, sequence: self.sequence, event }));
    }

    /// Runs until `end`, or until `done` returns true. Returns the last result of `done`.
    pub(crate) fn run_until(&mut self, end: u64, done: impl Fn(&World) -> bool) -> Result<bool, Violation> {
        const ASK_EVERY_US: u64 = 20_000;
        let mut ask_at = self.now;
        loop {
            if self.now >= ask_at {
                if done(self) {
                    return Ok(true);
                }
                ask_at = self.now + ASK_EVERY_US;
            }
            match self.queue.peek() {
                Some(Reverse(next)) if next.at <= end => {
                    let Reverse(next) = self.queue.pop().expect("it was just seen");
                    self.now = next.at;
                    self.events += 1;
                    self.handle_event(next.event)?;
                }
                _ => {
                    self.now = end;
                    return Ok(done(self));
                }
            }
        }
    }

    fn handle_event(&mut self, event: Event) -> Check {
        match event {
            Event::Tick(index, run) => self.on_tick(index, run),
            Event::Wake(index, run) => return self.on_wake(index, run),
            Event::Input(index, run, input) => {
                if self.is_running(index, run) {
                    if matches!(input, Input::Durable { .. }) {
                        let process = self.members[index].process.as_mut();
                        let no_room =
                            process.map(|process| std::mem::take(&mut process.abandoned_snapshots)).unwrap_or_default();
                        for viewstamp in no_room {
                            self.deliver(index, Input::NoRoom { viewstamp });
                        }
                    }
                    self.deliver(index, input);
                }
            }
            Event::Flushed(index, run, token) => return self.on_flushed(index, run, token),
            Event::Arrive { to, cluster, from, message } => {
                if !self.deliver_to_repair(to, from, &message)? {
                    self.deliver(to, Input::Message { cluster, from, message });
                }
            }
            Event::RepairTimer(index, run) => return self.on_repair_timer(index, run),
            Event::Scrub(index, run) => return self.on_scrub(index, run),
            Event::ReadSkipped(index, run, skipped) => return self.on_read_skipped(index, run, &skipped),
            Event::Start(index) => return self.on_start(index),
            Event::Stop(index, run) => {
                if self.faults_enabled && self.is_running(index, run) {
                    return self.stop(index);
                }
            }
            Event::Ask(client) => self.on_ask(client),
            Event::Request { to, client, tag } => self.on_request(to, client, tag),
            Event::Answer { client, tag, answer } => return self.on_answer(client, tag, answer),
            Event::Timeout { client, tag } => self.on_timeout(client, tag),
            Event::Fault => return self.on_fault(),
            Event::ShortPause(victims) => self.on_short_pause(victims),
            Event::Lock(event) => return self.on_lock(event),
            Event::Roll(next) => return self.on_roll(next),
        }
        Ok(())
    }

    /// The configuration for a starting process. If its store is empty, the operator has listed the current members.
    pub(crate) fn configuration(&self, index: usize) -> Bootstrap {
        let mut bootstrap = self.bootstrap.clone();
        if self.members[index].store.durable.view() == 0
            && let Some(view) = self.invariants.last_view()
        {
            bootstrap.members = view.slots.iter().map(|slot| (slot.member, slot.address.clone(), slot.kind)).collect();
        }
        let own = MemberId(index as u64 + 1);
        if let Err(position) = bootstrap.members.binary_search_by_key(&own, |(member, ..)| *member) {
            bootstrap.members.insert(position, (own, address_of(index), self.plan.kind_of(index)));
        }
        bootstrap
    }

    pub(crate) fn is_running(&self, index: usize, run: Run) -> bool {
        self.members[index].process.as_ref().is_some_and(|process| process.run == run)
    }

    /// Puts an input into a process's inbox. It is lost if no process is running.
    pub(crate) fn deliver(&mut self, index: usize, input: Input) {
        let Some(process) = &mut self.members[index].process else { return };
        process.inbox.push_back(input);
        if !process.is_wake_scheduled {
            process.is_wake_scheduled = true;
            let run = process.run;
            let pause = process.paused_until.saturating_sub(self.now);
            let delay = pause + self.dice.between(self.plan.batch_delay_us);
            self.schedule(delay, Event::Wake(index, run));
        }
    }

    fn on_tick(&mut self, index: usize, run: Run) {
        if !self.is_running(index, run) {
            return;
        }
        self.check_member_list();
        self.deliver(index, Input::Tick);
        let Some(process) = &self.members[index].process else { return };
        let pause = process.paused_until.saturating_sub(self.now);
        let delay = pause + process.true_time(self.plan.timing.tick);
        self.schedule(delay, Event::Tick(index, run));
    }

    /// Starts a process unless one is already running.
    fn on_start(&mut self, index: usize) -> Check {
        self.members[index].is_start_scheduled = false;
        let member = &self.members[index];
        if member.process.is_some() || member.repairing.is_some() {
            return Ok(());
        }
        self.start(index)
    }

    /// Starts a process from the store's contents.
    pub(crate) fn start(&mut self, index: usize) -> Check {
        let Member { store, ring_state: pair, .. } = &self.members[index];
        if store.damaged().is_some() || pair.as_ref().is_some_and(RingState::is_lost) {
            self.runs += 1;
            self.begin_repair(index, self.runs);
            return Ok(());
        }
        let bootstrap = self.configuration(index);
        let member = &mut self.members[index];
        self.runs += 1;
        let run = self.runs;
        member
            .start(&self.plan, self.mutation, &bootstrap, &mut self.dice, run, self.now)
            .map_err(|line| Violation::new("a core starts from its own store", line))?;
        let identity = member.store.identity;
        let last = member.store.durable.last();
        self.trace.note(self.now, [1, index as u64, run], || {
            format!("member {} starts (incarnation {}), log to {last}", identity.member, identity.incarnation)
        });
        self.check_start(index)?;
        let first = self.dice.below(self.plan.timing.tick);
        self.schedule(first, Event::Tick(index, run));
        Ok(())
    }
}

pub(crate) fn draw_incarnation(dice: &mut Dice) -> Incarnation {
    Incarnation(u128::from(dice.number()) << 64 | u128::from(dice.number()))
}
