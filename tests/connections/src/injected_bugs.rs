//! Wraps the real client in one bug for each criterion of the [verdict](crate::verdict), which must then fail.

use std::time::Duration;

use crate::address::Address;
use crate::network::{ClientId, Network};
use crate::run::{Arrivals, Kind, run, run_with_bug};
use crate::scenario::{Failure, Resource, Route, Scenario, Step, Target};
use crate::verdict::judge;

const HOLDER: ClientId = 0;
/// More than either budget for dials allows.
const LEAKED_CONNECTIONS: usize = 100;

/// One holder, one new client, and a cluster without faults.
fn calm_scenario() -> Scenario {
    Scenario {
        jitter_seed: 1,
        route: Route::Direct,
        members: 3,
        holders: 1,
        lease: Duration::from_secs(15),
        spread: Duration::ZERO,
        caches: false,
        allows_spares: false,
        scarce_resource: None,
        election_time: Duration::from_millis(20),
        steps: Vec::new(),
        newcomers: vec![Duration::from_secs(10)],
        end: Duration::from_secs(30),
    }
}

/// The real client must pass the scenario, so that the bug is the only possible cause of the failure.
#[track_caller]
fn assert_caught(scenario: &Scenario, bug: impl FnMut(&mut Network<'_>, &mut Arrivals), expected: &str) {
    assert_eq!(judge(scenario, &run(scenario, Kind::Real, false)), Ok(()));
    let failure = judge(scenario, &run_with_bug(scenario, Kind::Real, false, bug)).expect_err(expected);
    assert!(failure.contains(expected), "{failure}");
}

/// From this time on, the holder no longer reads its sockets.
fn stop_reading(from: Duration) -> impl FnMut(&mut Network<'_>, &mut Arrivals) {
    move |network, arrivals| {
        if network.now >= from {
            arrivals.retain(|(client, ..)| *client != HOLDER);
        }
    }
}

/// As soon as it has a session, the holder opens connections that it never closes. They count as spare connections
/// unless `wanted` is empty.
fn leak_connections(wanted: Vec<u64>) -> impl FnMut(&mut Network<'_>, &mut Arrivals) {
    let mut has_leaked = false;
    move |network, _| {
        if !has_leaked && network.records[HOLDER].opened_at.is_some() {
            has_leaked = true;
            for _ in 0..LEAKED_CONNECTIONS {
                network.dial(HOLDER, Address::Host(0), wanted.clone());
            }
        }
    }
}

#[test]
fn a_holder_that_never_opens_a_session_is_caught() {
    assert_caught(&calm_scenario(), stop_reading(Duration::ZERO), "holder 0 has not got in");
}

#[test]
fn a_holder_that_does_not_follow_a_failover_is_caught() {
    let killed = Duration::from_secs(12);
    let scenario = Scenario { steps: vec![(killed, Step::Fail(Target::Primary, Failure::Kill))], ..calm_scenario() };
    assert_caught(&scenario, stop_reading(killed), "holder 0 had no renewal");
}

#[test]
fn a_holder_that_leaves_no_descriptor_for_a_new_client_is_caught() {
    let scenario = Scenario { scarce_resource: Some(Resource::Descriptors), ..calm_scenario() };
    assert_caught(&scenario, leak_connections(Vec::new()), "a new client has not got in");
}

#[test]
fn a_holder_that_dials_too_often_is_caught() {
    assert_caught(&calm_scenario(), leak_connections(Vec::new()), "times, and naive ones");
}

#[test]
fn a_holder_that_dials_too_many_spare_connections_is_caught() {
    assert_caught(&calm_scenario(), leak_connections(vec![1]), "times for spare connections");
}
