//! Tests for `lockctl run` nested inside `lockctl run`.

use std::process::Stdio;

use lock_client::blocking::block_on;

use crate::http::caller::Process;
use crate::program::{Lines, exit_of, lockctl, output, until};
use crate::server::Server;

/// The words of a command line, with the path of `lockctl`.
pub(crate) fn words(line: &str) -> Vec<&str> {
    line.split(' ').map(|word| if word == "lockctl" { env!("CARGO_BIN_EXE_lockctl") } else { word }).collect()
}

#[test]
fn an_inner_run_fails_at_once_only_if_it_could_never_get_its_lock_or_permit() {
    let (server, _client) = Server::serving();
    let (other, _other_client) = Server::serving();
    let elsewhere = format!("--endpoints {} a", other.endpoint);
    for (runs, status, has_run) in [
        (&["a", "a"][..], 75, false),
        (&["--all b a", "c", "--all d a"], 75, false),
        (&["--shared a", "a"], 75, false),
        (&["a", "--shared a"], 75, false),
        (&["--limit 3 a", "--limit 3 a", "--limit 3 --weight 2 a"], 75, false),
        (&["a", &elsewhere, "a"], 75, false),
        (&["a", "--once-per 1d --quiet a"], 75, false),
        (&["--once-per 1d job", "--once-per 1d job"], 0, false),
        (&["a", "--schedule @daily --time-zone UTC a"], 75, false),
        (&["--shared a", "--shared a"], 0, true),
        (&["--limit 2 a", "a", "--limit 2 a"], 0, true),
        (&["a", &elsewhere], 0, true),
    ] {
        let line = format!("run --max-hold 1m {} -- echo ran", runs.join(" -- lockctl run "));
        let (exit, stdout, stderr) = output(&server.endpoint, &words(&line));
        assert_eq!((exit, stdout == "ran\n"), (status, has_run), "{line}: {stderr}");
        assert_eq!(stderr.contains("can never get"), !has_run, "{line}: {stderr}");
    }
}

#[test]
fn a_variable_that_is_damaged_or_from_an_ended_run_has_no_effect() {
    let (server, _client) = Server::serving();
    for value in [&server.text(&words("run a -- printenv LOCKCTL_HELD")), "[{"] {
        let ran = lockctl(&server.endpoint, &words("run a -- true")).env("LOCKCTL_HELD", value).status();
        assert!(ran.expect("it runs").success(), "{value}");
    }
}

/// Starts a script under a lock, and waits until it is running. `$0` is `lockctl`.
fn outer(server: &Server, name: &str, script: &str) -> (Process, Lines) {
    let mut run = lockctl(&server.endpoint, &["run", name, "--", "sh", "-c", &format!("echo; {script}")]);
    run.args(words("lockctl")).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut run = Process(run.spawn().expect("it starts"));
    let lines = Lines::of(run.0.stdout.take());
    lines.next().expect("the script starts");
    (run, lines)
}

#[test]
fn a_daemon_started_by_a_run_gets_the_lock_after_that_run() {
    let (server, client) = Server::serving();
    let (mut run, lines) = outer(&server, "a", r#"setsid "$0" run --wait 1m a -- echo ran & cat"#);
    until("the daemon waits", || block_on(client.inspect("a")).expect("an answer").waiters.len() == 1);
    drop(run.0.stdin.take());
    assert_eq!((exit_of(&mut run.0), lines.next().as_deref()), (Some(0), Some("ran")));
}

#[test]
fn two_jobs_that_nest_locks_in_opposite_order_are_listed_as_a_deadlock() {
    let (server, _client) = Server::serving();
    let mut jobs = [("a", "b"), ("b", "a")]
        .map(|(first, second)| outer(&server, first, &format!(r#"cat; "$0" run {second} -- true"#)));
    for (job, _) in &mut jobs {
        drop(job.0.stdin.take());
    }
    until("the cycle is listed", || server.json(&["deadlocks"])[0].is_object());
}

#[test]
fn an_inner_run_hides_the_lists_of_the_outer_run_but_not_its_slot() {
    let (server, _client) = Server::serving();
    let mut line = words("run --limit 1 pool -- lockctl run --all a b -- lockctl run c -- sh -c");
    line.push("echo $LOCK_NAME ${LOCK_NAMES-unset} ${LOCK_TOKENS-unset} $LOCK_SLOT");
    assert_eq!(server.text(&line), "c unset unset 0\n");
}

#[test]
fn holds_succeeds_only_if_the_innermost_run_has_the_exclusive_lock() {
    let (server, _client) = Server::serving();
    let (other, _other_client) = Server::serving();
    let elsewhere = format!("--endpoints {} a", other.endpoint);
    for (runs, status) in [
        (&["a"][..], 0),
        (&["--all b a"], 0),
        (&["--once-per 1d a"], 0),
        (&["b", "a"], 0),
        (&["--any a --any b"], 0),
        (&["--any b --any a"], 1),
        (&["b"], 1),
        (&["a", "b"], 1),
        (&["--shared a"], 1),
        (&["--limit 1 a"], 1),
        (&["a", "--limit 1 a"], 1),
        (&[&elsewhere], 1),
    ] {
        let line = format!("run {} -- setsid -w lockctl holds a", runs.join(" -- lockctl run "));
        assert_eq!(output(&server.endpoint, &words(&line)), (status, String::new(), String::new()), "{line}");
    }
}

#[test]
fn holds_fails_with_the_variables_of_an_ended_run_while_another_run_has_the_lock() {
    let (server, _client) = Server::serving();
    let inherited = server.text(&words("run a -- printenv LOCKCTL_HELD"));
    let (_run, _lines) = outer(&server, "a", "cat");
    for value in [&inherited, "[{", ""] {
        let holds = lockctl(&server.endpoint, &words("holds a")).env("LOCKCTL_HELD", value).status();
        assert_eq!(holds.expect("it runs").code(), Some(1), "{value}");
    }
}

#[test]
#[cfg(not(plumeria_portable))]
fn holds_fails_in_a_daemon_although_its_run_still_has_the_lock() {
    let (server, _client) = Server::serving();
    // The daemon asks once it has lost its parent, and so has become a child of the run.
    let daemon = r#"until [ $(cut -d" " -f4 /proc/$$/stat) = $1 ]; do sleep 0.02; done; "$0" holds a; echo $?"#;
    let (_run, lines) = outer(&server, "a", &format!(r#"setsid -f sh -c '{daemon}' "$0" $PPID; cat"#));
    assert_eq!(lines.next().as_deref(), Some("1"));
}
