//! The network. It can lose, duplicate, delay and reorder messages, and cut each link in each
//! direction.

use super::dice::Dice;
use super::plan::{Fault, NetworkPlan};

/// Links between members, by index.
#[derive(Debug)]
pub(crate) struct Network {
    members: usize,
    plan: NetworkPlan,
    /// `blocked[from * members + to]`.
    blocked: Vec<bool>,
    flapping: Option<(usize, usize)>,
    /// No loss, no duplicates, no delays.
    calm: bool,
    /// Additional delay between members in µs, which applies even while the network is calm.
    pub(crate) slow_us: Option<(u64, u64)>,
}

/// Arrival times of the copies of a message, in µs from now. The message is lost if both are
/// `None`.
pub(crate) type Arrivals = [Option<u64>; 2];

impl Network {
    pub(crate) fn new(members: usize, plan: NetworkPlan) -> Self {
        Network { members, plan, blocked: vec![false; members * members], flapping: None, calm: false, slow_us: None }
    }

    /// Decides what happens to a message between two members.
    pub(crate) fn arrivals(&mut self, dice: &mut Dice, from: usize, to: usize) -> Arrivals {
        let flaps = self.flapping.is_some_and(|(a, b)| (a, b) == (from, to) || (b, a) == (from, to));
        if self.blocked[from * self.members + to] || (flaps && dice.chance(500_000)) {
            return [None, None];
        }
        let slow_us = self.slow_us.map_or(0, |range| dice.between(range));
        self.client_arrivals(dice).map(|arrival| Some(arrival? + slow_us))
    }

    /// Decides what happens to a message to or from a client.
    pub(crate) fn client_arrivals(&mut self, dice: &mut Dice) -> Arrivals {
        let plan = &self.plan;
        if self.calm {
            return [Some(dice.between(plan.delay_us)), None];
        }
        let delay = |dice: &mut Dice| {
            dice.between(plan.delay_us) + if dice.chance(plan.late) { dice.log_uniform(plan.late_us) } else { 0 }
        };
        if dice.chance(plan.loss) {
            return [None, None];
        }
        let first = delay(dice);
        let second = dice.chance(plan.duplicate).then(|| delay(dice) + dice.below(first + 1));
        [Some(first), second]
    }

    /// Whether another member immediately notices that a process has died.
    pub(crate) fn notices_death(&self, dice: &mut Dice, from: usize, to: usize) -> bool {
        !self.blocked[from * self.members + to] && dice.chance(self.plan.unreachable)
    }

    /// Restores all links and ends all random faults.
    pub(crate) fn end_all_faults(&mut self) {
        self.heal();
        self.calm = true;
    }

    pub(crate) fn heal(&mut self) {
        self.blocked.fill(false);
        self.flapping = None;
    }

    /// Whether a call and its answer can pass between two members.
    pub(crate) fn connects(&self, one: usize, other: usize) -> bool {
        !self.blocked[one * self.members + other] && !self.blocked[other * self.members + one]
    }

    pub(crate) fn isolate(&mut self, one: usize) {
        for other in (0..self.members).filter(|other| *other != one) {
            self.blocked[one * self.members + other] = true;
            self.blocked[other * self.members + one] = true;
        }
    }

    pub(crate) fn cut(&mut self, dice: &mut Dice, fault: Fault) {
        let members = self.members;
        let one = dice.index(members);
        let side = dice.number();
        let in_side = |member: usize| side >> member & 1 == 1;
        for from in 0..members {
            for to in 0..members {
                let cut = match fault {
                    Fault::Isolate => from == one || to == one,
                    Fault::OneWay => dice.chance(300_000),
                    Fault::Split => in_side(from) != in_side(to),
                    // Rotated, so that each member is sometimes at an end of the chain.
                    Fault::Chain => ((from + one) % members).abs_diff((to + one) % members) > 1,
                    _ => self.blocked[from * members + to],
                };
                self.blocked[from * members + to] = cut && from != to;
            }
        }
        if fault == Fault::Flap && members > 1 {
            self.flapping = Some((one, (one + 1 + dice.index(members - 1)) % members));
        }
    }
}
