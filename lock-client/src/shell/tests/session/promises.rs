//! Every way in which a guard can become invalid before the time that it reported (L28).

use std::time::Duration;

use lock_protocol::PermitSize;

use super::*;
use crate::shell::permits::held::HeldPermit;
use crate::shell::validity::Loss;

impl Script {
    /// User 'a' holds the lock with token 5, and has read that its guard is valid for 9 s.
    fn hold_with_guarantee(&mut self) {
        self.hold_lock(5);
        assert_eq!(self.guards[&'a'][0].valid_for().as_millis(), 9_000);
    }

    /// Lets time pass while the server answers every keep-alive.
    fn run_renewed(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            self.run(100);
            for stamp in self.stamps() {
                self.renew(stamp, Vec::new());
            }
        }
    }

    /// The wall clock jumps forward, and the session resumes within 3 s.
    fn step_wall_clock(&mut self) {
        self.now.real_ns += 9_000 * MS;
        self.run_renewed(3_000);
        assert!(self.was_notified(SessionEvent::Resumed) && !self.is_valid('a'));
    }

    pub(super) fn keeps_lock(&mut self) -> bool {
        !self.is_flushing() && self.submitted().is_empty() && !self.is_leaving()
    }

    fn is_leaving(&self) -> bool {
        self.any_clerk(|effect| matches!(effect, ClerkEffect::Close(..)))
    }

    fn poll(&mut self, ending: &mut BoxFuture<'static, Result<(), CloseError>>) {
        assert!(ending.now_or_never().is_none());
        self.run_until_idle();
    }
}

#[test]
fn l28_after_a_wall_clock_jump_a_lock_in_use_is_kept_for_the_reported_time() {
    script(|mut script| {
        script.hold_with_guarantee();
        script.acquire(Shared, 'b');
        script.notices(revoke(5));
        script.step_wall_clock();
        script.run_renewed(5_900);
        assert!(script.keeps_lock() && !script.has_guard('b'));
        script.run_renewed(200);
        script.flush();
        assert_eq!(script.submitted()[0].1[0].1, "release 5");
    });
}

#[test]
fn l28_after_a_wall_clock_jump_a_lock_is_released_when_its_last_guard_is_dropped() {
    script(|mut script| {
        script.hold_lock(5);
        script.drop_guards('a');
        script.acquire(Shared, 'a');
        script.acquire(Shared, 'b');
        script.step_wall_clock();
        script.drop_guards('a');
        assert!(script.keeps_lock());
        script.drop_guards('b');
        assert!(script.is_flushing());
    });
}

#[test]
fn l28_a_forced_release_after_a_wall_clock_jump_is_confirmed_when_the_guard_is_dropped() {
    script(|mut script| {
        script.hold_with_guarantee();
        script.step_wall_clock();
        script.notices(vec![Notice::Forced { name: name(), token: FencingToken(5) }]);
        assert!(script.keeps_lock());
        script.drop_guards('a');
        assert_eq!(script.submitted()[0].1[0].1, "release 5");
    });
}

#[test]
fn l28_a_close_waits_until_the_guard_is_dropped_or_the_reported_time_has_passed() {
    for drops in [false, true] {
        script(move |mut script| {
            script.hold_with_guarantee();
            let mut close = script.client.close();
            script.poll(&mut close);
            script.notices(revoke(5));
            script.run_renewed(8_900);
            script.poll(&mut close);
            assert!(!script.is_valid('a') && script.keeps_lock());
            if drops {
                script.drop_guards('a')
            } else {
                script.run_renewed(200)
            }
            script.flush();
            script.poll(&mut close);
            assert!(script.is_leaving());
        });
    }
}

#[test]
fn l28_close_does_not_wait_out_the_guarantee_of_a_user_that_has_stopped() {
    script(|mut script| {
        script.hold_with_guarantee();
        script.drop_guards('a');
        script.acquire(Exclusive, 'b');
        assert!(script.guards[&'b'][0].is_valid());
        let mut close = script.client.close();
        script.poll(&mut close);
        assert!(script.is_flushing());
    });
}

#[test]
fn l28_abandoning_a_session_waits_out_the_guarantee_and_releases_nothing() {
    script(|mut script| {
        script.hold_with_guarantee();
        let mut abandon = script.client.abandon_now();
        script.poll(&mut abandon);
        script.notices(revoke(5));
        script.notices(vec![Notice::Forced { name: name(), token: FencingToken(5) }]);
        script.poll(&mut abandon);
        assert!(script.keeps_lock());
        script.drop_guards('a');
        script.poll(&mut abandon);
        assert!(script.is_leaving() && script.submitted().is_empty(), "a release would skip the recovery");
    });
}

#[test]
fn l28_abandoning_a_session_waits_for_a_hook_that_has_read_its_remaining_time() {
    script(|mut script| {
        script.hold_lock(5);
        script.drop_guards('a');
        script.notices(revoke(5));
        let reads = |effect: &_| matches!(effect, ClientEffect::Flush(call) if !call.valid_for().is_zero());
        assert!(script.any(reads));
        let mut abandon = script.client.abandon_now();
        script.poll(&mut abandon);
        assert!(!script.any(reads) && !script.is_leaving());
        script.flush();
        script.poll(&mut abandon);
        assert!(script.is_leaving() && script.submitted().is_empty());
    });
}

impl Script {
    /// A permit with token 6 and request number 1.
    pub(super) fn permit(&mut self) -> HeldPermit {
        let mut acquire = self.client.acquire_permit(&name(), PermitSize::new(1, 1).expect("a size"), true);
        assert!((&mut acquire).now_or_never().is_none());
        self.run_until_idle();
        let is_submit = |effect: &mut _| matches!(effect, ClientEffect::Clerk(ClerkEffect::Submit { .. }));
        let submit = self.effects.extract_if(.., is_submit).next();
        let Some(ClientEffect::Clerk(ClerkEffect::Submit { batch, .. })) = submit else { panic!("no request") };
        self.answer(batch, Outcome::PermitGranted { token: FencingToken(6), slot: 0 });
        acquire.now_or_never().expect("it is granted").expect("a permit").expect("it may wait")
    }
}

#[test]
fn l10_a_permit_invalidated_by_lease_expiry_stays_invalid_when_the_lease_is_renewed() {
    script(|mut script| {
        let permit = script.permit();
        script.now.real_ns += 9_000 * MS;
        script.run_renewed(3_000);
        assert!(script.was_notified(SessionEvent::Resumed) && !script.client.lease_left(script.now).is_zero());
        // This is the first time the permit is asked, so it cannot remember an earlier answer.
        assert_eq!((permit.valid_for(), permit.loss()), (Duration::ZERO, Some(Loss::LeaseEnded)));
    });
}

/// A user's thread asks for the remaining time while the clerk thread handles a renewal with a forced release.
#[test]
fn l28_a_force_released_lock_or_permit_never_reports_the_renewed_lease() {
    let run = || {
        let mut script = Script::new(LIMITS, false);
        let permit = script.permit();
        script.hold_lock(5);
        let guard = script.guards.remove(&'a').and_then(|mut guards| guards.pop()).expect("a guard");
        script.renew_newest(Vec::new());
        script.run(2_100);
        let user = shuttle::thread::spawn(move || {
            let longest = (0..4).map(|_| guard.valid_for().max(permit.valid_for())).max();
            (longest, guard, permit)
        });
        let lock = Notice::Forced { name: name(), token: FencingToken(5) };
        script.renew_newest(vec![lock, Notice::PermitForced { name: name(), acquire: RequestNumber(1) }]);
        let (longest, guard, permit) = user.join().expect("the schedule has failed");
        assert!(longest <= Some(Duration::from_millis(6_900)), "{longest:?} is beyond the old deadline");
        assert_eq!([guard.loss(), permit.loss()], [Some(Loss::Forced); 2]);
    };
    shuttle::Runner::new(shuttle::scheduler::RandomScheduler::new_from_seed(1, 100), shuttle::Config::new()).run(run);
}
