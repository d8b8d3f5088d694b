//! Tests the model checker against protocols with known state counts, and checks the real cores within small bounds.
//! `model-check` uses larger ones.

mod known;
#[cfg(feature = "mutants")]
mod mutants;

use plumeria_tests::model::search::{Bounds, Report, explore};
use plumeria_tests::model::{BrokenRule, Grain, PaxosBounds, PaxosModel, Scene, ViewBounds, ViewModel, check_quorums};
use test_size::short_or_long;

const WITHOUT_BOUND: Bounds = Bounds { depth: usize::MAX, states: usize::MAX };

/// How many states to visit in models that are too large for a test.
fn state_budget() -> usize {
    short_or_long(2_000, 20_000)
}

fn print(name: &str, report: &Report) {
    let Report { states, transitions, depth, locals, items, seconds, is_exhaustive, .. } = report;
    println!(
        "{name}: {states} states, {transitions} steps, depth {depth}, {locals} local states, {items} items, {seconds:.1} s{}",
        if *is_exhaustive { ", all" } else { "" }
    );
}

fn expect_no_violation(name: &str, report: &Report) {
    print(name, report);
    if let Some((rule, trace)) = &report.violation {
        panic!("{name}: {rule}\n{}", trace.join("\n"));
    }
}

#[test]
fn every_sequence_of_views_keeps_a_holder_in_every_quorum() {
    for (most, rows) in [(3, 30), (5, 115)] {
        let found = check_quorums(3, most, BrokenRule::Nothing);
        println!("up to {most} members: {} rows, {} successions", found.rows, found.successions);
        assert_eq!((found.violation, found.rows), (None, rows), "up to {most} members");
    }
}

#[test]
fn all_but_one_of_the_quorum_rules_are_necessary() {
    for without in [BrokenRule::CommittedBarrier, BrokenRule::BarrierHeld, BrokenRule::VotersOnly] {
        assert!(check_quorums(3, 4, without).violation.is_some(), "{without:?}");
    }
    // The rule that syncing members' acknowledgements do not count is not needed here, because any quorum of reporters
    // also intersects a quorum that contains syncing members.
    assert_eq!(check_quorums(3, 5, BrokenRule::InSyncAcks).violation, None);
}

#[test]
fn paxos_decides_once_under_every_schedule_of_two_proposers() {
    let bounds = PaxosBounds { crashes: 0, holds: 0, ..PaxosBounds::default() };
    let report = explore(&PaxosModel { bounds }, WITHOUT_BOUND);
    expect_no_violation("two ballots", &report);
    assert_eq!((report.states, report.is_exhaustive), (4_615, true));
}

#[test]
fn paxos_decides_once_if_a_proposer_owns_round_zero() {
    let faults = short_or_long(0, 1);
    let bounds = PaxosBounds { owner: Some(1), crashes: faults, holds: faults, ..PaxosBounds::default() };
    let report = explore(&PaxosModel { bounds }, Bounds { depth: usize::MAX, states: 50 * state_budget() });
    expect_no_violation("three ballots", &report);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn paxos_decides_once_although_writes_are_late_and_nodes_crash() {
    let report = explore(&PaxosModel { bounds: PaxosBounds::default() }, WITHOUT_BOUND);
    expect_no_violation("two ballots, a write put off, a crash", &report);
    assert!(report.is_exhaustive);
}

#[test]
fn paxos_decides_each_of_two_instances_once_although_a_store_is_lost_and_replaced() {
    let bounds = PaxosBounds { instances: 2, losses: 1, crashes: 0, holds: 0, ..PaxosBounds::default() };
    let report = explore(&PaxosModel { bounds }, Bounds { depth: usize::MAX, states: 5 * state_budget() });
    expect_no_violation("two instances, a lost store", &report);
}

#[test]
fn no_schedule_of_one_fail_over_loses_a_committed_entry() {
    let bounds = ViewBounds { views: 2, crashes: 0, beats: false, grain: Grain::Start, ..ViewBounds::default() };
    let report = explore(&ViewModel::new(bounds), WITHOUT_BOUND);
    expect_no_violation("two views, one command", &report);
    assert!(report.is_exhaustive);
}

/// Small enough to explore exhaustively.
#[test]
fn no_schedule_of_one_view_change_with_one_fault_loses_a_committed_entry() {
    let one = ViewBounds { views: 2, crashes: 0, beats: false, grain: Grain::Start, ..ViewBounds::default() };
    let all = [
        ("a crash", ViewBounds { crashes: 1, ..one }),
        ("a store that is lost", ViewBounds { losses: 1, ..one }),
        ("a witness", ViewBounds { scene: Scene::Witness, ..one }),
        ("a newcomer", ViewBounds { scene: Scene::Rejoining, views: 3, ..one }),
        ("a learner", ViewBounds { scene: Scene::Growing, views: 4, ..one }),
        ("every report and fetch by itself", ViewBounds { grain: Grain::Election, ..one }),
    ];
    for (name, bounds) in all.into_iter().take(short_or_long(2, usize::MAX)) {
        let report = explore(&ViewModel::new(bounds), WITHOUT_BOUND);
        expect_no_violation(name, &report);
        assert!(report.is_exhaustive && report.states > 5_000, "{name}: {} states", report.states);
    }
}

/// Each of these searches stops at the state limit, having visited all states up to some depth.
#[test]
fn partial_searches_of_larger_models_find_no_lost_committed_entry() {
    let usual = ViewBounds::default();
    let larger = [
        ("three views, a crash, a write put off", ViewBounds { holds: 1, ..usual }),
        ("every message by itself", ViewBounds { grain: Grain::Fine, rounds: 2, longs: 1, views: 2, ..usual }),
        ("two commands, hand-over", ViewBounds { commands: 2, hand_overs: 1, grain: Grain::Start, ..usual }),
        ("a newcomer", ViewBounds { scene: Scene::Rejoining, ..usual }),
        ("a newcomer in a view not begun", ViewBounds { scene: Scene::Relisted, views: 4, ..usual }),
        ("a witness", ViewBounds { scene: Scene::Witness, grain: Grain::Start, ..usual }),
        ("a learner", ViewBounds { scene: Scene::Growing, views: 5, grain: Grain::Start, ..usual }),
        (
            "a store that is replaced, whatever it does",
            ViewBounds { replacements: 1, losses: 1, views: 4, grain: Grain::Start, beats: false, crashes: 0, ..usual },
        ),
        (
            "four become three",
            ViewBounds {
                scene: Scene::Serving { members: 4 },
                removals: 1,
                grain: Grain::Start,
                beats: false,
                ..usual
            },
        ),
    ];
    for (name, bounds) in larger {
        let report = explore(&ViewModel::new(bounds), Bounds { depth: usize::MAX, states: state_budget() });
        expect_no_violation(name, &report);
        assert!(report.states >= state_budget(), "{name} has {} states only: to be visited to the last", report.states);
    }
}

/// In epoch-ss mode, a store is lost together with its process. The search is exhaustive for one failover, but only
/// visits the first states for two.
#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn volatile_members_that_restart_in_turn_lose_no_committed_entry() {
    let one =
        ViewBounds { crashes: 0, losses: 2, views: 2, beats: false, grain: Grain::Start, ..ViewBounds::default() };
    let report = explore(&ViewModel::new(one), WITHOUT_BOUND);
    expect_no_violation("two restarts that forget, one failover", &report);
    assert!(report.is_exhaustive);
    let two = ViewBounds { views: 3, ..one };
    let report = explore(&ViewModel::new(two), Bounds { depth: usize::MAX, states: 10 * state_budget() });
    expect_no_violation("two restarts that forget, two failovers", &report);
}
