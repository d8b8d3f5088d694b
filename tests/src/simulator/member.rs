//! A simulated member: its core, store and clock, and the shell between them.

use std::collections::VecDeque;

use rsm::{
    Bootstrap, ClusterId, Identity, Input, Micros, RecordNumber, Replica, RingMember, Settings, View, Viewstamp,
};

use super::dice::{Dice, MILLION};
use super::invariants::Run;
use super::machine::Replicated;
use super::medium_plan::{Durability, MediumPlan};
use super::mutation::Mutation;
use super::plan::Plan;
use super::repairs::Repairing;
use super::ring::RingState;
use super::store::Store;
use super::workload::asking::address_of;
use super::workload::locks::Edge;

/// A local clock with its own offset and rate.
#[derive(Clone, Copy, Debug)]
struct Clock {
    started_at: u64,
    offset: Micros,
    rate: u64,
    slept_us: u64,
    /// Start and end of the machine's last suspension.
    last_sleep: (u64, u64),
}

/// A member.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) store: Store,
    /// Set in `ring` mode.
    pub(crate) ring_state: Option<RingState>,
    /// The process, if it is running.
    pub(crate) process: Option<Process>,
    /// A process that is repairing its log. The member is down in the meantime.
    pub(crate) repairing: Option<Repairing>,
    pub(crate) flush_is_slow: bool,
    /// Whether a start is scheduled.
    pub(crate) is_start_scheduled: bool,
    /// When it last lost its store.
    pub(crate) lost_at: u64,
}

/// What a process runs.
pub(crate) type Core = Replica<Replicated>;

/// One run of a member's process.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) replica: Core,
    /// Its role in `ring` mode.
    pub(crate) ring: Option<RingMember>,
    pub(crate) run: Run,
    clock: Clock,
    /// Inputs that have arrived and are waiting for the next step.
    pub(crate) inbox: VecDeque<Input>,
    /// Whether a step is scheduled.
    pub(crate) is_wake_scheduled: bool,
    /// End of a pause in true time.
    pub(crate) paused_until: u64,
    /// Messages that are held until their record is durable.
    pub(crate) held: Vec<rsm::Send>,
    /// Whether a flush is in progress.
    pub(crate) flushing: bool,
    /// Snapshots that did not fit on the disk. The core learns of them before it learns which later
    /// records are durable.
    pub(crate) abandoned_snapshots: Vec<Viewstamp>,
    pub(crate) serving: bool,
    /// The lock service's edge.
    pub(crate) edge: Edge,
}

impl Member {
    pub(crate) fn new(identity: Identity, plan: &MediumPlan, mutation: Mutation, dice: &mut Dice) -> Self {
        Member {
            store: Store::format(identity, plan, mutation),
            ring_state: (plan.durability == Durability::Ring).then(|| RingState::new(dice)),
            process: None,
            repairing: None,
            flush_is_slow: false,
            is_start_scheduled: false,
            lost_at: 0,
        }
    }

    /// Last decided view that the member knows or is about to store.
    pub(crate) fn known_view(&self) -> Option<&View> {
        self.store.expected.control.config.as_ref().map(|config| &config.last)
    }

    /// View that the member has entered or is about to enter.
    pub(crate) fn entered_view(&self) -> Option<&View> {
        let Identity { member, incarnation } = self.store.identity;
        self.known_view().filter(|view| view.lists(member, incarnation))
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.store.expected.control.cluster()
    }

    /// Starts the process from the store's contents.
    ///
    /// # Errors
    /// Fails if the core rejects the store.
    pub(crate) fn start(
        &mut self,
        plan: &Plan,
        mutation: Mutation,
        bootstrap: &Bootstrap,
        dice: &mut Dice,
        run: Run,
        now: u64,
    ) -> Result<(), String> {
        let index = (self.store.identity.member.0 - 1) as usize;
        let settings = Settings {
            bootstrap: bootstrap.clone(),
            address: address_of(index),
            timing: plan.timing,
            snapshot_every_bytes: plan.snapshot_every_bytes,
            log_capacity_bytes: plan.log_capacity_bytes,
        };
        let clock = Clock {
            started_at: now,
            offset: dice.below(MILLION * 1000),
            rate: dice.between(plan.clock_rate),
            slept_us: 0,
            last_sleep: (0, 0),
        };
        let machine = Replicated::new(plan, plan.padding_bytes, plan.part_bytes).with_bug(mutation);
        let recovered = self.store.take_found().ok_or("the store was not recovered")?;
        let mut replica = Replica::new(settings, recovered, machine, dice.number(), clock.read(now))?;
        let ring = self.ring_state.as_ref().map(|pair| pair.begin(&mut replica, plan.timing, clock.read(now)));
        self.process = Some(Process {
            replica,
            ring,
            run,
            clock,
            inbox: VecDeque::new(),
            is_wake_scheduled: false,
            paused_until: 0,
            held: Vec::new(),
            flushing: false,
            abandoned_snapshots: Vec::new(),
            serving: false,
            edge: Edge::default(),
        });
        Ok(())
    }
}

impl Process {
    /// What the member's clock reads at this true time.
    pub(crate) fn read_clock(&self, now: u64) -> Micros {
        self.clock.read(now)
    }

    /// Suspends the machine and its clock until this time.
    pub(crate) fn sleep(&mut self, now: u64, until: u64) {
        let (from, before) = self.clock.last_sleep;
        if before <= now {
            self.clock.slept_us += before - from;
            self.clock.last_sleep = (now, until);
        }
    }

    /// Whether the machine is suspended.
    pub(crate) fn is_asleep(&self, now: u64) -> bool {
        now < self.clock.last_sleep.1
    }

    /// Moves the clock ahead.
    pub(crate) fn jump(&mut self, by: Micros) {
        self.clock.offset += by;
    }

    /// True time in µs that passes while the clock advances by `local_us`.
    pub(crate) fn true_time(&self, local_us: Micros) -> u64 {
        (local_us * MILLION / self.clock.rate).max(1)
    }

    /// Removes and returns the held messages whose record is durable.
    pub(crate) fn release(&mut self, is_durable: impl Fn(RecordNumber) -> bool) -> Vec<rsm::Send> {
        let (free, held) = std::mem::take(&mut self.held).into_iter().partition(|send| is_durable(send.after));
        self.held = held;
        free
    }
}

impl Clock {
    fn read(&self, now: u64) -> Micros {
        let (from, until) = self.last_sleep;
        let slept = self.slept_us + now.min(until).saturating_sub(from);
        self.offset + (now - self.started_at - slept) * self.rate / MILLION
    }
}
