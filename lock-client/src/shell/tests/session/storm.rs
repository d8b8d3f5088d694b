//! A client of a primary that has 15,000 clients with TLS (L32).

use super::*;

const LOAD: Load = Load { spread_ms: 7_500, is_crowded: false };

/// What a client has sent.
#[derive(Debug, Default, PartialEq, Eq)]
struct Work {
    dials: u32,
    renewals: u32,
}

/// The client's shell and the members. Member 1 is the primary.
#[derive(Default)]
struct Members {
    /// Answers, each with its boot time in ns.
    due: Vec<(u64, ClerkEvent)>,
}

impl Members {
    /// Lets time pass while the primary answers each keep-alive after `delay_ms`.
    fn serve(&mut self, script: &mut Script, ms: u64, delay_ms: u64) -> Work {
        let mut work = Work::default();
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
                    ClerkEffect::AskMembers => {
                        self.due.push((now_ns, ClerkEvent::Members(Some((1, view(1, 1, [1, 2, 3]))))));
                    }
                    ClerkEffect::AskOther(endpoint) => {
                        let view = Some(view(1, 1, [1, 2, 3]));
                        self.due.push((now_ns + 100 * MS, ClerkEvent::OtherView { endpoint, view, is_serving: true }));
                    }
                    ClerkEffect::Pool(PoolEffect::Dial { .. }) => {
                        work.dials += 1;
                        script.welcome();
                    }
                    _ => {}
                }
            }
            self.due.extract_if(.., |(due_ns, _)| *due_ns <= now_ns).for_each(|(_, event)| script.event(event));
            script.run(100);
        }
        work
    }
}

/// Runs a script with a client that holds a lock and has its spare connection.
fn with_spare(run: impl Fn(Script, Members) + Send + Sync + 'static) {
    let run = move || {
        let (mut script, mut members) = (Script::with_lease(LIMITS, true, 15_000), Members::default());
        script.use_lock(5);
        assert_eq!(members.serve(&mut script, 10_000, 0).dials, 1);
        assert_eq!(script.dialled, [endpoint(2)]);
        run(script, members);
    };
    shuttle::check_random(run, 1);
}

#[test]
fn l32_a_slow_primary_gets_no_more_dials_and_renewals_than_a_fast_one() {
    for delay_ms in [0, 1_000, 2_000, 4_000, 5_500] {
        with_spare(move |mut script, mut members| {
            let work = members.serve(&mut script, 120_000, delay_ms);
            assert_eq!(work, Work { dials: 0, renewals: 40 }, "the answers take {delay_ms} ms");
            assert!(script.is_valid('a'));
        });
    }
}

#[test]
fn l32_a_successor_that_needs_time_is_asked_again_on_its_connection_and_then_the_search_goes_on() {
    with_spare(|mut script, _| {
        script.disconnect();
        for _ in 0..=3 {
            assert_eq!(script.dialling, []);
            assert_eq!(script.refuse_attach(Refusal::ViewChanging), Some(endpoint(2)));
        }
        assert_eq!(script.dialling, [endpoint(1)]);
    });
}

#[test]
fn l32_a_slow_welcome_of_the_named_primary_causes_no_dial_to_a_third_member_for_half_of_the_lease() {
    with_spare(|mut script, _| {
        script.disconnect();
        // Each visit lasts 4 s, so the third refusal closes the spare connection.
        for _ in 0..3 {
            let asked = script.refuse_attach(Refusal::NotPrimary { hint: Some("h:3".into()) });
            assert_eq!((asked, &script.dialling), (Some(endpoint(2)), &vec![endpoint(3)]));
            script.effects.clear();
            while script.dialling.len() == 1 && !script.any_clerk(|effect| matches!(effect, ClerkEffect::AttachAt(..)))
            {
                script.run(100);
            }
        }
        assert_eq!(script.dialling, [endpoint(3), endpoint(1)]);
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

#[test]
fn l32_no_spare_connection_is_opened_while_renewals_are_slow() {
    let run = || {
        let (mut script, mut members) = (Script::with_lease(LIMITS, true, 15_000), Members::default());
        assert_eq!(members.serve(&mut script, 120_000, 1_000).dials, 0);
        assert_eq!(members.serve(&mut script, 15_000, 0).dials, 1);
    };
    shuttle::check_random(run, 1);
}

#[test]
fn l32_the_spread_delays_the_first_new_dial_and_not_the_use_of_the_spare_connection() {
    with_spare(|mut script, _| {
        script.client.set_lot(0.5);
        script.disconnect();
        assert_eq!(script.refuse_attach(Refusal::NotPrimary { hint: Some("h:3".into()) }), Some(endpoint(2)));
        script.run(1_499);
        assert_eq!(script.dialling, []);
        script.run(2);
        assert_eq!(script.dialling, [endpoint(3)]);
    });
}
