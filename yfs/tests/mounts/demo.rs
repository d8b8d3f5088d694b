//! The yfs demo command from the README.

use std::process::Command;

use crate::cluster::{can_mount, program};

#[test]
fn the_demo_of_two_mounts_passes() {
    if !can_mount() {
        return;
    }
    let mut demo = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/scripts/demo"));
    demo.arg("yfs").env("PREBUILT", program().parent().expect("a directory"));
    demo.envs([("YFS_STORE_LOG_MIB", "32"), ("LOCK_SERVER_LOG_MIB", "4")]);
    let output = demo.output().expect("the script starts");
    assert!(output.status.success() && output.stdout.ends_with(b"all checks passed\n"), "{output:?}");
}
