//! The spare connections of a client whose primary has 15,000 TLS clients (L32). The lease is 15 s, so the spread is 3
//! s.

use super::*;

const LOAD: Load = Load { spread_ms: 7_500, is_crowded: false };

/// What a client has sent.
#[derive(Debug, Default, PartialEq, Eq)]
struct SentTraffic {
    dials: u32,
    renewals: u32,
}

/// The client's shell and the members. Member 1 is the primary.
struct Members {
    view: ViewSummary,
    /// The member that a dial reaches, or `None` if the dial fails.
    reach: fn(&Endpoint, &[u64]) -> Option<u64>,
    /// Answers, each with its boot time in ns.
    due: Vec<(u64, ClerkEvent)>,
}

impl Members {
    fn direct() -> Self {
        Members { view: view(1, 1, [1, 2, 3]), reach: |to, _| Some(port_of(to)), due: Vec::new() }
    }

    /// Members that hide their addresses.
    fn behind_one_address(reach: fn(&Endpoint, &[u64]) -> Option<u64>) -> Self {
        let mut view = view(1, 1, [1, 2, 3]);
        for member in &mut view.members {
            member.address.clear();
        }
        Members { view, reach, due: Vec::new() }
    }

    /// Lets time pass while the primary answers each keep-alive after `delay_ms`.
    fn serve(&mut self, script: &mut Script, ms: u64, delay_ms: u64) -> SentTraffic {
        let mut work = SentTraffic::default();
        for _ in 0..ms / 100 {
            let now_ns = script.now.boot_ns;
            for effect in std::mem::take(&mut script.effects) {
                let ClientEffect::Clerk(effect) = effect else { continue };
                match effect {
                    ClerkEffect::Renew(keep_alives) => {
                        work.renewals += 1;
                        let answer = Renewed { stamp: keep_alives[0].stamp, notices: Vec::new(), more: false };
                        self.due.push((now_ns + delay_ms * MS, renewed(Ok(answer), LOAD)));
                    }
                    ClerkEffect::AskMembers => self.due.push((now_ns, ClerkEvent::Members(Some(self.view.clone())))),
                    ClerkEffect::AttachAt(socket, _) => {
                        self.due.push((now_ns, ClerkEvent::AttachedAt { socket, answer: Err(not_primary("h:1")) }));
                    }
                    ClerkEffect::Pool(PoolEffect::AskStatus(socket)) => {
                        self.due.push((now_ns, ClerkEvent::Pool(socket, PoolEvent::Status { primary: Some(1) })));
                    }
                    ClerkEffect::Pool(PoolEffect::Dial { socket, endpoint, wanted, .. }) => {
                        work.dials += 1;
                        script.end_dial(socket, (self.reach)(&endpoint, &wanted));
                    }
                    _ => {}
                }
            }
            for (_, event) in self.due.extract_if(.., |(due_ns, _)| *due_ns <= now_ns) {
                script.event(event);
            }
            script.run(100);
        }
        work
    }
}

fn not_primary(hint: &str) -> Refusal {
    Refusal::NotPrimary { hint: Some(hint.to_owned()) }
}

/// Runs a script with a client that holds a lock and is configured with only these addresses.
fn holding(ports: &'static [u16], run: impl Fn(Script) + Send + Sync + 'static) {
    let run = move || {
        let mut script = Script::at(ports, LIMITS, true, 15_000);
        script.attach();
        script.hold_lock(5);
        run(script);
    };
    shuttle::check_random(run, 1);
}

/// Like [`holding`], after the client has opened its spare connections.
fn with_spares(run: impl Fn(Script, Members) + Send + Sync + 'static) {
    holding(&[1, 2, 3], move |mut script| {
        let mut members = Members::direct();
        assert_eq!(members.serve(&mut script, 2_900, 0).dials, 0, "a short job has one connection");
        assert_eq!(members.serve(&mut script, 7_100, 0).dials, 2);
        assert_eq!(script.spares(), [2, 3]);
        script.dialled.clear();
        run(script, members);
    });
}

#[test]
fn l32_a_slow_primary_gets_no_more_dials_and_renewals_than_a_fast_one() {
    for delay_ms in [0, 1_000, 2_000, 4_000, 5_500] {
        with_spares(move |mut script, mut members| {
            let work = members.serve(&mut script, 120_000, delay_ms);
            assert_eq!(work, SentTraffic { dials: 0, renewals: 40 }, "the answers take {delay_ms} ms");
            assert!(script.is_valid('a'));
        });
    }
}

#[test]
fn l32_an_election_needs_no_dial() {
    with_spares(|mut script, _| {
        script.disconnect();
        script.answer_greeting(3, Err(Refusal::ViewChanging));
        script.answer_greeting(2, Err(not_primary("h:3")));
        script.run(13);
        script.answer_greeting(3, Ok(vec![true]));
        assert_eq!((script.current.member, script.spares(), script.dialled.len()), (3, vec![2], 0));
    });
}

#[test]
fn l32_a_primary_that_steps_down_keeps_its_connection_and_can_get_the_sessions_back() {
    with_spares(|mut script, _| {
        script.event(ClerkEvent::Mail(Err(not_primary("h:2"))));
        script.answer_greeting(2, Ok(vec![true]));
        assert_eq!(script.spares(), [1, 3]);
        script.event(ClerkEvent::Mail(Err(not_primary("h:1"))));
        script.answer_greeting(1, Ok(vec![true]));
        assert_eq!((script.current.member, script.spares(), script.dialled.len()), (1, vec![2, 3], 0));
    });
}

#[test]
fn l32_a_reported_primary_gets_a_second_connection_only_at_the_backstop() {
    with_spares(|mut script, _| {
        script.disconnect();
        script.answer_greeting(2, Err(not_primary("h:3")));
        script.run(5_999);
        assert_eq!(script.dialled, []);
        script.run(2);
        assert_eq!((script.dialling(), script.spares()), (vec![endpoint(3)], vec![2, 3]));
        script.welcome();
        script.answer_greeting(3, Ok(vec![true]));
        assert_eq!((script.current.member, script.spares()), (3, vec![2]));
    });
}

#[test]
fn l32_a_member_that_keeps_rejecting_is_dialled_again_after_the_backstop() {
    with_spares(|mut script, _| {
        script.disconnect();
        let began_ns = script.now.boot_ns;
        while !script.dialled.contains(&endpoint(2)) {
            if script.is_greeting() {
                script.answer_greeting(2, Err(Refusal::ViewChanging));
                script.answer_greeting(3, Err(Refusal::ViewChanging));
            } else if script.dialling().is_empty() {
                script.run(10);
            } else {
                script.fail_dial();
            }
        }
        let waited_ms = (script.now.boot_ns - began_ns) / MS;
        assert!((6_000..7_000).contains(&waited_ms), "{waited_ms} ms");
    });
}

#[test]
fn l32_the_spread_delays_the_first_dial_and_not_the_use_of_the_spare_connections() {
    with_spares(|mut script, _| {
        script.client.set_lot(0.5);
        script.disconnect();
        script.answer_greeting(2, Err(not_primary("h:4")));
        script.run(1_499);
        assert_eq!(script.dialled, []);
        script.run(2);
        assert_eq!(script.dialled, [endpoint(4)]);
    });
}

#[test]
fn l32_a_member_that_is_out_of_sync_gets_no_dials_and_a_removed_one_loses_its_connection() {
    with_spares(|mut script, mut members| {
        members.view = ViewSummary { in_sync: vec![1, 2], ..view(2, 1, [1, 2, 4]) };
        assert_eq!((members.serve(&mut script, 60_000, 0).dials, script.spares()), (0, vec![2]));
        members.view.in_sync.push(4);
        assert_eq!((members.serve(&mut script, 30_000, 0).dials, script.spares()), (1, vec![2, 4]));
    });
}

#[test]
fn l32_behind_one_address_the_client_asks_for_missing_members_and_identifies_the_primary_by_id() {
    holding(&[9], |mut script| {
        let mut members = Members::behind_one_address(|_, wanted| wanted.last().copied());
        assert_eq!((members.serve(&mut script, 60_000, 0).dials, script.spares()), (2, vec![2, 3]));

        // Member 2 hangs, and member 1 is still the primary.
        script.disconnect();
        let socket = script.answer_greeting(3, Err(Refusal::NotPrimary { hint: None }));
        assert!(script.any_clerk(|effect| matches!(effect, ClerkEffect::Pool(PoolEffect::AskStatus(_)))));
        assert_eq!(script.dialling(), []);
        script.event(ClerkEvent::Pool(socket, PoolEvent::Status { primary: Some(1) }));
        assert_eq!(script.dialling(), [endpoint(9)]);
    });
}

#[test]
fn l32_a_client_that_reaches_the_members_only_through_aliases_keeps_spares_there() {
    holding(&[11, 12, 13], |mut script| {
        let reach = |to: &Endpoint, wanted: &[u64]| port_of(to).checked_sub(10).filter(|id| wanted.contains(id));
        let mut members = Members { reach, ..Members::direct() };
        members.serve(&mut script, 10_000, 0);
        assert_eq!(script.spares(), [2, 3]);
        assert_eq!(members.serve(&mut script, 120_000, 0).dials, 0);
    });
}

#[test]
fn l32_an_address_that_never_leads_to_another_member_is_dialled_less_and_less() {
    holding(&[9], |mut script| {
        let mut members = Members::behind_one_address(|_, _| None);
        let dials = [30_000, 120_000, 480_000].map(|ms| members.serve(&mut script, ms, 0).dials);
        assert_eq!(dials, [16, 8, 4]);
    });
}

#[test]
fn a_client_stays_with_a_primary_that_is_too_busy_for_a_renewal() {
    script(|mut script| {
        script.event(renewed(Err(Refusal::Busy("too many notices".into())), Load::default()));
        script.run(3_000);
        assert!(!script.has_left_server());
        assert_eq!(script.stamps().len(), 2);
    });
}
