//! The lock service in the simulator: each member's real lock machine, ticker, revoker and retryer, the real client,
//! and users that access what the locks protect.
//!
//! ```text
//!   users ─▶ client ─▶ line (in order, breaks as a whole) ─▶ Edge ─▶ Replica<Machine>
//!     │                       operators, strangers ─ calls ───┘ └─ Ticker, Revoker, Retryer
//!     └──── token ─────────▶ Vault: refuses fencing tokens that are older than one it has seen
//! ```
//!
//! The simulator replaces only threads, connections, timers and hooks.

mod attaching;
mod broken_client;
mod calls;
pub(crate) mod client;
mod clock;
mod companions;
mod edge;
mod faults;
mod handlers;
mod jobs;
mod lapses;
mod line;
mod mode_changes;
mod operators;
mod pending;
mod plan;
mod pool;
mod recoveries;
mod reservers;
mod rest;
mod session;

mod feature_plan;
mod strangers;
mod teams;
mod transfers;
pub(crate) mod users;
mod vault;
mod watchers;

use std::collections::BTreeMap;

use lock_client::cores::HookCall;
use lock_protocol::{LockName, RecoveryToken, Refusal, SessionId};

use super::super::invariants::{Check, Run};
use super::super::world::{Event, World};
pub(crate) use broken_client::ClientBug;
use calls::{CallAnswer, CallId, CallRequest, Calls};
pub(crate) use client::LockClient;
pub(crate) use edge::Edge;
pub(crate) use feature_plan::FeaturePlan;
pub(crate) use line::{LineId, Lines, Packet};
use operators::Operators;
pub(crate) use plan::LockPlan;
use strangers::Stranger;
pub(crate) use vault::{Vault, VaultEvent};
use watchers::Watcher;

/// Numbers a client's processes and sessions. Events with an earlier number are ignored.
pub(crate) type ClientRun = u64;

/// The clients, their connections, and what the locks protect.
#[derive(Debug, Default)]
pub(crate) struct LockWorld {
    pub(crate) names: Vec<LockName>,
    pub(crate) clients: Vec<LockClient>,
    pub(crate) lines: Lines,
    pub(crate) vaults: BTreeMap<LockName, Vault>,
    /// Each client's jobs.
    jobs: Vec<Vec<jobs::Job>>,
    operators: Operators,
    rules: teams::Rules,
    reservers: reservers::Reservers,
    strangers: Vec<Stranger>,
    watchers: Vec<Watcher>,
    calls: Calls,
    pub(crate) tickets: transfers::SharedTickets,
    runs: ClientRun,
    /// Set at the end of the run, when each client's first user acquires every lock once more.
    probing: bool,
    /// Whether all clients have lost their primary at once.
    pub(crate) is_storm: bool,
}

/// A lock service event.
#[derive(Debug)]
pub(crate) enum LockEvent {
    /// A client process starts.
    Start(usize),
    /// A client without a session dials.
    Dial { client: usize, run: ClientRun, attempt: u64 },
    /// A dial or an open times out.
    DialTimeout { client: usize, run: ClientRun, attempt: u64 },
    /// A packet arrives at the member or at the client.
    Packet { line: LineId, at_member: bool, packet: Packet },
    /// A client checks its clocks.
    Time { client: usize, run: ClientRun },
    /// A dial by a client that has a session times out, or its TCP connect does.
    WelcomeTimeout { client: usize, run: ClientRun, line: LineId, is_last: bool },
    /// A local user takes its next step.
    User { client: usize, run: ClientRun, user: usize, attempt: u64 },
    /// A local user gives up waiting.
    GiveUp { client: usize, run: ClientRun, user: usize, attempt: u64 },
    /// A job takes its next step.
    Job { client: usize, job: usize },
    /// A revoke hook returns.
    Flushed { client: usize, run: ClientRun, call: HookCall },
    /// A recovery hook returns.
    Recovered { client: usize, run: ClientRun, dead: SessionId, token: RecoveryToken },
    /// A request to the protected store, or its answer.
    Vault(VaultEvent),
    /// A member's edge checks its clock.
    EdgeTime(usize, Run),
    /// A tick closes.
    CloseTick(usize, Run),
    /// A rejected sweep is retried.
    Sweep(usize, Run),
    /// The application closes its session.
    Close(usize, ClientRun),
    /// A client fault occurs.
    Fault,
    /// A client's lease expires early.
    Lapse(usize),
    /// A client's links work again.
    Heal(usize),
    /// A member's handler runs.
    Handle { line: LineId, member: usize, run: Run, packet: Packet },
    /// An operator acts.
    Operator,
    /// The administrator acts.
    Administrator,
    /// A stranger acts.
    Stranger(usize),
    /// A reservation caller acts.
    Reserver(usize),
    /// A watcher sends a request.
    Watcher(usize),
    /// A call arrives at a member.
    Call { member: usize, call: CallId, request: CallRequest },
    /// The answer to a call arrives.
    CallAnswered { call: CallId, answer: Result<CallAnswer, Refusal> },
}

impl LockWorld {
    pub(crate) fn new(plan: &LockPlan, dice: &mut super::super::dice::Dice) -> LockWorld {
        let name =
            |number: u64| LockName::new(format!("lock/{number}")).expect("a short text without control characters");
        let names: Vec<LockName> = (0..plan.names).map(name).collect();
        LockWorld {
            vaults: names.iter().map(|name| (name.clone(), Vault::default())).collect(),
            clients: (0..plan.clients).map(|_| LockClient::new(plan, dice)).collect(),
            names,
            strangers: (0..plan.others.strangers).map(|_| Stranger::default()).collect(),
            watchers: (0..plan.watches.watchers).map(|_| Watcher::new("")).collect(),
            ..LockWorld::default()
        }
    }

    fn next_run(&mut self) -> ClientRun {
        self.runs += 1;
        self.runs
    }
}

impl World {
    /// Starts the clients.
    pub(crate) fn begin_locks(&mut self) {
        for client in 0..self.locks.clients.len() {
            let wait = self.dice.below(500_000);
            self.schedule(wait, Event::Lock(LockEvent::Start(client)));
        }
    }

    /// Starts the client faults, and the actions of operators and strangers.
    pub(crate) fn begin_lock_faults(&mut self) {
        let wait = self.dice.log_uniform(self.plan.locks.fault_every_us);
        self.schedule(wait, Event::Lock(LockEvent::Fault));
        self.schedule(wait, Event::Lock(LockEvent::Operator));
        self.on_administrator();
        for stranger in 0..self.locks.strangers.len() {
            self.schedule(wait, Event::Lock(LockEvent::Stranger(stranger)));
        }
        for watcher in 0..self.locks.watchers.len() {
            self.schedule(wait, Event::Lock(LockEvent::Watcher(watcher)));
        }
        self.begin_jobs();
        self.begin_reservers();
    }

    pub(crate) fn on_lock(&mut self, event: LockEvent) -> Check {
        let Some(event) = self.postpone(event) else { return Ok(()) };
        match event {
            LockEvent::Start(client) => self.on_client_start(client),
            LockEvent::Dial { client, run, attempt } => self.on_dial(client, run, attempt),
            LockEvent::DialTimeout { client, run, attempt } => self.on_dial_timeout(client, run, attempt),
            LockEvent::Packet { line, at_member: true, packet } => return self.on_packet_at_member(line, packet),
            LockEvent::Packet { line, at_member: false, packet } => return self.on_packet_at_client(line, packet),
            LockEvent::Time { client, run } => return self.on_client_time(client, run),
            LockEvent::WelcomeTimeout { client, run, line, is_last } => {
                return self.on_welcome_timeout(client, run, line, is_last);
            }
            LockEvent::User { client, run, user, attempt } => return self.on_user(client, run, user, attempt),
            LockEvent::GiveUp { client, run, user, attempt } => return self.on_give_up(client, run, user, attempt),
            LockEvent::Job { client, job } => return self.on_job(client, job),
            LockEvent::Flushed { client, run, call } => return self.on_hook_returned(client, run, call),
            LockEvent::Recovered { client, run, dead, token } => {
                return self.on_recovery_hook_returned(client, run, dead, token);
            }
            LockEvent::Vault(event) => return self.on_vault(event),
            LockEvent::EdgeTime(index, run) => self.on_edge_time(index, run),
            LockEvent::CloseTick(index, run) => self.on_close_tick(index, run),
            LockEvent::Sweep(index, run) => self.on_sweep_retry(index, run),
            LockEvent::Close(client, run) => return self.on_close_client(client, run),
            LockEvent::Fault => return self.on_client_fault(),
            LockEvent::Lapse(client) => return self.on_lapse(client),
            LockEvent::Heal(client) => self.heal_lines(client),
            LockEvent::Handle { line, member, run, packet } => self.handle(line, member, run, packet),
            LockEvent::Administrator => self.on_administrator(),
            LockEvent::Operator => self.on_operator(),
            LockEvent::Stranger(stranger) => self.on_stranger(stranger),
            LockEvent::Reserver(caller) => self.on_reserver(caller),
            LockEvent::Watcher(watcher) => self.on_watcher(watcher),
            LockEvent::Call { member, call, request: asking } => self.on_call(member, call, asking),
            LockEvent::CallAnswered { call, answer } => return self.on_call_answered(call, answer),
        }
        Ok(())
    }

    /// Holds an event back while the process that it concerns is paused. Events keep their order.
    fn postpone(&mut self, event: LockEvent) -> Option<LockEvent> {
        let until = match &event {
            LockEvent::Packet { line, at_member: true, .. } => {
                self.locks.lines.get(*line).map_or(0, |line| self.member_paused_until(line.member))
            }
            LockEvent::EdgeTime(index, _)
            | LockEvent::CloseTick(index, _)
            | LockEvent::Sweep(index, _)
            | LockEvent::Handle { member: index, .. }
            | LockEvent::Call { member: index, .. } => self.member_paused_until(*index),
            LockEvent::Packet { line, at_member: false, .. } => {
                self.locks.lines.get(*line).map_or(0, |line| self.locks.clients[line.client].stands_until())
            }
            LockEvent::Dial { client, .. }
            | LockEvent::DialTimeout { client, .. }
            | LockEvent::Time { client, .. }
            | LockEvent::WelcomeTimeout { client, .. }
            | LockEvent::User { client, .. }
            | LockEvent::GiveUp { client, .. }
            | LockEvent::Job { client, .. }
            | LockEvent::Flushed { client, .. }
            | LockEvent::Recovered { client, .. }
            | LockEvent::Close(client, _)
            | LockEvent::Vault(VaultEvent::Depart { client, .. } | VaultEvent::Answer { client, .. }) => {
                self.locks.clients[*client].stands_until()
            }
            LockEvent::Start(_)
            | LockEvent::Fault
            | LockEvent::Lapse(_)
            | LockEvent::Heal(_)
            | LockEvent::Operator
            | LockEvent::Administrator
            | LockEvent::Stranger(_)
            | LockEvent::Reserver(_)
            | LockEvent::Watcher(_)
            | LockEvent::CallAnswered { .. }
            | LockEvent::Vault(VaultEvent::Arrive { .. }) => 0,
        };
        if until > self.now {
            self.schedule(until - self.now, Event::Lock(event));
            return None;
        }
        Some(event)
    }

    fn member_paused_until(&self, index: usize) -> u64 {
        self.members[index].process.as_ref().map_or(0, |process| process.paused_until)
    }
}
