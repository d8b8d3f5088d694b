//! A cluster with slow disks or slow links.

use std::time::Duration;

use super::*;

impl Script {
    /// Lets time pass while the server answers each keep-alive and each acquire after `delay_ms`. A new
    /// connection takes `dial_ms`. Returns the times at which the client left the server, ms.
    fn run_slow(&mut self, ms: u64, delay_ms: u64, dial_ms: u64) -> Vec<u64> {
        let mut due: Vec<(u64, ClerkEvent)> = Vec::new();
        let mut departures = Vec::new();
        for now_ms in (0..ms).step_by(100) {
            if self.has_left_server() {
                departures.push(now_ms);
                self.effects.clear();
                due = vec![
                    (now_ms + dial_ms, ClerkEvent::Connected),
                    (now_ms + dial_ms, ClerkEvent::Attached(Ok(vec![true]))),
                ];
            }
            let renewed = |stamp| renewed(Ok(Renewed { stamp, notices: Vec::new(), more: false }), Load::default());
            due.extend(self.stamps().into_iter().map(|stamp| (now_ms + delay_ms, renewed(stamp))));
            let grant = |(batch, _)| ClerkEvent::Submitted { session: SESSION, batch, answer: Ok(vec![granted(5)]) };
            due.extend(self.submitted().into_iter().map(|submitted| (now_ms + delay_ms, grant(submitted))));
            for (_, event) in due.extract_if(.., |(due_ms, _)| *due_ms <= now_ms) {
                self.event(event);
            }
            self.run(100);
        }
        departures
    }
}

#[test]
fn a_client_keeps_its_lock_and_its_server_when_each_commit_takes_a_third_of_the_lease() {
    script(|mut script| {
        script.use_lock(5);
        let departures = script.run_slow(30_000, 3_300, 2_000);
        assert!(script.is_valid('a'));
        // Before its first slow answer, the client cannot tell a slow server from a dead one.
        assert!(departures.iter().all(|left_ms| *left_ms < 3_300), "it left its server at {departures:?} ms");
    });
}

#[test]
fn an_acquire_succeeds_when_each_commit_takes_longer_than_the_first_timeout() {
    script(|mut script| {
        script.acquire(Exclusive, 'a');
        script.run_slow(30_000, 5_500, 100);
        assert!(script.has('a') && script.is_valid('a'));
    });
}

#[test]
fn after_a_failover_on_a_slow_link_the_first_dial_has_enough_time() {
    script(|mut script| {
        script.run(1_200);
        script.event(ClerkEvent::Members(Some((1, view(1, 1, [1, 2, 3])))));
        script.disconnect();
        let round_trip = Duration::from_millis(1_200);
        assert!(
            script.any_clerk(|effect| matches!(effect, ClerkEffect::Dial { timeout, .. } if *timeout > round_trip))
        );
    });
}
