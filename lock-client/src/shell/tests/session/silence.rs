//! A server that is late or silent (L32). The lease is 10 s, so a connection is silent after 2 s.

use super::*;

/// Runs a script whose primary, member 1, has reported its view and renewed the lease.
fn connected(run: impl Fn(Script) + Send + Sync + 'static) {
    script(move |mut script| {
        script.event(ClerkEvent::Members(Some(view(1, 1, [1, 2, 3]))));
        script.renew_newest(Vec::new());
        script.effects.clear();
        run(script);
    });
}

impl Script {
    /// Sends an acquire, and waits until the connection is silent and its member is dialled again. The other members
    /// have not welcomed the client.
    fn fall_silent(&mut self) {
        self.acquire(Exclusive, 'a');
        self.run(1_999);
        assert!(!self.is_disconnected());
        assert_eq!(self.dialled, [2, 3].map(endpoint));
        self.run(200);
        assert!(self.is_disconnected() && self.dialling().contains(&endpoint(1)) && !self.has_left_server());
    }

    /// The current connection answers all calls.
    fn recover(&mut self) {
        let batch = self.submitted()[0].0;
        self.answer(batch, granted(5));
        self.event(ClerkEvent::Members(None));
    }

    fn is_disconnected(&self) -> bool {
        self.any_clerk(|effect| matches!(effect, ClerkEffect::Searching(_)))
    }

    fn is_served(&self) -> bool {
        self.any_clerk(|effect| matches!(effect, ClerkEffect::Serve))
    }
}

#[test]
fn l32_answers_on_the_silent_connection_count_and_end_the_search() {
    connected(|mut script| {
        script.fall_silent();
        script.welcome_at(1);
        script.recover();
        assert!(script.has_guard('a') && !script.has_left_server() && !script.is_served());
        assert_eq!((script.spares(), script.dialling()), (vec![], vec![endpoint(2), endpoint(3)]));
        assert_eq!(script.answer_attach(|_| Ok(vec![true])), (None, vec![SESSION]));
        assert!(script.is_served());
    });
}

#[test]
fn l32_a_slow_attach_after_a_silence_starts_no_further_search() {
    connected(|mut script| {
        script.fall_silent();
        script.recover();
        script.welcome_at(2);
        script.run_answering_status(1_000);
        assert!(!script.is_greeting());
    });
}

#[test]
fn a_silent_connection_that_recovers_without_sessions_serves_the_waiting_opens() {
    connected(|mut script| {
        script.fall_silent();
        script.client.abandon(script.now);
        script.run_until_idle();
        script.recover();
        assert_eq!(script.attach(), []);
        assert!(script.is_served());
    });
}

#[test]
fn l32_a_slow_renewal_extends_the_timeout_of_renewals_already_in_flight() {
    connected(|mut script| {
        script.run_answering_status(4_500);
        let [first, _second] = script.stamps()[..] else { panic!("two renewals are unanswered") };
        script.renew(first, Vec::new());
        script.welcome_at(2);
        script.run_answering_status(4_500);
        assert!(!script.is_greeting());
        script.run_answering_status(500);
        assert!(script.is_greeting(), "the second has taken twice as long as the first");
    });
}

#[test]
fn l32_a_second_connection_replaces_the_silent_one_only_after_its_attach() {
    connected(|mut script| {
        script.fall_silent();
        let (_, requests) = script.submitted().remove(0);
        script.welcome_at(1);
        assert!(!script.has_left_server());
        script.attach();
        assert!(script.has_left_server() && script.is_served());
        assert_eq!((script.spares(), script.dialling()), (vec![], vec![]));
        assert_eq!(script.submitted()[0].1, requests);
    });
}

#[test]
fn l32_a_search_keeps_its_greetings_when_the_silent_connection_breaks() {
    connected(|mut script| {
        script.fall_silent();
        script.welcome_at(2);
        script.disconnect();
        script.attach();
        assert!(script.is_served());
        assert_eq!(script.dialled, [2, 3, 1].map(endpoint));
    });
}

#[test]
fn l32_the_answer_to_a_greeting_is_ignored_after_its_search_has_ended() {
    connected(|mut script| {
        script.acquire(Exclusive, 'a');
        script.run(151);
        script.welcome_at(2);
        script.recover();
        assert!(!script.is_disconnected());
        script.answer_greeting(2, Ok(vec![false]));
        assert_eq!((script.current.member, script.spares()), (1, vec![2]));
        assert!(script.is_valid('a'));
    });
}

#[test]
fn l32_a_server_that_answers_only_status_calls_is_left_after_eight_keep_alives() {
    connected(|mut script| {
        let mut keep_alives = 0;
        while !script.has_left_server() {
            assert!(!script.is_disconnected() && keep_alives <= 8);
            script.run_answering_status(100);
            keep_alives += script.stamps().len();
        }
        assert_eq!((keep_alives, script.spares()), (8, vec![]));
    });
}

#[test]
fn l32_the_status_call_gets_its_full_timeout_after_a_client_pause() {
    connected(|mut script| {
        script.acquire(Exclusive, 'a');
        script.advance(5_000);
        script.run_until_idle();
        script.run(999);
        assert!(!script.is_disconnected());
        script.run(2);
        assert!(script.is_disconnected());
    });
}

#[test]
fn l32_an_unanswered_first_attach_starts_a_parallel_search() {
    let run = || {
        let mut script = Script::unattached(LIMITS, true, 10_000);
        script.run(2_001);
        assert!(script.is_disconnected() && !script.has_left_server());
    };
    shuttle::check_random(run, 1);
}

#[test]
fn l32_members_that_accept_the_sessions_and_then_fail_are_tried_after_a_pause() {
    connected(|mut script| {
        for _ in 0..2 {
            script.event(ClerkEvent::Mail(Err(Refusal::ViewChanging)));
            script.run(13);
            script.attach();
        }
        script.event(ClerkEvent::Mail(Err(Refusal::ViewChanging)));
        script.run(24);
        assert!(!script.is_greeting());
        script.run(2);
        assert!(script.is_greeting());
    });
}
