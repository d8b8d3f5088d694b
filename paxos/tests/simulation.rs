//! Seeded runs of whole clusters under every fault that Paxos tolerates. A failure reports its seed.
#![forbid(unsafe_code)]

mod plan;
mod world;

use world::{Bug, EventCounts};

fn run_seeds(nodes: u64, seeds: std::ops::Range<u64>) -> EventCounts {
    let mut total = EventCounts::default();
    for seed in seeds {
        let seen = match world::run(seed, nodes, None) {
            Ok(seen) => seen,
            Err(broken) => panic!("seed {seed}, {nodes} nodes: {broken}"),
        };
        total.decided += seen.decided;
        total.crashes += seen.crashes;
        total.rebirths += seen.rebirths;
        total.refusals += seen.refusals;
        total.adopted += seen.adopted;
        total.healed += seen.healed;
        total.without_quorum += seen.without_quorum;
    }
    println!("{nodes} nodes: {total:?}");
    total
}

/// Checks that the runs had many decisions and many faults of each kind, and that most clusters had
/// a quorum of stores left at the end.
fn assert_not_trivial(seen: EventCounts, runs: u64) {
    assert!(seen.decided > runs, "{seen:?}");
    assert!(seen.crashes > runs && seen.rebirths > runs / 4, "{seen:?}");
    assert!(seen.refusals > runs / 4 && seen.adopted > runs / 4, "{seen:?}");
    assert!(seen.healed + seen.without_quorum == runs && seen.healed > runs / 2, "{seen:?}");
}

#[test]
fn three_nodes_with_faults_decide_one_decree_per_instance_and_continue_after_them() {
    assert_not_trivial(run_seeds(3, 0..10_000), 10_000);
}

#[test]
fn five_nodes_with_faults_decide_one_decree_per_instance_and_continue_after_them() {
    assert_not_trivial(run_seeds(5, 0..10_000), 10_000);
}

#[test]
fn one_or_two_nodes_with_faults_decide_one_decree_per_instance() {
    run_seeds(1, 0..1_000);
    run_seeds(2, 0..1_000);
}

#[test]
fn injected_bugs_are_caught() {
    for bug in [Bug::AnswersBeforePersist, Bug::HidesVotes, Bug::KeepsIncarnation] {
        let is_caught = (0..10_000).any(|seed| world::run(seed, 3, Some(bug)).is_err());
        assert!(is_caught, "{bug:?} is not caught");
    }
}
