//! Runs the simulator with fixed seeds. `simulate --new-seeds` uses new ones.

use std::sync::Mutex;

use plumeria_tests::simulator::{
    Counters, Durability, InjectedBug, Options, Outcome, Scenario, Workload, mutants, report, run,
};
use test_size::short_or_long;

/// Seeds that together reach every rare branch, found by a search over `BRANCH_RANGE`.
const BRANCH_SEEDS: &str = include_str!("branch-seeds.txt");
/// If a simulator change has moved a branch to other seeds, the test searches for it in this range.
const BRANCH_RANGE: std::ops::RangeInclusive<u64> = 401..=1200;
/// Short runs that together execute every op. If they miss one, the test tries more seeds.
const OP_SEEDS: [u64; 6] = [11, 31, 44, 67, 81, 525];
/// At most one in this many runs may have a history that is too long to decide.
const UNDECIDED_ONE_IN: u64 = 100;
/// Seeds for volatile stores. Rolling restarts rarely finish with such stores, but they do in some of these runs.
const VOLATILE_SEEDS: std::ops::RangeInclusive<u64> = 1..=60;
/// Seeds in which most media are damaged at once.
const DAMAGED_SEEDS: std::ops::RangeInclusive<u64> = 1..=150;
/// Like the above, but the first few also reach the rare cases of starting from the index.
const INDEX_SEEDS: std::ops::RangeInclusive<u64> = 41..=400;
/// For each injected bug, the seed that caught it when the list was written. The search starts there.
const INJECTED_BUG_SEEDS: &str = include_str!("injected-bug-seeds.txt");

fn expect_pass(seed: u64) -> Outcome {
    expect_pass_with(seed, Options::default())
}

fn expect_pass_with(seed: u64, options: Options) -> Outcome {
    let outcome = run(seed, &options);
    assert!(outcome.failure.is_none(), "seed {seed}: {}", report(&outcome, &options));
    outcome
}

#[test]
fn l26_a_watcher_that_returns_to_a_deposed_primary_gets_a_correct_state() {
    expect_pass(586_256_034_029);
}

#[test]
fn l45_a_lock_set_that_knows_only_part_of_its_grant_may_report_that_it_is_in_use() {
    expect_pass(586_256_034_048);
}

#[test]
fn each_op_has_a_workload() {
    let options = Options { workload: Some(Workload::Locks), ..Options::default() };
    let mut counters = Counters::default();
    for seed in OP_SEEDS.into_iter().chain(1..=200) {
        counters.merge(&expect_pass_with(seed, options.clone()).counters);
        if counters.missed_ops().is_empty() {
            return;
        }
    }
    panic!("no run has executed {:?}: add a workload and an invariant", counters.missed_ops());
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_fixed_set_of_seeds_violates_no_invariant_and_reaches_every_rare_branch() {
    let listed: Vec<u64> = BRANCH_SEEDS.split_whitespace().map(|seed| seed.parse().expect("a seed")).collect();
    let further = BRANCH_RANGE.filter(|seed| !listed.contains(seed));
    let mut counters = Counters::default();
    let mut runs = 0;
    for seed in listed.iter().copied().chain(further) {
        if runs >= listed.len() as u64 && counters.missed().is_empty() {
            break;
        }
        counters.merge(&expect_pass(seed).counters);
        runs += 1;
    }
    assert_eq!(counters.missed(), Vec::<&str>::new(), "branches that no run reached");
    let undecided = counters.get("histories too long to judge");
    assert!(undecided <= 1 + runs / UNDECIDED_ONE_IN, "{undecided} of {runs} histories were too long to judge");
}

/// Runs seeds from a range until all these branches have been reached. The long run uses at least 12 seeds.
fn expect_branches(seeds: std::ops::RangeInclusive<u64>, options: &Options, names: &[&str]) {
    let first = *seeds.start();
    let mut counters = Counters::default();
    for seed in seeds {
        if seed - first >= short_or_long(1, 12) && names.iter().all(|name| counters.get(name) > 0) {
            return;
        }
        counters.merge(&expect_pass_with(seed, options.clone()).counters);
    }
    let missed: Vec<&&str> = names.iter().filter(|name| counters.get(name) == 0).collect();
    assert!(missed.is_empty(), "{options:?}: no run reached {missed:?}");
}

#[test]
fn the_first_seeds_violate_no_invariant() {
    for seed in 1..=short_or_long(2, 60) {
        expect_pass(seed);
    }
}

#[test]
fn the_same_seed_produces_the_same_run() {
    let seeds = 1..=short_or_long(2, 6);
    for seed in seeds.clone() {
        let one = run(seed, &Options::default());
        let other = run(seed, &Options::default());
        assert_eq!(one.trace_hash, other.trace_hash, "seed {seed}");
        assert_eq!((one.events, one.simulated_us, &one.counters), (other.events, other.simulated_us, &other.counters));
        let traced = run(seed, &Options { trace_lines: 10, ..Options::default() });
        assert_eq!(traced.trace_hash, one.trace_hash, "seed {seed}: a requested trace does not change the run");
    }
    let trace = |seed| run(seed, &Options { trace_lines: usize::MAX, ..Options::default() }).trace;
    for seed in 1..=short_or_long(1, 2) {
        assert!(trace(seed) == trace(seed), "the complete traces of seed {seed} differ");
    }
    let hashes = seeds.clone().map(|seed| run(seed, &Options::default()).trace_hash);
    let distinct: std::collections::BTreeSet<u64> = hashes.collect();
    assert_eq!(distinct.len(), seeds.count(), "another seed is another run");
}

#[test]
fn members_with_volatile_stores_restart_one_by_one_and_lose_nothing() {
    for durability in [Durability::Process, Durability::Memory] {
        let options = Options { durability: Some(durability), ..Options::default() };
        let names = ["volatile restarts", "rolling restarts", "members replaced", "promotions"];
        expect_branches(VOLATILE_SEEDS, &options, &names);
    }
}

#[test]
fn members_whose_hosts_lose_their_memory_are_restored_from_their_mirrors() {
    let options = Options { durability: Some(Durability::Ring), ..Options::default() };
    let names = ["memories lost", "members restored by their guard", "members that no guard restored"];
    expect_branches(VOLATILE_SEEDS, &options, &names);
}

#[test]
fn members_whose_logs_are_damaged_at_once_repair_each_other() {
    let options = Options { damage_many: true, ..Options::default() };
    let names = ["logs damaged at once", "entries given by a log that is damaged itself", "logs repaired by others"];
    expect_branches(DAMAGED_SEEDS, &options, &names);
}

#[test]
fn members_that_start_from_the_index_survive_damage_and_full_logs() {
    let options = Options { damage_many: true, durability: Some(Durability::Durable), ..Options::default() };
    let names = [
        "openings from the index",
        "openings that skipped damage",
        "damaged snapshots with another before them",
        "full logs read completely",
        "skipped entries read",
        "skipped entries read for a repair",
    ];
    expect_branches(INDEX_SEEDS, &options, &names);
}

/// Expects the cluster to recover from the scenario through this branch.
fn expect_scenario(scenario: Scenario, branch: &str) {
    let options = Options { scenario: Some(scenario), ..Options::default() };
    let counters = expect_pass_with(1, options).counters;
    assert_eq!([branch, "incarnations lost", "healed runs"].map(|name| counters.get(name)), [1, 1, 1]);
}

#[test]
fn s10_a_member_that_lost_a_recorded_flush_waits_for_a_majority() {
    expect_scenario(Scenario::DamagedTail, "damaged stores given up");
}

#[test]
fn losing_a_flush_and_all_proof_of_it_is_reported_as_outside_the_guarantees() {
    let options = Options { scenario: Some(Scenario::UnprovenTail), ..Options::default() };
    assert!(expect_pass_with(1, options).excluded_loss.is_some());
}

#[test]
fn s14_two_crashed_hosts_recover_even_if_they_reach_the_third_late() {
    expect_scenario(Scenario::LateMirror, "members restored by their guard");
}

#[test]
fn during_short_pauses_the_views_settle_and_holders_keep_their_locks() {
    let options = Options { scenario: Some(Scenario::ShortPauses), ..Options::default() };
    for seed in 1..=short_or_long(6, 120) {
        let counters = expect_pass_with(seed, options.clone()).counters;
        assert!(counters.get("short pauses") >= 10, "seed {seed} has too few pauses");
    }
}

#[cfg(feature = "mutants")]
#[test]
fn an_election_timeout_that_never_rises_is_caught() {
    let options = InjectedBug::named("ignores-pauses").expect("an injected bug").options();
    let mut violations = (1..=12).filter_map(|seed| run(seed, &options).failure);
    assert!(violations.any(|violation| violation.rule == "the views settle during short pauses"));
}

#[test]
fn l40_users_transfer_locks_under_faults_and_no_ticket_works_twice() {
    let options = Options { workload: Some(Workload::Locks), ..Options::default() };
    // Every fifth seed has transfers.
    let seeds = (44..).step_by(5).take(short_or_long(3, 20));
    let guards = seeds.map(|seed| expect_pass_with(seed, options.clone()).counters.get("guards from tickets"));
    assert!(guards.sum::<u64>() > 0);
}

#[test]
fn l41_to_l43_reservations_last_their_full_duration_and_get_their_borrowed_locks_back() {
    let options = Options { workload: Some(Workload::Locks), ..Options::default() };
    let mut counters = Counters::default();
    // Every seventh seed has reservations.
    for seed in (525..).step_by(7).take(short_or_long(3, 40)) {
        counters.merge(&expect_pass_with(seed, options.clone()).counters);
    }
    assert!(counters.get("reservations expired") > 0 && counters.get("reserved locks returned by a release") > 0);
}

#[test]
fn c14_suspended_guards_become_valid_again_only_if_their_grants_never_ended() {
    let options = Options { workload: Some(Workload::Locks), ..Options::default() };
    // Every third seed has grace periods.
    let seeds = (143..).step_by(3).take(short_or_long(2, 30));
    let runs = seeds.map(|seed| expect_pass_with(seed, options.clone()).counters);
    assert!(runs.map(|counters| counters.get("suspended guards valid again")).sum::<u64>() > 0);
}

#[test]
fn l32_clients_open_spare_connections_and_survive_late_answers_on_them() {
    let options = Options { workload: Some(Workload::Locks), ..Options::default() };
    expect_branches(1..=300, &options, &["dials for spare connections", "greetings accepted in an earlier view"]);
}

#[test]
fn many_clients_leave_a_hung_primary_for_the_next_one_and_keep_their_leases() {
    let clients = short_or_long(50, 1_000);
    let counters = expect_pass_with(1, Options { hung_primary: Some(clients), ..Options::default() }).counters;
    assert_eq!(["hung primaries", "leases suspended", "sessions lost"].map(|name| counters.get(name)), [1, 0, 0]);
    // A client that only uses cached locks notices nothing until its next keep-alive.
    let left = counters.get("silent primaries left for a later view");
    assert!(left >= clients as u64 * 9 / 10, "{left} of {clients} clients left the primary");
}

#[test]
fn l32_the_clients_of_a_failed_primary_do_not_overrun_the_next_one() {
    let clients = short_or_long(50, 300);
    let options = Options { hung_primary: Some(clients), storm: true, ..Options::default() };
    let counters = expect_pass_with(1, options.clone()).counters;
    assert_eq!(["leases suspended", "sessions lost"].map(|name| counters.get(name)), [0, 0]);
    assert!(counters.get("connections in a storm") >= clients as u64);
    let failure = run(1, &Options { mutant: Some("stampedes".to_owned()), ..options }).failure;
    assert_eq!(failure.map(|violation| violation.rule), Some("clients do not overrun a new primary"));
}

/// A member that forgets its promise and votes again under its old incarnation is caught.
#[cfg(feature = "mutants")]
#[test]
fn a_volatile_member_that_loses_its_memory_and_keeps_its_incarnation_is_caught() {
    let options = |seed| (seed, Some(Durability::Process), Some("amnesia".to_owned()));
    let caught = (1..=100).map(options).find_map(|(seed, durability, mutant)| {
        run(seed, &Options { durability, mutant, ..Options::default() }).failure.map(|violation| (seed, violation))
    });
    let (seed, violation) = caught.expect("some seed shows it");
    println!("caught by seed {seed}: {}", violation.rule);
}

/// Each of these bugs can stop a member before a simulator invariant is violated.
#[cfg(feature = "mutants")]
#[test]
fn assertions_of_the_replica_catch_injected_bugs() {
    const CAUGHT: [&str; 10] = [
        "no-barrier",
        "syncing-counts",
        "learner-counts",
        "executes-alone",
        "acks-unverified",
        "acks-before-durable",
        "longest-log",
        "own-log-only",
        "witness-drops-early",
        "ring-unguarded",
    ];
    rsm::mutant::assert_injected_bugs();
    for name in CAUGHT.into_iter().step_by(short_or_long(4, 1)) {
        let options = InjectedBug::named(name).expect("an injected bug").options();
        let listed = INJECTED_BUG_SEEDS.lines().filter_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        let mut violations = listed.chain(1..=3_000).filter_map(|seed| run(seed, &options).failure);
        assert!(violations.any(|violation| violation.detail.contains("replica/assertions.rs")), "{name}");
    }
}

#[cfg(feature = "mutants")]
#[test]
fn each_invariant_has_an_injected_bug() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/src/simulator/invariants");
    for entry in std::fs::read_dir(directory).expect("the directory of the invariants") {
        let checker = format!("invariants/{}", entry.expect("an entry").file_name().display());
        // These two files only pass their observations on to the others.
        if checker == "invariants/mod.rs" || checker == "invariants/records.rs" {
            continue;
        }
        let has_bug = mutants().iter().any(|bug| bug.checker == Some(checker.as_str()));
        assert!(has_bug, "{checker} has no injected bug: add one to tests/src/simulator/mutation.rs");
    }
}

/// Injects each bug, which its checker must catch with some seed. The short run only covers every sixth bug.
#[test]
fn injected_bugs_are_caught() {
    const SEEDS_MAX: u64 = 3_000;
    let remaining = Mutex::new(mutants().into_iter().step_by(short_or_long(6, 1)));
    let escaped = Mutex::new(Vec::new());
    // An injected bug only affects the cores on one thread.
    std::thread::scope(|threads| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            threads.spawn(|| {
                let next = || remaining.lock().expect("a thread that panics fails the test").next();
                while let Some(bug) = next() {
                    match bug.catch(INJECTED_BUG_SEEDS, SEEDS_MAX) {
                        Some(Outcome { seed, failure: Some(violation), .. }) => {
                            println!("{} {seed} ({})", bug.name, violation.rule);
                        }
                        _ => escaped.lock().expect("a thread that panics fails the test").push(bug.name),
                    }
                }
            });
        }
    });
    let escaped = escaped.into_inner().expect("a thread that panics fails the test");
    assert_eq!(escaped, Vec::<&str>::new(), "injected bugs that their checkers have not caught with any seed");
}
