//! Scripts for a user whose acquire is queued.

use lock_protocol::{SessionWaits, WaitsVersion};

use super::*;

impl Script {
    /// User `a` waits with request 1.
    fn queue(&mut self) {
        self.acquire(Exclusive, 'a');
        let batch = self.submitted()[0].0;
        self.answer(batch, Outcome::Queued);
    }

    /// Answers one keep-alive with this version, and waits for the next one.
    fn renew_at(&mut self, version: u64) {
        let stamp = self.stamps().pop().expect("one was sent");
        let answers = vec![(SESSION, Ok(Renewed { stamp, notices: Vec::new(), more: false }))];
        let renewed = RenewedSessions { answers, load: Load::default() };
        self.event(ClerkEvent::Renewed(Ok(RenewedWaits { renewed, versions: vec![Some(WaitsVersion(version))] })));
        self.run_answering_status(2000);
    }

    /// The number of list requests since the last call.
    fn list_request_count(&mut self) -> usize {
        self.effects.extract_if(.., |effect| matches!(effect, ClientEffect::Clerk(ClerkEffect::ListWaits(_)))).count()
    }

    fn answer_list(&mut self, version: u64, waiting: &[u64]) {
        assert_eq!(self.list_request_count(), 1);
        let waiting = waiting.iter().copied().map(RequestNumber).collect();
        let waits = SessionWaits { version: WaitsVersion(version), below: RequestNumber(9), waiting };
        self.event(ClerkEvent::Waits(SESSION, Ok(waits)));
    }

    fn repeated(&mut self) -> BatchId {
        let [(batch, requests)] = &self.submitted()[..] else { panic!("the client has not sent one submission") };
        assert_eq!(*requests, [(1, "acquire exclusive".to_owned())]);
        *batch
    }
}

#[test]
fn l11_an_idle_waiter_causes_no_request_and_a_failover_causes_one_list_request() {
    script(|mut script| {
        script.renew_at(1);
        assert_eq!(script.list_request_count(), 0, "no user waits");
        script.queue();
        script.renew_at(2);
        script.answer_list(2, &[1]);
        for _ in 0..10 {
            script.renew_at(2);
        }
        assert_eq!(script.list_request_count(), 0);
        script.disconnect();
        script.connect();
        script.answer_list(2, &[1]);
        assert!(script.submitted().is_empty());
    });
}

#[test]
fn l11_an_acquire_missing_from_the_list_is_resent_until_it_is_answered() {
    script(|mut script| {
        script.queue();
        script.renew_at(1);
        script.answer_list(1, &[1]);
        script.renew_at(2);
        script.answer_list(2, &[2]);
        let batch = script.repeated();
        script.event(ClerkEvent::Submitted { session: SESSION, batch, answer: Err(Refusal::Busy(String::new())) });
        script.renew_at(2);
        script.answer_list(2, &[2]);
        let batch = script.repeated();
        script.answer(batch, granted(5));
        script.renew_at(3);
        assert!(script.has_guard('a') && script.list_request_count() == 0);
    });
}

#[test]
fn l11_empty_notices_start_a_check_and_a_busy_server_is_asked_again_after_a_pause() {
    script(|mut script| {
        script.queue();
        script.notices(Vec::new());
        script.event(ClerkEvent::Waits(SESSION, Err(Refusal::Busy(String::new()))));
        assert_eq!(script.list_request_count(), 1);
        script.run(50);
        assert_eq!(script.list_request_count(), 1);
    });
}

#[test]
fn a_rejected_resend_fails_the_wait_with_its_message_and_cancels_the_acquire() {
    for outcome in [Outcome::Denied { reason: "the text".into() }, Outcome::LimitReached { limit: "the text".into() }] {
        script(move |mut script| {
            script.queue();
            script.renew_at(1);
            script.answer_list(1, &[]);
            let batch = script.repeated();
            script.answer(batch, outcome.clone());
            assert!(script.errors[&'a'].to_string().contains("the text"));
            assert_eq!(script.submitted()[0].1, [(2, "cancel 1".to_owned())]);
        });
    }
}

#[test]
fn a_session_with_a_long_lease_renews_every_three_seconds_only_while_it_waits() {
    let test = || {
        let mut script = Script::with_lease(LIMITS, true, 3_600_000);
        script.renew_newest(Vec::new());
        script.run(4000);
        assert!(script.stamps().is_empty());
        script.queue();
        script.renew_newest(Vec::new());
        script.run(2900);
        assert!(script.stamps().is_empty());
        script.run(200);
        assert_eq!(script.stamps().len(), 1);
    };
    shuttle::check_random(test, 1);
}
