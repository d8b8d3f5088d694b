//! Tests that terminal output fits and has colour, and that a key press ends a watch.

use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::member;
use crate::member::Members;

/// A timeout that is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Starts `lockctl` on a new terminal with 80 columns and 24 rows.
fn at_terminal(members: &Members, arguments: &str, variables: &[(&str, &str)]) -> Child {
    let line = format!("stty cols 80 rows 24; {} {arguments}", env!("CARGO_BIN_EXE_lockctl"));
    let mut command = Command::new("script");
    command.args(["--quiet", "--return", "--command", &line, "/dev/null"]).env("TERM", "xterm").env_remove("NO_COLOR");
    command.env("LOCK_ENDPOINTS", &members.addresses[0]).envs(variables.iter().copied());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts")
}

/// All output, and the exit status.
fn wait_for_exit(mut child: Child) -> (String, Option<i32>) {
    let mut output = String::new();
    child.stdout.take().expect("it is piped").read_to_string(&mut output).expect("text");
    (output, child.wait().expect("a child").code())
}

/// The text without escape sequences.
fn plain(output: &str) -> String {
    let mut parts = output.split('\u{1b}');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        text + part.split_once(|end: char| end.is_ascii_alphabetic()).map_or("", |(_, rest)| rest)
    })
}

#[test]
fn status_and_locks_fit_into_80_columns_and_use_colour_unless_disabled() {
    let members = member::start(2);
    for arguments in ["status", "status --wide", "members"] {
        let (output, exit) = wait_for_exit(at_terminal(&members, arguments, &[]));
        assert_eq!(exit, Some(0), "{output}");
        assert!(output.contains("\u{1b}[1m") && output.contains("\u{1b}[31m"), "{output:?}");
        let fits = plain(&output).lines().all(|line| line.trim_end().chars().count() <= 80);
        assert!(fits || arguments.contains("wide"), "{output}");
    }
    for variable in [("NO_COLOR", "1"), ("TERM", "dumb")] {
        let (output, _) = wait_for_exit(at_terminal(&members, "status", &[variable]));
        assert!(output.contains("serving") && !output.contains('\u{1b}'), "{output:?}");
    }
}

#[test]
fn a_key_press_ends_a_watch_and_restores_the_terminal() {
    let members = member::start(2);
    for arguments in ["status --watch", "locks --watch"] {
        let mut watch = at_terminal(&members, &format!("{arguments} && stty -a"), &[]);
        let mut output = Vec::new();
        let mut part = [0; 4096];
        let begun = Instant::now();
        let mut stdout = watch.stdout.take().expect("it is piped");
        while !String::from_utf8_lossy(&output).contains("\u{1b}[J") {
            assert!(begun.elapsed() < TIMEOUT, "{arguments} shows nothing");
            let read = stdout.read(&mut part).expect("output");
            output.extend_from_slice(&part[..read]);
        }
        watch.stdin.as_mut().expect("it is piped").write_all(b"q").expect("it reads");
        watch.stdout = Some(stdout);
        let (rest, exit) = wait_for_exit(watch);
        assert_eq!(exit, Some(0), "{arguments}");
        assert!(rest.contains("\u{1b}[?1049l") && rest.contains(" icanon") && rest.contains(" echo "), "{rest:?}");
    }
}
