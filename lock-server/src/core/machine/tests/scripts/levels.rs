//! The first op of a view.

use super::*;
use crate::machine::level;

const NOW_US: u64 = 1_798_000_000_000_000;

impl Script {
    /// Begins a view as a primary does, and returns whether that needed an op.
    fn begin_view(&mut self, wants_clock_tokens: bool, time_us: u64) -> bool {
        let Some(op) = self.machine.first_op_of_view(wants_clock_tokens, time_us) else { return false };
        assert_eq!(self.apply(&op), Reply::Enabled);
        assert_eq!(self.machine.needed_revision(), level::RESERVATIONS);
        true
    }
}

#[test]
fn l36_a_new_cluster_follows_its_setting_even_if_its_first_views_executed_nothing() {
    for wants_clock_tokens in [false, true] {
        let mut script = Script::new();
        script.op += 3; // Barriers take positions in the log, but do not reach the machine.
        assert!(script.begin_view(wants_clock_tokens, NOW_US));
        assert_eq!(script.open(1, 60_000).0 > NOW_US, wants_clock_tokens);
    }
}

#[test]
fn l36_an_old_store_reaches_level_10_with_its_holders_and_its_small_tokens() {
    for old_op in [Op::Sweep, Op::EnablePermits, Op::EnableTeams, Op::EnableLevel7] {
        let mut script = Script::new();
        script.apply(&old_op);
        let session = script.open(1, 60_000);
        let held = token(&script.acquire(session, "a", X));
        assert!(script.begin_view(true, NOW_US));
        assert!(!script.begin_view(true, NOW_US), "later views need no op");
        assert_eq!(script.machine.holders_of(&name("a")), [session]);
        assert_eq!(token(&script.acquire(session, "b", X)).0, held.0 + 2);
    }
}

#[test]
fn l36_every_view_raises_clock_tokens_whatever_the_setting_and_the_level() {
    let mut script = Script::new();
    script.apply(&Op::RaiseTokens { floor: NOW_US });
    for time_us in [NOW_US + 1000, NOW_US + 2000] {
        assert!(script.begin_view(false, time_us));
        assert_eq!(script.machine.applied_op(), time_us);
    }
}
