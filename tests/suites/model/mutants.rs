//! Injects bugs into views and Paxos, to prove that each of the model checker's properties can fail.

use plumeria_tests::broken_output::OutputBug;
use plumeria_tests::model::search::{Bounds, Report, explore};
use plumeria_tests::model::{
    Grain, PaxosBounds, PaxosModel, PaxosMutant, Rules, Scene, ViewBounds, ViewModel, ViewMutant,
};

/// Enough states to find each bug.
const STATES: Bounds = Bounds { depth: usize::MAX, states: 600_000 };

/// Returns the violated property.
fn expect_caught(name: &str, report: Report) -> String {
    let (rule, trace) = report.violation.unwrap_or_else(|| panic!("{name} is not found in {} states", report.states));
    println!("{name}: {} states, {:.1} s: {rule}\n{}", report.states, report.seconds, trace.join("\n"));
    rule
}

fn expect_violated(property: &str, name: &str, report: Report) {
    let rule = expect_caught(name, report);
    assert!(rule.starts_with(property), "{name} must violate '{property}', but violates '{rule}'");
}

/// The rules are lenient, so that the search must find real damage rather than just a wrong message.
fn lenient(mutant: ViewMutant) -> ViewBounds {
    let rules = Rules { is_strict: false, mutant: Some(mutant), output_bug: None };
    ViewBounds { rules, grain: Grain::Start, crashes: 0, beats: false, ..ViewBounds::default() }
}

fn views(name: &str, bounds: ViewBounds) {
    expect_caught(name, explore(&ViewModel::new(bounds), STATES));
}

#[test]
fn a_new_primary_that_trusts_its_own_log_is_caught() {
    views("own-log-only", lenient(ViewMutant::OwnLogOnly));
}

#[test]
fn choosing_the_longest_log_instead_of_the_highest_viewstamp_is_caught() {
    views("longest-log", ViewBounds { commands: 2, ..lenient(ViewMutant::LongestLog) });
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn counting_old_entries_without_a_barrier_is_caught() {
    let bounds = ViewBounds { views: 4, holds: 1, crashes: 1, frail: 0b100, ..lenient(ViewMutant::NoBarrier) };
    views("no-barrier", bounds);
}

#[test]
fn a_store_that_loses_its_memory_and_keeps_its_incarnation_is_caught() {
    views("amnesia", ViewBounds { losses: 1, ..lenient(ViewMutant::Amnesia) });
}

#[test]
fn acknowledging_an_entry_before_it_is_durable_is_caught() {
    views("acks-before-durable", ViewBounds { crashes: 1, holds: 1, ..lenient(ViewMutant::AcksBeforeDurable) });
}

#[test]
fn each_corrupted_output_violates_its_property() {
    for (bug, property) in [
        (OutputBug::AnnouncesOtherView, "a view number must be decided once"),
        (OutputBug::AddsTwoMembers, "each view must be allowed to follow the one before"),
        (OutputBug::AltersEntries, "equal viewstamps must have equal bytes"),
        (OutputBug::ClaimsToServe, "only one run of one store may serve a view"),
        (OutputBug::ForgetsPromise, "promise, vote and view must not be taken back"),
        (OutputBug::VotesBeforeDurable, "a member must report only durable data"),
    ] {
        let rules = Rules { output_bug: Some(bug), ..Rules::strict() };
        let bounds = ViewBounds { rules, views: 2, crashes: 0, beats: false, ..ViewBounds::default() };
        expect_violated(property, &format!("{bug:?}"), explore(&ViewModel::new(bounds), STATES));
    }
}

#[test]
fn a_learner_that_counts_for_commits_is_caught() {
    let bounds = ViewBounds { scene: Scene::Growing, views: 4, beats: true, ..lenient(ViewMutant::LearnerCounts) };
    views("learner-counts", bounds);
}

/// See `quorums.rs`: with a fixed n, acknowledgements from syncing members do not endanger committed entries.
#[test]
fn counting_syncing_members_loses_no_committed_entry() {
    let bounds = ViewBounds { scene: Scene::Rejoining, ..lenient(ViewMutant::SyncingCounts) };
    let report = explore(&ViewModel::new(bounds), STATES);
    assert!(report.violation.is_none(), "{:?}", report.violation);
}

#[test]
fn dropping_any_paxos_rule_lets_two_values_be_decided() {
    let quiet = PaxosBounds { crashes: 0, holds: 0, ..PaxosBounds::default() };
    let all = [
        (PaxosMutant::AnswersBeforePersist, PaxosBounds { crashes: 1, holds: 1, ..quiet }),
        (PaxosMutant::HidesVotes, quiet),
        (PaxosMutant::KeepsIncarnation, PaxosBounds { losses: 1, ..quiet }),
    ];
    for (mutant, bounds) in all {
        let bounds = PaxosBounds { is_strict: false, mutant: Some(mutant), ..bounds };
        let report = explore(&PaxosModel { bounds }, STATES);
        expect_violated("an instance must decide one decree", &format!("{mutant:?}"), report);
    }
}

#[test]
fn a_paxos_node_whose_records_contradict_its_answers_is_caught() {
    for (mutant, property) in [
        (PaxosMutant::AnswersBeforePersist, "a promise was sent before it was stored"),
        (PaxosMutant::ForgetsPromise, "a promise or a vote is taken back"),
    ] {
        let bounds = PaxosBounds { crashes: 0, holds: 0, mutant: Some(mutant), ..PaxosBounds::default() };
        expect_violated(property, &format!("{mutant:?}"), explore(&PaxosModel { bounds }, STATES));
    }
}
