//! The steps of a rolling upgrade with this release in both roles. `tests/rolling-upgrade` uses an
//! older one.

use std::process::Command;

use plumeria_tests::program::expect_success;

#[test]
fn members_are_upgraded_one_after_the_other_and_back_and_no_lock_is_lost() {
    let server = env!("CARGO_BIN_EXE_lock-server-under-test");
    let mut command = Command::new(env!("CARGO_BIN_EXE_rolling-upgrade"));
    let stdout = expect_success(command.args(["--former", server, "--new", server]));
    assert!(stdout.contains("the new release sends it a snapshot"), "{stdout}");
    assert!(stdout.contains("no lock was lost, and all members have the same state"), "{stdout}");
}
