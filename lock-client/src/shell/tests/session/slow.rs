//! A cluster with slow disks or slow links.

use std::time::Duration;

use super::*;

impl Script {
    /// Lets time pass while the server answers each keep-alive and each acquire after `delay_ms`, and each status call
    /// after `status_ms`. Dials are never answered.
    fn run_slow(&mut self, ms: u64, delay_ms: u64, status_ms: u64) {
        let mut due: Vec<(u64, ClerkEvent)> = Vec::new();
        for now_ms in (0..ms).step_by(100) {
            let is_status = |effect: &mut _| matches!(effect, ClientEffect::Clerk(ClerkEffect::AskMembers));
            due.extend(self.effects.extract_if(.., is_status).map(|_| (now_ms + status_ms, ClerkEvent::Members(None))));
            let renewed = |stamp| renewed(Ok(Renewed { stamp, notices: Vec::new(), more: false }), Load::default());
            due.extend(self.stamps().into_iter().map(|stamp| (now_ms + delay_ms, renewed(stamp))));
            let grant = |(batch, _)| ClerkEvent::Submitted { session: SESSION, batch, answer: Ok(vec![granted(5)]) };
            due.extend(self.submitted().into_iter().map(|submitted| (now_ms + delay_ms, grant(submitted))));
            for (_, event) in due.extract_if(.., |(due_ms, _)| *due_ms <= now_ms) {
                self.event(event);
            }
            self.run(100);
        }
    }
}

#[test]
fn a_client_keeps_its_lock_and_its_server_when_each_answer_takes_a_third_of_the_lease() {
    script(|mut script| {
        script.hold_lock(5);
        script.run_slow(30_000, 3_300, 3_300);
        assert!(script.is_valid('a') && !script.has_left_server());
    });
}

#[test]
fn an_acquire_succeeds_when_each_commit_takes_longer_than_the_silence_timeout() {
    script(|mut script| {
        script.event(ClerkEvent::Members(Some(view(1, 1, [1, 2, 3]))));
        script.acquire(Exclusive, 'a');
        script.run_slow(30_000, 5_500, 100);
        assert!(script.has_guard('a') && script.is_valid('a'));
        assert!(!script.has_left_server() && !script.dialled.contains(&endpoint(1)));
    });
}

#[test]
fn after_a_slow_dial_the_next_one_is_allowed_twice_as_long() {
    script(|mut script| {
        script.event(ClerkEvent::Members(Some(view(1, 1, [1, 2, 3]))));
        script.disconnect();
        script.run(800);
        script.connect();
        script.effects.clear();
        script.disconnect();
        let twice = Duration::from_millis(1_600);
        assert!(script.any_clerk(
            |effect| matches!(effect, ClerkEffect::Pool(PoolEffect::Dial { timeout, .. }) if *timeout == twice)
        ));
    });
}
