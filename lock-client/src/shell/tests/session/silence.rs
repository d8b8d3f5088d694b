//! A server that is late or silent (L32). The lease is 10 s, so a connection is silent after 2 s.

use super::*;

/// Runs a script whose primary, member 1, has reported its view and renewed the lease.
fn connected(run: impl Fn(Script) + Send + Sync + 'static) {
    script(move |mut script| {
        script.event(ClerkEvent::Members(Some((1, view(1, 1, [1, 2, 3])))));
        script.renew_newest(Vec::new());
        script.effects.clear();
        run(script);
    });
}

impl Script {
    /// Sends an acquire, and waits until the connection is silent. The other members have not welcomed the client.
    fn fall_silent(&mut self) {
        self.acquire(Exclusive, 'a');
        self.run(1_999);
        assert!(!self.is_searching() && !self.dialled.contains(&endpoint(1)));
        self.run(2);
        assert!(self.is_searching() && self.dialling.contains(&endpoint(1)) && !self.has_left_server());
    }

    fn is_searching(&self) -> bool {
        self.any_clerk(|effect| matches!(effect, ClerkEffect::Pool(PoolEffect::Report(_))))
    }

    fn has_closed(&self, port: u16) -> bool {
        self.any_clerk(|effect| matches!(effect, ClerkEffect::Pool(PoolEffect::Close(to)) if *to == endpoint(port)))
    }

    fn is_served(&self) -> bool {
        self.any_clerk(|effect| matches!(effect, ClerkEffect::Serve))
    }
}

#[test]
fn l32_an_answer_on_the_silent_connection_counts_and_ends_the_search() {
    connected(|mut script| {
        script.fall_silent();
        script.end_dial(endpoint(1), PoolEvent::Welcomed);
        let batch = script.submitted()[0].0;
        script.answer(batch, granted(5));
        assert!(script.has('a') && !script.has_left_server());
        assert!(script.dialling.is_empty() && script.has_closed(1) && !script.is_served());
        assert_eq!(script.answer_attach(|_| Ok(vec![true])), (None, vec![SESSION]));
        assert!(script.is_served());
    });
}

#[test]
fn l32_a_second_connection_replaces_the_silent_one_only_after_its_attach() {
    connected(|mut script| {
        script.fall_silent();
        let (_, requests) = script.submitted().remove(0);
        script.end_dial(endpoint(1), PoolEvent::Welcomed);
        assert!(!script.has_left_server());
        script.attach();
        assert!(script.has_left_server() && script.is_served() && script.dialling.is_empty());
        assert_eq!(script.submitted()[0].1, requests);
    });
}

#[test]
fn l32_a_search_keeps_its_attempts_when_the_silent_connection_breaks() {
    connected(|mut script| {
        script.fall_silent();
        script.end_dial(endpoint(2), PoolEvent::Welcomed);
        script.disconnect();
        script.attach();
        assert!(script.is_served());
        assert_eq!(script.dialled, [2, 3, 1].map(endpoint));
    });
}

#[test]
fn l16_an_attach_that_succeeds_after_its_search_is_undone() {
    connected(|mut script| {
        script.fall_silent();
        script.end_dial(endpoint(2), PoolEvent::Welcomed);
        script.notices(Vec::new());
        script.attach();
        script.event(ClerkEvent::AttachedAt { endpoint: endpoint(2), answer: Ok(vec![true]) });
        assert!(script.has_closed(2) && !script.has_left_server());
        assert_eq!(script.answer_attach(|_| Ok(vec![true])), (None, vec![SESSION]));
    });
}

#[test]
fn l32_a_server_that_answers_only_status_calls_is_left_after_eight_keep_alives() {
    connected(|mut script| {
        let mut keep_alives = 0;
        while !script.has_left_server() {
            assert!(!script.is_searching() && keep_alives <= 8);
            script.run_awake(100);
            keep_alives += script.stamps().len();
        }
        assert_eq!(keep_alives, 8);
    });
}

#[test]
fn l32_the_status_call_gets_its_time_after_a_pause_of_the_client() {
    connected(|mut script| {
        script.acquire(Exclusive, 'a');
        script.advance(5_000);
        script.settle();
        script.run(999);
        assert!(!script.is_searching());
        script.run(2);
        assert!(script.is_searching());
    });
}

#[test]
fn l32_a_first_attach_without_an_answer_leads_to_a_search_beside_it() {
    let run = || {
        let mut script = Script::unattached(LIMITS, true, 10_000);
        script.run(2_001);
        assert!(script.is_searching() && !script.has_left_server());
    };
    shuttle::check_random(run, 1);
}

#[test]
fn a_client_asks_the_next_member_after_three_answers_of_one_that_does_not_serve() {
    connected(|mut script| {
        script.acquire(Exclusive, 'a');
        script.run(151);
        script.welcome();
        for _ in 0..3 {
            assert_eq!(script.dialling, []);
            assert_eq!(script.answer_question(view(1, 1, [1, 2, 3]), false), endpoint(2));
            script.run(100);
        }
        assert_eq!(script.dialling, [endpoint(3)]);
    });
}

#[test]
fn a_refusal_closes_a_connection_only_if_its_address_may_lead_to_another_host() {
    script(|mut script| {
        script.disconnect();
        script.welcome();
        assert_eq!(script.refuse_attach(Refusal::ViewChanging), Some(endpoint(1)));
        assert!(script.has_closed(1), "no primary has reported this address");
    });
    connected(|mut script| {
        script.disconnect();
        script.welcome();
        let end_ns = script.now.boot_ns + 5_000 * MS;
        while script.now.boot_ns < end_ns + 1_000 * MS && !script.has_closed(2) {
            if script.any_clerk(|effect| matches!(effect, ClerkEffect::AttachAt(..))) {
                script.refuse_attach(Refusal::ViewChanging);
            } else if script.dialling.is_empty() {
                script.run(10);
            } else {
                script.fail_dial();
            }
        }
        assert!(script.has_closed(2) && script.now.boot_ns >= end_ns, "it has refused for half of the lease");
    });
}
