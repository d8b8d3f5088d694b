//! The connection: attaching sessions, sharing it, and leaving it.

use std::time::Duration;

use lock_protocol::KeepAlive;

use super::*;
use crate::shell::simulated::Companion;

impl Script {
    /// Opens and attaches additional sessions, numbered from 100.
    fn open_extra_sessions(&mut self, count: u64) -> Vec<Companion> {
        let mut all = Vec::new();
        for id in 100..100 + count {
            let session = Session::opened(Opened { session: SessionId(id), lease_ms: 10_000 }, self.now);
            all.push(
                self.client.add_companion((session.expect("a lease that the protocol allows"), id.into()), LIMITS),
            );
        }
        self.run_until_idle();
        self.attach();
        all
    }

    /// The keep-alive messages since the last call.
    fn renewals(&mut self) -> Vec<Vec<KeepAlive>> {
        let mut all = Vec::new();
        self.effects.retain(|effect| {
            let ClientEffect::Clerk(ClerkEffect::Renew(keep_alives)) = effect else { return true };
            all.push(keep_alives.clone());
            false
        });
        all
    }

    /// Answers all keep-alives, and returns the number of messages that carried them.
    fn renew_all(&mut self, answer: impl Fn(KeepAlive) -> Result<Renewed, Refusal>) -> usize {
        let messages = self.renewals();
        for message in &messages {
            let answers = message.iter().map(|keep_alive| (keep_alive.session, answer(*keep_alive))).collect();
            self.event(renewed_all(answers, Load::default()));
        }
        messages.len()
    }
}

fn granted_lease(KeepAlive { stamp, .. }: KeepAlive) -> Result<Renewed, Refusal> {
    Ok(Renewed { stamp, notices: Vec::new(), more: false })
}

#[test]
fn l30_no_session_sends_on_a_new_connection_before_all_are_attached() {
    script(|mut script| {
        let _companions = script.open_extra_sessions(2);
        script.disconnect();
        script.effects.clear();
        script.welcome();
        script.acquire(Exclusive, 'a');
        assert!(script.submitted().is_empty() && script.renewals().is_empty());
        assert_eq!(script.attach(), [7, 100, 101].map(SessionId));
        assert_eq!(script.submitted().len(), 1);
    });
}

#[test]
fn a_rejected_attach_leads_to_the_primary_and_an_unanswered_one_to_the_next_server() {
    script(|mut script| {
        script.disconnect();
        script.welcome();
        script.reject_attach(Refusal::NotPrimary { hint: Some("h:3".into()) });
        assert_eq!(script.last_dial(), endpoint(3));
        script.welcome();
        script.run(1_100);
        assert_eq!(script.dialling(), [], "a member has named this one");
        script.run(3_000);
        assert!(!script.dialling().is_empty());
        script.answer_greeting(3, Ok(vec![true]));
        assert_eq!(script.dialling(), [], "the late answer has ended the search");
    });
}

#[test]
fn a_client_moves_to_the_successor_when_the_primary_stops_sending_notices() {
    script(|mut script| {
        script.event(ClerkEvent::Mail(Err(Refusal::NotPrimary { hint: Some("h:3".into()) })));
        assert_eq!(script.last_dial(), endpoint(3));
    });
}

#[test]
fn l31_an_answer_renews_or_ends_only_the_session_that_it_names() {
    script(|mut script| {
        let companions = script.open_extra_sessions(3);
        script.renew_all(granted_lease);
        script.run(2_100);
        let (named, others): (Vec<_>, Vec<_>) =
            script.renewals().concat().into_iter().partition(|sent| sent.session.0 == 101);
        let answer = |script: &mut Script, sent: Vec<KeepAlive>| {
            let answers = sent.into_iter().map(|sent| (sent.session, granted_lease(sent))).collect();
            script.event(renewed_all(answers, Load::default()));
        };
        answer(&mut script, named);
        let left_ms: Vec<_> = companions.iter().map(|companion| companion.lease_left().as_millis()).collect();
        assert_eq!(left_ms, [6_900, 8_900, 6_900], "all have sent the same stamp");
        answer(&mut script, others);
        for _ in 0..10 {
            script.run(1_000);
            script.renew_all(|keep_alive| match keep_alive.session.0 {
                100 => Err(Refusal::SessionGone),
                _ => granted_lease(keep_alive),
            });
        }
        assert_eq!(
            companions.iter().map(Companion::stage).collect::<Vec<_>>(),
            [Stage::Lost, Stage::Open, Stage::Open]
        );
        assert!(!script.has_left_server() && !companions[1].lease_left().is_zero());
        script.disconnect();
        script.welcome();
        script.answer_attach(|_| Ok(vec![false, true, true]));
        assert_eq!((script.client.stage(), companions[2].stage()), (Stage::Lost, Stage::Open));
    });
}

#[test]
fn the_keep_alives_of_sessions_that_began_at_different_times_share_few_messages() {
    script(|mut script| {
        let mut companions = Vec::new();
        for id in 100..300 {
            let session = Session::opened(Opened { session: SessionId(id), lease_ms: 10_000 }, script.now);
            companions.push(script.client.add_companion((session.expect("an allowed lease"), id.into()), LIMITS));
            script.run_until_idle();
            script.attach();
            script.renew_all(granted_lease);
            script.run(10);
        }
        let mut messages = 0;
        for _ in 0..100 {
            script.run(100);
            messages += script.renew_all(granted_lease);
        }
        assert!(messages <= 21, "{messages} messages in a lease");
        assert!(companions.iter().all(|companion| companion.lease_left() > Duration::from_secs(6)));
    });
}

#[test]
fn sessions_take_turns_when_the_connection_has_no_room_for_their_requests() {
    script(|mut script| {
        let companions = script.open_extra_sessions(100);
        let mut acquires: Vec<_> = companions.iter().map(|companion| companion.acquire(&name(), Shared)).collect();
        for acquire in &mut acquires {
            assert!(acquire.now_or_never().is_none());
        }
        script.run_until_idle();
        let mut served = Vec::new();
        while served.len() < companions.len() {
            let is_submit = |effect: &mut _| matches!(effect, ClientEffect::Clerk(ClerkEffect::Submit { .. }));
            let sent: Vec<_> = script.effects.extract_if(.., is_submit).collect();
            assert!((1..=32).contains(&sent.len()), "{} submissions under way", sent.len());
            for effect in sent {
                let ClientEffect::Clerk(ClerkEffect::Submit { batch, submission }) = effect else { continue };
                served.push(submission.session);
                script.event(ClerkEvent::Submitted {
                    session: submission.session,
                    batch,
                    answer: Ok(vec![granted(5)]),
                });
            }
        }
        assert!(served.is_sorted(), "{served:?}");
        assert!(acquires.into_iter().all(|acquire| acquire.now_or_never().is_some_and(|guard| guard.is_ok())));
    });
}

#[test]
fn a_release_gets_the_next_turn_while_other_sessions_wait_for_room_for_their_acquires() {
    script(|mut script| {
        script.hold_lock(5);
        let companions = script.open_extra_sessions(100);
        let mut acquires: Vec<_> = companions.iter().map(|companion| companion.acquire(&name(), Shared)).collect();
        for acquire in &mut acquires {
            assert!(acquire.now_or_never().is_none());
        }
        script.run_until_idle();
        script.notices(revoke(5));
        script.drop_guards('a');
        script.flush();
        let batch = script.submitted()[0].0;
        script.event(ClerkEvent::Submitted { session: SessionId(100), batch, answer: Ok(vec![Outcome::Queued]) });
        assert_eq!(script.submitted()[0].1, [(2, "release 5".to_owned())]);
    });
}

#[test]
fn l32_a_client_that_loses_a_primary_with_many_clients_delays_its_first_dial_and_its_retries() {
    script(|mut script| {
        let stamp = script.stamps()[0];
        let answer = Ok(Renewed { stamp, notices: Vec::new(), more: false });
        script.event(renewed(answer, Load { spread_ms: 60_000, is_crowded: false }));
        script.event(ClerkEvent::Members(Some(view(1, 1, [1, 2, 3]))));
        script.client.set_lot(0.5);
        script.disconnect();
        script.run(999);
        assert_eq!(script.dialled.len(), 0);
        script.run(2);
        assert_eq!(script.dialled.len(), 1, "the spread is at most a fifth of the lease");
        script.fail_dial();
        assert_eq!(script.dialled.len(), 2, "it waits only once");
        script.run(2_900);
        assert_eq!(script.dialled.len(), 2);
    });
}

#[test]
fn an_idle_client_dials_the_successor_when_its_keep_alive_is_answered_late() {
    script(|mut script| {
        script.event(ClerkEvent::Members(Some(view(1, 1, [1, 2, 3]))));
        script.run(1_140);
        assert_eq!(script.dialled, []);
        script.run(20);
        assert_eq!(script.dialled, [endpoint(2)]);
    });
}

#[test]
fn l30_a_session_that_the_search_has_not_offered_is_attached_before_the_server_serves() {
    script(|mut script| {
        script.disconnect();
        script.welcome();
        let session = Session::opened(Opened { session: SessionId(100), lease_ms: 10_000 }, script.now);
        let _late = script.client.add_companion((session.expect("an allowed lease"), 100), LIMITS);
        script.effects.retain(|effect| matches!(effect, ClientEffect::Clerk(ClerkEffect::AttachAt(..))));
        assert_eq!(script.attach(), [SESSION]);
        assert!(!script.any_clerk(|effect| matches!(effect, ClerkEffect::Serve)));
        assert_eq!(script.attach(), [SessionId(100)]);
        assert!(script.any_clerk(|effect| matches!(effect, ClerkEffect::Serve)));
    });
}

#[test]
fn a_server_that_is_too_busy_to_attach_a_session_is_asked_again() {
    script(|mut script| {
        script.disconnect();
        script.welcome();
        script.reject_attach(Refusal::Busy("full".into()));
        assert!(!script.any_clerk(|effect| matches!(effect, ClerkEffect::AttachAt(..))) && script.dialled.len() == 1);
        script.run(25);
        assert_eq!(script.attach(), [SESSION]);
    });
}
