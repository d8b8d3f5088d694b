//! Small runs of the scale benchmark. The published results come from `bench/run scale`.
//!
//! They use the `lock-server` binary next to the benchmark, so build that first.

use std::process::Command;

use plumeria_tests::program::expect_success;

#[test]
#[ignore = "slow, so .ci/full runs it"]
fn a_small_benchmark_reports_every_result_and_loses_no_lock() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_scale-bench"));
    command.arg("--case=locks");
    command.args(["--sessions=8", "--locks-each=100", "--doomed-locks=2000", "--lease-seconds=60", "--log-mib=4"]);
    command.args(["--watch-seconds=1", "--hand-overs=1", "--kills=1", "--pause-seconds=1"]);
    let table = expect_success(&mut command);
    for what in [
        "CPU of the primary, 8 idle sessions with all their locks",
        "for each of 800 held locks",
        "acquires under load while",
        "expiry of a session with 2000 locks",
        "hand-over by command, gap of service, one client",
        "rolling restart), gap of service, 8 sessions",
        "SIGKILL of the primary, until each of the sessions was granted a lock",
    ] {
        assert!(table.contains(what), "no figure for '{what}': {table}");
    }
}

#[test]
#[ignore = "slow, so .ci/full runs it"]
fn clients_within_the_limit_keep_their_locks_and_those_beyond_it_are_refused() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_scale-bench"));
    command.args(["--case=clients,shared,limit", "--clients=200", "--kills=1"]);
    command.args(["--watch-seconds=1", "--pause-seconds=1"]);
    let table = expect_success(&mut command);
    let row = |what: &str| table.lines().find(|line| line.contains(what)).unwrap_or_else(|| panic!("{what}: {table}"));
    for case in ["200 clients", "200 sessions on 1 connections", "200 clients with a limit of 100"] {
        assert!(row(&format!("{case}, start")).ends_with("| yes |"), "{table}");
        for signal in ["SIGKILL", "SIGSTOP"] {
            assert!(!row(&format!("{case}, {signal}")).contains("failed"), "{table}");
        }
        assert!(row(&format!("{case}, at the end")).ends_with("| yes |"), "{table}");
    }
}

#[test]
#[ignore = "slow, so .ci/full runs it"]
fn many_tls_clients_keep_their_locks_through_failovers_a_restart_and_a_connection_storm() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_scale-bench"));
    command.args(["--case=tls,cold,rush", "--clients=1200", "--kills=1", "--watch-seconds=1", "--pause-seconds=10"]);
    let table = expect_success(&mut command);
    for what in ["at the end", "two failovers", "restart of all members", "800 new ones at once"] {
        assert!(table.lines().any(|line| line.contains(what) && line.ends_with("| yes |")), "{what}: {table}");
    }
    assert!(table.contains("and 1.00 connections") && !table.contains("failed"), "{table}");
}
