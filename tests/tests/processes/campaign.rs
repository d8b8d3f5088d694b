//! One round of the fault campaign, with a new seed each time. `tests/campaign` runs it
//! for longer.

use std::process::Command;

use plumeria_tests::program::expect_success;

#[test]
fn under_random_faults_no_lock_is_held_twice_and_no_update_is_lost() {
    let evidence = concat!(env!("CARGO_TARGET_TMPDIR"), "/campaign-failures");
    let mut command = Command::new(env!("CARGO_BIN_EXE_campaign"));
    command.args(["--minutes=0.15", "--round-seconds=9", "--server", env!("CARGO_BIN_EXE_lock-server-under-test")]);
    let stdout = expect_success(command.args(["--evidence", evidence]));
    assert!(stdout.contains("no violation found"), "{stdout}");
    assert!(stdout.contains(" permits, ") && !stdout.contains(" 0 permits") && !stdout.contains(" 0 jobs"), "{stdout}");
}
