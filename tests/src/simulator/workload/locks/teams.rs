//! Owners, quotas and access rules, and an administrator who evicts sessions, deletes marks and
//! raises the tokens.
//!
//! Quotas and denials only apply while faults are active, so that every client is served at the end.

use lock_protocol::{Command, FencingToken, LockName, Nesting, OpenWith, Quota, SessionId, SessionOptions};
use lock_server::machine::Op;

use super::LockEvent;
use super::calls::{CallRequest, Caller};
use crate::simulator::dice::{Dice, MILLION};
use crate::simulator::world::{Event, World};

/// Client identities. A client without a certificate has the empty identity.
const OWNERS: [&str; 4] = ["shop", "shop", "mail", ""];
/// A year in µs.
const YEAR_US: u64 = 31_556_952_000_000;
/// The correct wall-clock time at the start of a run, in µs since 1970.
const TODAY_US: u64 = 56 * YEAR_US;
/// Readings from incorrect clocks: 1970, 2100, 9999, and times around the limit of a raise.
const WRONG_CLOCKS_US: [u64; 6] = [0, 130 * YEAR_US, 8029 * YEAR_US, (1 << 52) - 1, 1 << 52, u64::MAX];

/// Drawn once per run from its own random source. Probabilities are per million.
#[derive(Clone, Debug)]
pub(crate) struct TeamPlan {
    /// Whether sessions have owners. If not, the cluster starts out like one running the first version.
    has_owners: bool,
    /// Interval between the administrator's actions, in µs.
    every_us: (u64, u64),
    /// Probabilities that an action is an eviction, and that an eviction does not wait for the lease.
    evicts: u64,
    evicts_now: u64,
    /// Probabilities that new rules set a quota for a resource, and that they deny a name.
    limits: u64,
    denies: u64,
    /// Probability that an action raises the tokens.
    raises: u64,
}

impl TeamPlan {
    /// Every fourth seed has an administrator.
    pub(super) fn draw(seed: u64) -> Option<TeamPlan> {
        let dice = &mut Dice::new(seed.rotate_left(29));
        (seed % 4 == 3).then(|| TeamPlan {
            has_owners: dice.chance(850_000),
            every_us: (10_000, dice.log_uniform((50_000, 300_000))),
            evicts: *dice.pick(&[10_000, 50_000, 200_000]),
            evicts_now: *dice.pick(&[0, 0, 300_000]),
            limits: *dice.pick(&[100_000, 300_000, 800_000]),
            denies: *dice.pick(&[0, 200_000, 500_000]),
            raises: *dice.pick(&[0, 50_000, 200_000, 200_000]),
        })
    }
}

/// The access rules, which all members share.
#[derive(Clone, Debug, Default)]
pub(super) struct Rules {
    /// Number of changes so far.
    pub(super) version: u64,
    /// Each owner's quota.
    pub(super) quota: Quota,
    /// Name that no client may acquire.
    denied: Option<LockName>,
}

impl Rules {
    pub(super) fn allow(&self, name: &LockName) -> bool {
        self.denied.as_ref() != Some(name)
    }

    /// Removes all quotas and denials.
    pub(super) fn lift(&mut self) {
        if self.version > 0 {
            *self = Rules { version: self.version + 1, ..Rules::default() };
        }
    }

    fn deny(&self, command: &Command) -> bool {
        matches!(command, Command::Acquire { .. } | Command::AcquireAll { .. } | Command::AcquirePermit { .. })
            && !command.names().all(|name| self.allow(name))
    }
}

/// The owner for a nonce or a client number.
pub(super) fn owner_of(number: usize) -> String {
    OWNERS[number % OWNERS.len()].to_owned()
}

impl World {
    /// The op that a member logs for a call under the current rules.
    pub(super) fn under_rules(&self, op: Op) -> Op {
        let has_owners = self.plan.locks.teams.as_ref().is_some_and(|plan| plan.has_owners);
        let rules = &self.locks.rules;
        match (op, rules.quota.lock_entries) {
            (Op::Open(open), _) if has_owners => {
                self.under_rules(Op::OpenWith(OpenWith { open, options: SessionOptions::default() }))
            }
            (Op::OpenWith(open), _) if has_owners => {
                Op::OpenAs { owner: owner_of(open.open.nonce as usize), open, quota: rules.quota.sessions }
            }
            (Op::Request { session, request, .. }, _) if rules.deny(&request.command) => {
                Op::Withdraw { session, request }
            }
            (Op::Request { session, floor, request }, Some(quota)) => {
                Op::RequestWithin { session, floor, request, quota }
            }
            // Values are rare and small, so they would hardly ever reach the full quota.
            (Op::Publish(publish), Some(quota)) => Op::PublishWithin { publish, quota: quota / 8 },
            (op, _) => op,
        }
    }

    /// Performs the administrator's action, and schedules the next one.
    pub(super) fn on_administrator(&mut self) {
        if !self.faults_enabled {
            return;
        }
        let Some(plan) = self.plan.locks.teams.clone() else { return };
        let wait = self.feature_dice.log_uniform(plan.every_us);
        self.schedule(wait, Event::Lock(LockEvent::Administrator));
        let session = self.draw_session();
        let parent = self.draw_session();
        let dice = &mut self.feature_dice;
        let name = dice.pick(&self.locks.names).clone();
        let op = match dice.below(8) {
            0..3 if !self.invariants.locks.has_level_7 && dice.chance(plan.raises) => {
                return self.call(Caller::Operator, CallRequest::Op(Op::EnableLevel7));
            }
            _ if dice.chance(plan.raises) => return self.raise_tokens(),
            _ if dice.chance(plan.evicts) => Op::Evict { session, now: dice.chance(plan.evicts_now) },
            0..4 if self.locks.rules.version == 0 => Op::EnablePermits,
            0 => Op::SetParent(Nesting { session, parent }),
            1 => {
                let job = self.invariants.ledger.reference().locks().and_then(|machine| machine.job(&name));
                Op::DeleteMark { name, token: job.map_or(FencingToken(0), |job| job.run.token) }
            }
            2 => {
                let prefix = (*dice.pick(&["", "lock/1", "none/"])).to_owned();
                Op::DeleteMarks { prefix, after: dice.chance(MILLION / 2).then_some(name) }
            }
            _ => return self.change_rules(&plan, name),
        };
        self.call(Caller::Operator, CallRequest::Op(op));
    }

    /// Raises the tokens to a single clock's reading. A real server consults a majority of the clocks, but any floor
    /// must be safe at any time.
    pub(super) fn raise_tokens(&mut self) {
        let dice = &mut self.feature_dice;
        let floor = if dice.chance(MILLION / 4) {
            *dice.pick(&WRONG_CLOCKS_US)
        } else {
            TODAY_US + self.now - dice.log_uniform((1, 60_000_000))
        };
        self.call(Caller::Operator, CallRequest::Op(Op::RaiseTokens { floor }));
    }

    /// A new quota may be below the current usage.
    fn change_rules(&mut self, plan: &TeamPlan, name: LockName) {
        let dice = &mut self.feature_dice;
        let clients = self.plan.locks.clients as u64;
        let mut limit = |most| dice.chance(plan.limits).then(|| dice.between((0, most)));
        let quota =
            Quota { sessions: limit(4 * clients), lock_entries: limit(8 * clients), marks: limit(2), watches: None };
        let denied = dice.chance(plan.denies).then_some(name);
        self.locks.rules = Rules { version: self.locks.rules.version + 1, quota, denied };
    }

    /// A live session, if there is one.
    fn draw_session(&mut self) -> SessionId {
        let sessions: Vec<SessionId> = self.invariants.locks.sessions.keys().copied().collect();
        self.feature_dice.pick_or_none(&sessions).copied().unwrap_or(SessionId(1))
    }
}
