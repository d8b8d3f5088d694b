//! Tests for completions, invoked as the shells invoke them.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::fake::Cluster;
use crate::program::{NO_SERVER, endpoints, held_elsewhere, output};

/// The completions of the last word.
pub(crate) fn completions(endpoints: &str, words: &[&str]) -> Vec<String> {
    let (exit, stdout, stderr) = output(endpoints, &[&["__complete", "--", "lockctl"], words].concat());
    assert_eq!((exit, stderr.as_str()), (0, ""));
    stdout.lines().map(|line| line.split('\t').next().unwrap_or_default().to_owned()).collect()
}

/// What bash offers for the last word.
fn in_bash(endpoints: &str, words: &[&str]) -> Vec<String> {
    let program = env!("CARGO_BIN_EXE_lockctl");
    let script = r#"
        source <("$0" completions bash)
        COMP_WORDS=("$0" "$@") COMP_CWORD=$#
        _lockctl
        printf '%s\n' "${COMPREPLY[@]}"
    "#;
    let mut bash = Command::new("bash");
    bash.args(["--norc", "-c", script, program]).args(words).env("LOCK_ENDPOINTS", endpoints).stdin(Stdio::null());
    let output = bash.output().expect("it runs");
    String::from_utf8(output.stdout).expect("text").lines().map(str::to_owned).collect()
}

#[test]
fn commands_and_options_are_offered_and_nothing_internal() {
    let all = completions(NO_SERVER, &[""]);
    assert!(all.contains(&"run".to_owned()) && all.contains(&"status".to_owned()), "{all:?}");
    assert!(!all.iter().any(|word| word.starts_with("__")), "{all:?}");
    assert_eq!(completions(NO_SERVER, &["__"]), [""; 0]);
    assert_eq!(completions(NO_SERVER, &["run", "--tr"]), ["--try", "--transfer"]);
    assert_eq!(completions(NO_SERVER, &["members", "pro"]), ["promote"]);
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let (exit, script, _) = output(NO_SERVER, &["completions", shell]);
        assert!(exit == 0 && !script.contains("__exec") && !script.contains("give-terminal"), "{shell}");
    }
}

#[test]
fn lock_names_are_offered_where_a_command_takes_one() {
    let cluster = Cluster::start(1);
    let held: Vec<_> = ["db:1", "db:2", "a b"].map(|name| held_elsewhere(&cluster, name)).into();
    for command in ["run", "acquire", "release", "inspect", "force-release", "locks"] {
        // The test cluster lists one lock per page.
        assert_eq!(completions(&endpoints(&cluster), &[command, "db:"]), ["db:1"], "{command}");
    }
    let given = endpoints(&cluster);
    assert_eq!(completions(NO_SERVER, &["--endpoints", &given, "inspect", "db:"]), ["db:1"]);
    assert_eq!(in_bash(&given, &["inspect", "db:"]), ["1"], "bash replaces only what follows the colon");
    assert_eq!(in_bash(&given, &["inspect", "a"]), ["a\\ b"]);
    drop(held);
}

#[test]
fn without_a_server_completion_returns_no_names_quickly_and_silently() {
    // This listener accepts connections but never responds.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let silent = silent.local_addr().expect("it has one").to_string();
    for endpoint in [NO_SERVER, &silent, "nonsense"] {
        let begun = Instant::now();
        let offered = completions(endpoint, &["inspect", "d"]);
        assert!(offered.is_empty() && begun.elapsed() < Duration::from_secs(10), "{offered:?}");
    }
}

#[test]
fn bash_offers_commands_after_the_double_dash() {
    let offered = in_bash(NO_SERVER, &["run", "a", "--", "ech"]);
    assert!(offered.contains(&"echo".to_owned()), "{offered:?}");
    assert_eq!(in_bash(NO_SERVER, &["run", "--tr"]), ["--try", "--transfer"]);
}
