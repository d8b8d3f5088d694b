//! Runs that pass a lock to each other.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::job::Job;
use crate::program::until;
use crate::server::Server;

const PARK: &str = "lockctl run --name build --transfer ticket --within 10m a -- true";
const CLAIM: &str = "lockctl run --claim ticket a -- true";

/// Runs a script in the server's directory, and checks its exit status. Returns all its output.
#[track_caller]
pub(crate) fn shell(server: &Server, script: &str, status: i32) -> String {
    let programs = Path::new(env!("CARGO_BIN_EXE_lockctl")).parent().expect("a directory");
    let mut command = Command::new("sh");
    command.args(["-ec", &format!("PATH=$0:$PATH; exec 2>&1; {script}")]).arg(programs);
    command.current_dir(server.cluster.dir.path()).env("LOCK_ENDPOINTS", &server.endpoint);
    let output = command.env("LOCK_CONFIG", "/dev/null").output().expect("it runs");
    let text = String::from_utf8(output.stdout).expect("text");
    assert_eq!(output.status.code(), Some(status), "{script}: {text}");
    assert!(!text.split("plt1_").skip(1).any(|rest| !rest.starts_with('\n')), "it shows a ticket: {text}");
    text
}

#[test]
fn the_guides_steps_transfer_a_lock_with_rising_tokens() {
    let (server, _client) = Server::serving();
    shell(&server, "for s in migrate deploy check; do printf '#!/bin/sh\\necho $LOCK_TOKEN' > $s.sh; done", 0);
    let steps = test_cluster::manual::samples("docs/guides/background-jobs.md", "sh").concat();
    let output = shell(&server, &format!("chmod +x *.sh; {steps}"), 0);
    let tokens: Vec<u64> = output.lines().filter_map(|line| line.parse().ok()).collect();
    assert!(tokens.len() == 3 && tokens.is_sorted_by(|one, next| one < next), "{output}");
    until("it is free", || server.text(&["inspect", "deploy/web"]).contains("is free"));
    let file = fs::metadata(server.cluster.dir.path().join("ticket")).expect("a file");
    assert_eq!(file.permissions().mode() & 0o777, 0o600);
    shell(&server, "lockctl run --verbose --claim ticket deploy/web -- true", 76);
}

#[test]
fn a_mistake_is_refused_before_the_ticket_is_used() {
    let (server, _client) = Server::serving();
    let (other, _other_client) = Server::serving();
    shell(&server, &format!("{PARK}; head -c 50 ticket > cut; : > empty; echo text > notes; ln -s empty link"), 0);
    shell(&server, "iconv -t UTF-16LE ticket > wide", 0);
    for (arguments, cause) in [
        ("--claim cut a", "damaged"),
        ("--claim empty a", "empty"),
        ("--claim notes a", "not a ticket"),
        ("--claim wide a", "not valid text"),
        ("--claim missing a", "no such file"),
        ("--claim-env NO_TICKET a", "not exported"),
        ("--claim $(cat ticket) a", "command line"),
        ("--claim-env $(cat ticket) a", "command line"),
        ("--claim ticket b", "another lock, 'a'"),
        ("--claim ticket a b", "a single lock name"),
        ("--claim ticket --shared a", "cannot be used with"),
        ("--claim ticket --transfer next a", "--within"),
        ("--claim ticket --transfer next --within 2h a", "between 1 ms and 1 h"),
        ("--claim ticket --transfer notes --within 1m a", "choose another path"),
        ("--transfer ticket --within 1m b", "choose another path"),
        ("--claim ticket --transfer link --within 1m a", "regular file"),
        ("--claim ticket --transfer - --within 1m a", "regular file"),
        ("--claim ticket --transfer missing/next --within 1m a", "missing/next"),
        (&format!("--claim ticket --endpoints {} a", other.endpoint), "another cluster"),
    ] {
        let output = shell(&server, &format!("lockctl run {arguments} -- true"), 2);
        assert!(output.contains(cause), "{arguments}: {output}");
    }
    shell(&server, r"printf '\357\273\277 %s \r\n\r\n' $(cat ticket) > saved; lockctl run --claim saved a -- true", 0);
}

#[test]
fn a_failed_command_or_an_unwritable_ticket_releases_the_lock() {
    let (server, _client) = Server::serving();
    for (command, status) in [("false", 1), ("rmdir out", 71)] {
        shell(&server, &format!("mkdir -p out; lockctl run --transfer out/ticket --within 1h a -- {command}"), status);
        until("it is free", || server.text(&["inspect", "a"]).contains("is free"));
    }
}

#[test]
fn an_operator_sees_the_sender_and_the_deadline_and_ends_a_parked_lock() {
    let (server, _client) = Server::serving();
    shell(&server, PARK, 0);
    let waiter = Job::spawn(&server, "a");
    until("it waits", || server.json(&["why", "a"])["blockers"][0]["parked"]["sender"]["client"] == "build");
    for command in ["inspect", "why"] {
        let text = server.text(&[command, "a"]);
        assert!(text.contains("parked for 10m by build") && text.contains("transfer ticket is claimed"), "{text}");
    }
    let parked = &server.json(&["inspect", "a"])["parked"];
    assert!(parked["left_ms"].as_u64().is_some_and(|ms| (1..=600_000).contains(&ms)), "{parked}");
    let forced = shell(&server, &format!("lockctl force-release a --token {}", parked["token"]), 0);
    assert!(forced.ends_with("it is now free\n") && forced.lines().count() == 1, "{forced}");
    waiter.wait_until_started();
    shell(&server, CLAIM, 76);
    let is_recorded = |line: &str| line.contains("held, forced") && line.contains("parked for 10m by build");
    until("the history has it", || server.text(&["history", "a"]).lines().any(is_recorded));
}

#[test]
fn a_spent_ticket_waits_for_the_lock_and_a_cancelled_one_frees_it() {
    let (server, _client) = Server::serving();
    let run = "lockctl run --ticket ticket --try a -- sh -c 'echo claimed $LOCK_CLAIMED'";
    assert_eq!(shell(&server, &format!("{PARK}; {run}; {run}"), 0), "claimed 1\nclaimed 0\n");
    shell(&server, &format!("mv ticket old; {PARK}; lockctl run --ticket old --wait 1s a -- true"), 75);
    assert!(shell(&server, "lockctl cancel-ticket old", 0).contains("already used"));
    assert!(shell(&server, "T=$(cat ticket) lockctl --json cancel-ticket --env T", 0).contains("true"));
    assert_eq!(shell(&server, run, 0), "claimed 0\n");
    assert!(shell(&server, "lockctl cancel-ticket $(cat ticket)", 2).contains("command line"));
    assert!(shell(&server, "lockctl run --ticket ticket b -- true", 2).contains("another lock"));
}
