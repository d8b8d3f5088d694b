//! A few rounds of the kill loops. `tests/scripts/kill-loops` runs more.

use std::process::Command;

use plumeria_tests::program::expect_success;

#[test]
fn killing_replicas_loses_no_acknowledged_op_in_any_durability_mode() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_campaign"));
    command.args([
        "kill-loops",
        "--seed=1",
        "--kills=2",
        "--at-once=1",
        "--evidence",
        concat!(env!("CARGO_TARGET_TMPDIR"), "/campaign-failures"),
    ]);
    let stdout = expect_success(command.args(["--server", env!("CARGO_BIN_EXE_lock-server-under-test")]));
    assert!(stdout.contains("5 restarts: 5 found a store") && stdout.contains("2 restarts: 0 found"), "{stdout}");
    assert!(stdout.contains("nothing acknowledged was lost"), "{stdout}");
}
