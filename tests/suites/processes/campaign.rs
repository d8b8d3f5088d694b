//! One round of the fault campaign, with a fixed seed. `tests/scripts/campaign` runs it for longer, with new seeds.

use std::process::Command;

use plumeria_tests::program::expect_success;

#[test]
fn under_random_faults_no_lock_is_held_twice_and_no_update_is_lost() {
    let evidence = concat!(env!("CARGO_TARGET_TMPDIR"), "/campaign-failures");
    let mut command = Command::new(env!("CARGO_BIN_EXE_campaign"));
    command.args(["--rounds=1", "--round-seconds=9", "--server", env!("CARGO_BIN_EXE_lock-server-under-test")]);
    // Handshakes use a lot of CPU time in an unoptimised build.
    let has_tls = test_size::short_or_long(false, true);
    command.args(["--seed=1", "--members=3", &format!("--tls={has_tls}"), "--network-threads=2"]);
    let stdout = expect_success(command.args(["--evidence", evidence]));
    stdout.lines().filter_map(|line| line.strip_prefix("SKIPPED: ")).for_each(test_size::skip);
    assert!(stdout.contains("no violation found"), "{stdout}");
    assert_eq!(stdout.contains(" 0 refusals by a quota"), !has_tls, "{stdout}");
    assert!(stdout.contains(" permits, ") && !stdout.contains(" 0 permits") && !stdout.contains(" 0 jobs"), "{stdout}");
}

#[test]
fn no_restore_gives_a_lock_two_holders() {
    for fault in test_size::short_or_long(&["restore"][..], &["restore", "restore-alone", "restore-twice"]) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_campaign"));
        command.args(["--rounds=1", "--round-seconds=5", "--server", env!("CARGO_BIN_EXE_lock-server-under-test")]);
        command.args([
            "--seed=2",
            "--members=3",
            "--witness=false",
            "--durability=nvm",
            "--tls=false",
            "--network-threads=0",
            "--only",
            fault,
        ]);
        let evidence = concat!(env!("CARGO_TARGET_TMPDIR"), "/campaign-failures");
        let stdout = expect_success(command.args(["--evidence", evidence]));
        stdout.lines().filter_map(|line| line.strip_prefix("SKIPPED: ")).for_each(test_size::skip);
        assert!(stdout.contains("no violation found") && stdout.contains(fault), "{stdout}");
    }
}

/// A round whose only step is this fault.
fn round_of_short_pauses(fault: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_campaign"));
    command.args(["--rounds=1", "--round-seconds=5", "--server", env!("CARGO_BIN_EXE_lock-server-under-test")]);
    command.args(["--seed=3", "--members=3", "--witness=false", "--tls=false", "--network-threads=0", "--loopback"]);
    command.args(["--only", fault, "--evidence", concat!(env!("CARGO_TARGET_TMPDIR"), "/campaign-failures")]);
    command
}

#[test]
fn during_short_pauses_the_views_settle_and_a_holder_keeps_its_lock() {
    for fault in test_size::short_or_long(&["short-pauses"][..], &["short-pauses", "short-pauses-all"]) {
        let stdout = expect_success(&mut round_of_short_pauses(fault));
        assert!(stdout.contains("no violation found") && stdout.contains(fault), "{stdout}");
    }
}

#[cfg(feature = "mutants")]
#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn an_election_timeout_that_never_rises_is_caught() {
    let _turn = plumeria_tests::lab::Turn::wait();
    let mut command = round_of_short_pauses("short-pauses");
    let output = command.env("PLUMERIA_TEST_IGNORES_PAUSES", "1").output().expect("the program starts");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains("VIOLATED: ") && stdout.contains("the views do not settle"), "{stdout}");
}
