//! Guards with an outage grace period (C14). The lease runs out 9 s after its renewal.

use std::time::Duration;

use super::*;
use crate::shell::locks::sections::RunningSection;
use crate::shell::validity::{GuardState, Loss};

const GRACE: Duration = Duration::from_secs(60);

impl Script {
    fn guard(&self, user: char) -> &LockGuard {
        &self.guards[&user][0]
    }

    fn give_grace(&mut self, user: char) {
        self.guards.get_mut(&user).expect("a guard")[0].set_outage_grace(GRACE);
    }

    /// User 'a' holds the lock with token 5 and a grace period.
    fn hold_with_grace(&mut self) {
        self.hold_lock(5);
        self.give_grace('a');
    }

    /// The client stays disconnected until this long after its lease has run out.
    fn suspend_for(&mut self, ms: u64) {
        self.disconnect();
        self.run(9_000 + ms);
    }

    fn resume(&mut self, notices: Vec<Notice>) {
        self.stamps();
        self.connect();
        self.renew_newest(notices);
    }

    /// `None` while the guard is suspended.
    fn confirmed(&self, user: char) -> Option<Result<(), Loss>> {
        self.guard(user).confirm().now_or_never()
    }
}

#[test]
fn c14_a_suspended_guard_keeps_its_lock_and_is_valid_again_after_each_outage() {
    script(|mut script| {
        script.hold_with_grace();
        script.acquire(Exclusive, 'b');
        for _ in 0..2 {
            script.suspend_for(59_000);
            assert_eq!((script.confirmed('a'), script.guard('a').valid_for()), (None, Duration::ZERO));
            assert!(script.guard('a').lost().now_or_never().is_none());
            script.resume(revoke(5));
            assert_eq!((script.confirmed('a'), script.guard('a').valid_for().as_millis()), (Some(Ok(())), 9_000));
            assert!(script.keeps_lock() && !script.has_guard('b'));
        }
        script.drop_guards('a');
        assert!(script.is_flushing());
    });
}

#[test]
fn c14_when_the_grace_period_expires_the_loss_is_signalled_and_the_lock_is_released() {
    script(|mut script| {
        script.hold_with_grace();
        let guard = script.guards.remove(&'a').expect("a guard").remove(0);
        script.suspend_for(59_000);
        let mut lost = Box::pin(guard.lost());
        assert!(lost.as_mut().now_or_never().is_none());
        script.run_until_idle();
        script.run(1_100);
        assert!(lost.now_or_never().is_some());
        script.resume(Vec::new());
        assert_eq!(guard.confirm().now_or_never(), Some(Err(Loss::LeaseEnded)));
        assert!(script.is_flushing());
    });
}

#[test]
fn c14_a_section_keeps_its_lock_after_its_grace_period_expires() {
    script(|mut script| {
        script.hold_with_grace();
        let section = RunningSection::begin(script.guard('a'));
        script.suspend_for(59_000);
        assert!(!section.is_lost());
        script.run(1_000);
        script.resume(Vec::new());
        assert!(section.is_lost() && script.keeps_lock());
        drop(section);
        script.run_until_idle();
        assert!(script.is_flushing());
    });
}

#[test]
fn c14_a_suspended_guard_is_lost_on_a_forced_release() {
    script(|mut script| {
        script.hold_with_grace();
        script.suspend_for(1_000);
        script.resume(vec![Notice::Forced { name: name(), token: FencingToken(5) }]);
        assert_eq!(script.confirmed('a'), Some(Err(Loss::Forced)));
        script.drop_guards('a');
        assert_eq!(script.submitted()[0].1[0].1, "release 5");
    });
}

#[test]
fn c14_a_suspended_guard_is_lost_when_the_session_ends() {
    script(|mut script| {
        script.hold_with_grace();
        script.suspend_for(1_000);
        script.connect();
        script.event(renewed(Err(Refusal::SessionGone), Load::default()));
        assert_eq!(script.confirmed('a'), Some(Err(Loss::SessionLost)));
        script.drop_guards('a');
    });
}

#[test]
fn c14_an_answer_with_an_already_expired_lease_confirms_nothing() {
    script(|mut script| {
        script.hold_with_grace();
        script.suspend_for(1_000);
        script.connect();
        script.advance(9_000);
        script.renew_newest(Vec::new());
        assert_eq!(script.confirmed('a'), None);
    });
}

#[test]
fn c14_readers_join_a_resumed_reader_and_a_grant_with_a_lost_reader_is_not_cached() {
    script(|mut script| {
        script.hold_lock(5);
        script.drop_guards('a');
        script.acquire(Shared, 'a');
        script.acquire(Shared, 'b');
        script.give_grace('a');
        script.suspend_for(1_000);
        script.resume(Vec::new());
        script.acquire(Shared, 'c');
        assert_eq!(['a', 'b', 'c'].map(|user| script.is_valid(user)), [true, false, true]);
        script.drop_guards('b');
        script.drop_guards('a');
        assert!(script.keeps_lock());
        script.drop_guards('c');
        assert!(script.is_flushing());
    });
}

#[test]
fn c14_close_invalidates_a_resumed_guard_and_waits_out_its_guaranteed_validity() {
    script(|mut script| {
        script.hold_with_grace();
        script.suspend_for(1_000);
        script.resume(Vec::new());
        assert!(!script.guard('a').valid_for().is_zero());
        let mut close = script.client.close();
        assert!((&mut close).now_or_never().is_none());
        script.run_until_idle();
        assert_eq!(script.confirmed('a'), Some(Err(Loss::Closed)));
        assert!(script.keeps_lock());
        script.drop_guards('a');
        assert!(script.is_flushing());
    });
}

#[test]
fn c14_a_permit_becomes_valid_again_unless_it_was_force_released() {
    script(|mut script| {
        let mut permit = script.permit();
        permit.set_outage_grace(GRACE);
        script.suspend_for(1_000);
        assert_eq!(permit.guard_state(), GuardState::Suspended);
        script.resume(Vec::new());
        assert_eq!(permit.guard_state(), GuardState::Valid);
        script.suspend_for(1_000);
        script.resume(vec![Notice::PermitForced { name: name(), acquire: RequestNumber(1) }]);
        assert_eq!((permit.guard_state(), permit.loss()), (GuardState::Lost, Some(Loss::Forced)));
    });
}
