//! The commands that the README uses to demonstrate the design. Here they run with the binaries that Cargo has already
//! built.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};

use plumeria_tests::lab::{Cluster, run_test};
use plumeria_tests::program::expect_success;
use rustix::process::{Pid, Signal, kill_process};
use test_cluster::wait::until;

const CHECKOUT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

fn script(name: &str) -> Command {
    let binaries = Path::new(env!("CARGO_BIN_EXE_demo")).parent().expect("a directory");
    let mut command = Command::new(format!("{CHECKOUT}/tests/scripts/{name}"));
    command.env("PREBUILT", binaries);
    command
}

fn expect_demo(part: &str) {
    let output = expect_success(script("demo").arg(part));
    assert!(output.ends_with("all checks passed\n"), "{output}");
}

#[test]
fn the_caching_demo_passes() {
    expect_demo("caching");
}

#[test]
fn the_failover_demo_passes() {
    expect_demo("failover");
}

#[test]
fn the_recovery_demo_passes() {
    expect_demo("recovery");
}

/// `suites/lab.rs` runs the other scenarios.
#[test]
fn the_rsm_tester_script_runs_a_scenario() {
    let output = expect_success(script("rsm-tester").arg("2"));
    assert!(output.contains("the primary dies") && output.ends_with("all passed\n"), "{output}");
}

#[test]
fn an_interrupted_script_leaves_no_files_behind() {
    run_test(async {
        let temporary = tempfile::tempdir()?;
        let is_empty = || temporary.path().read_dir().expect("a directory").next().is_none();
        let mut child = script("rsm-tester").arg("16").env("TMPDIR", temporary.path()).stdout(Stdio::null()).spawn()?;
        until("a cluster has a directory", || !is_empty()).await;
        kill_process(Pid::from_child(&child), Signal::INT).expect("the script is running");
        assert_eq!(child.wait()?.code(), Some(130));
        assert!(is_empty());
        Ok(())
    });
}

/// Passing an option must not stop the script from looking in the environment.
#[test]
fn the_lock_tester_script_finds_its_cluster_in_the_environment() {
    run_test(async {
        let cluster = Cluster::start(Path::new(env!("CARGO_BIN_EXE_lock-server-under-test")), 1)?;
        cluster.agree_on_any_view().await?;
        let output = script("lock-tester").arg("--rounds=10").env("LOCK_ENDPOINTS", cluster.endpoint(1)).output()?;
        assert!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains("test 5"), "{output:?}");
        Ok(())
    });
}

/// The yfs demo is run by yfs's own mount tests.
#[test]
fn the_readme_lists_exactly_the_tested_commands() {
    let (_, table) = include_str!("../../../README.md").split_once("| demo |\n").expect("the table of the parts");
    let rows = table.lines().skip(1).take_while(|row| row.starts_with('|'));
    let listed: BTreeSet<_> = rows.filter_map(|row| row.rsplit('`').nth(1)).collect();
    assert_eq!(
        listed,
        ["demo caching", "demo failover", "demo recovery", "demo yfs", "tests/scripts/rsm-tester"].into()
    );
}

/// The third-party crates of a build, each with its features.
fn dependencies(packages: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--frozen", "--color=never", "--edges=normal,build", "--prefix=none", "--format={p} {f}"]);
    let output = cargo.args(packages).current_dir(CHECKOUT).output().expect("Cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8_lossy(&output.stdout);
    let is_third_party = |line: &&str| !line.is_empty() && !line.contains(" (/");
    tree.lines().filter(is_third_party).map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// See `tests/support/build.sh`.
#[test]
fn the_scripts_reuse_every_dependency_of_a_plain_cargo_build() {
    let recompiled = &dependencies(&[]) - &dependencies(&["-p", "plumeria-tests", "-p", "lockctl"]);
    assert!(recompiled.is_empty(), "plumeria-tests changes the features of these crates: {recompiled:#?}");
}
