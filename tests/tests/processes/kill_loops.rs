//! A few rounds of the kill loops. `tests/kill-loops` runs more.

use std::process::Command;

use plumeria_tests::program::expect_success;

#[test]
fn in_each_durability_mode_replicas_are_killed_and_nothing_acknowledged_is_lost() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kill-loops"));
    command.args(["--kills=2", "--at-once=1"]);
    let stdout = expect_success(command.args(["--server", env!("CARGO_BIN_EXE_lock-server-under-test")]));
    assert!(stdout.contains("nothing acknowledged was lost"), "{stdout}");
}
