//! Runs the programs of `docs/http.md`, as they are printed there.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::caller::Service;
use super::has;
use crate::server::Server;

/// The program below a heading of the page.
fn example(heading: &str) -> String {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/http.md");
    let page = fs::read_to_string(page).expect("the page");
    let section = page.split(&format!("\n### {heading}\n")).nth(1).expect("the heading");
    let program = section.split("```").nth(1).expect("a program");
    program.split_once('\n').expect("the language is on the first line").1.to_owned()
}

/// Runs an example twice, and checks that the second run has a greater token.
fn run(heading: &str, file: &str, command: &[&str]) {
    if !has(command[0]) {
        return;
    }
    let server = Server::start();
    let service = Service::start(&server.endpoint);
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    fs::write(dir.path().join(file), example(heading)).expect("written");
    let tokens = [(); 2].map(|()| {
        let mut program = Command::new(command[0]);
        let program = program.args(&command[1..]).arg(file).current_dir(dir.path()).env("LOCK_URL", &service.url);
        let output = program.output().expect("it runs");
        let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{stdout}{stderr}");
        let token = stdout.split("I hold backup with token ").nth(1).expect("it held the lock");
        token.split([',', '\n']).next().and_then(|token| token.parse::<u64>().ok()).expect("a token")
    });
    assert!(tokens[0] < tokens[1], "{tokens:?}");
    let (_, locks) = service.ask("GET", "/v1/locks", &[], "");
    assert_eq!(locks["locks"], serde_json::json!([]), "the example released its lock");
}

#[test]
fn the_example_in_shell_takes_a_lock() {
    if has("curl") {
        run("Shell", "backup.sh", &["sh"]);
    }
}

#[test]
fn the_example_in_python_takes_a_lock() {
    run("Python", "backup.py", &["python3"]);
}

#[test]
fn the_example_in_node_takes_a_lock() {
    run("Node", "backup.mjs", &["node"]);
}

#[test]
fn the_example_in_go_takes_a_lock() {
    run("Go", "backup.go", &["go", "run"]);
}

#[test]
fn the_example_in_java_takes_a_lock() {
    run("Java", "Backup.java", &["java"]);
}
