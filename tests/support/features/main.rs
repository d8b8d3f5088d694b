//! Checks that this package serves its purpose, which `Cargo.toml` explains.

use std::collections::BTreeSet;
use std::process::Command;

/// The crates that the tests of these packages need, each with its features.
fn crates(packages: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--frozen", "--color=never", "--prefix=none", "--format={p} {f}"]).args(packages.split(' '));
    let output = cargo.output().expect("Cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn the_quick_run_builds_each_crate_with_the_features_of_the_complete_run() {
    let cores =
        include_str!("../../suites.toml").lines().find_map(|line| line.strip_prefix("cores=")).expect("the list");
    let complete = crates("--workspace --exclude=plumeria-bench");
    // A single crate's suite selects no other crate that could enable a feature.
    for packages in [cores.trim_matches('\''), "-p workspace-features"] {
        let other = &crates(packages) - &complete;
        assert!(
            other.is_empty(),
            "tests/support/features/Cargo.toml must enable further features of these crates: {other:#?}"
        );
    }
}
