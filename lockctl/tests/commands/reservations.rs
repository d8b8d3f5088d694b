//! `reserve`, `unreserve`, `reservations` and `run --as`.

use lock_client::blocking::block_on;
use rustix::process::Signal;
use serde_json::Value;
use test_cluster::Program;

use crate::http::caller::{Process, Service};
use crate::job::Job;
use crate::program::{exit_of, exit_with_closed_pipe, lockctl, signal, until};
use crate::server::Server;
use crate::tls::{configured, start_with_rules};
use crate::transfer::shell;

const RESERVE: &str = "lockctl reserve a --as ann --for 3d --note \"$(printf 'big\\033[2J test')\"";

fn until_waiting(server: &Server, count: usize) {
    until("they wait", || server.json(&["inspect", "a"])["waiters"].as_array().map(Vec::len) == Some(count));
}

/// Starts `lockctl reserve`, and waits until it is in the queue of the lock or semaphore `a`.
fn spawn_waiting_reserve(server: &Server, arguments: &str) -> Process {
    let mut command = lockctl(&server.endpoint, &["reserve", "--forever"]);
    let take = Process(command.args(arguments.split(' ')).spawn().expect("it starts"));
    let pid = format!(r#""pid":{},"#, take.0.id());
    until("the take waits", || server.json(&["inspect", "a"]).to_string().contains(&pid));
    take
}

#[test]
fn a_reservation_outlasts_failed_runs_and_a_restart_and_everybody_sees_it() {
    let (mut server, _client) = Server::serving();
    shell(&server, &format!("{RESERVE}; {RESERVE}"), 0);
    server.kill(0);
    server.restart(0);
    server.text(&["members", "wait"]);
    let waiter = Job::spawn(&server, "--shared a");
    until_waiting(&server, 1);
    shell(&server, "lockctl run --as ann a -- false", 1);
    let mut crashed = Job::spawn(&server, "--as ann --lease 3s a");
    let token = crashed.wait_until_started().token;
    crashed.process.0.kill().expect("it runs");
    until("it is back", || server.json(&["reservations"])[0]["token"].as_u64() > Some(token));
    until("the history has it", || server.text(&["history", "a"]).contains(" left"));
    for (command, status) in [
        ("run --try a -- true", 75),
        ("reserve a --as bob --for 1h --wait 1s", 75),
        ("unreserve a --as bob", 0),
        ("why a", 0),
        ("inspect a", 0),
        ("history a", 0),
        ("reservations", 0),
    ] {
        let text = shell(&server, &format!("lockctl {command}"), status);
        let left = if command == "reservations" { "2d 23h" } else { "2 days 23 h" };
        assert!(["ann", left, "[2J test"].iter().all(|part| text.contains(part)), "{command}: {text}");
        assert!(!text.contains('\u{1b}'), "{command}: {text}");
    }
    shell(&server, "lockctl unreserve a --as ann; lockctl unreserve a --as ann", 0);
    assert!(waiter.wait_until_started().token > token);
    waiter.end(0);
}

#[test]
fn two_waiting_calls_of_one_holder_share_a_reservation_and_a_takeover_skips_the_queue() {
    let (server, _client) = Server::serving();
    let job = Job::spawn(&server, "a");
    job.wait_until_started();
    shell(&server, &format!("for i in 1 2; do ({RESERVE}; touch done$i) > /dev/null 2>&1 & done"), 0);
    until_waiting(&server, 2);
    job.end(0);
    until("both have it", || ["done1", "done2"].iter().all(|file| server.cluster.dir.path().join(file).exists()));
    let waiter = Job::spawn(&server, "a");
    until_waiting(&server, 1);
    assert!(shell(&server, "lockctl reserve a --as bob --forever --take-over", 0).contains("reserved by ann"));
    let taken = server.json(&["reserve", "a", "--as=freeze", "--for=1s", "--take-over"]);
    assert!(Some(waiter.wait_until_started().token) > taken["token"].as_u64());
    waiter.end(0);
}

#[test]
fn a_repeated_reserve_finds_the_permit_or_chosen_lock_and_a_cached_lock_counts_as_free() {
    let (server, client) = Server::serving();
    let any =
        |holder| server.json(&["reserve", "--any=a", "--any=b", "--try", "--forever", "--as", holder])["name"].clone();
    drop(block_on(client.acquire("b", lock_client::Mode::Exclusive)));
    assert_eq!([any("ann"), any("bob")], ["a", "b"]);
    server.text(&["unreserve", "a", "--as=ann"]);
    assert_eq!(any("bob"), "b");
    for (host, status) in [("h1", 0), ("h1", 0), ("h1 --weight 2", 2), ("h2", 0), ("h3", 75)] {
        shell(&server, &format!("lockctl reserve boot --limit 2 --forever --try --as {host}"), status);
    }
    shell(&server, "(sleep 1; lockctl unreserve boot --as h2) & lockctl reserve boot --limit 2 --forever --as h3", 0);
    assert_eq!(server.json(&["reservations", "boot"])[1]["slot"], 1);
    assert!(shell(&server, "lockctl reserve boot --forever --as h4", 0).contains("do not exclude each other"));
}

#[test]
fn unreserve_fails_and_names_the_request_while_its_holder_has_one_waiting() {
    let (server, _client) = Server::serving();
    for name in ["a", "b", "a --limit 1"] {
        shell(&server, &format!("lockctl reserve {name} --as ann --forever"), 0);
    }
    for arguments in ["a", "a --name job-1", "a --limit 1", "--any b --any a"] {
        let mut take = spawn_waiting_reserve(&server, &format!("{arguments} --as pr-7"));
        let text = shell(&server, "lockctl unreserve a --as pr-7", 75);
        assert!(text.contains(&format!("pid {})", take.0.id())) && text.contains("cancel each"), "{text}");
        shell(&server, "lockctl unreserve a --as pr; lockctl unreserve a --as pr-70; lockctl unreserve c --as pr-7", 0);
        signal(&take.0, Signal::TERM);
        assert_eq!(exit_of(&mut take.0), Some(143));
        shell(&server, "lockctl unreserve a --as pr-7", 0);
    }
}

#[test]
fn a_closed_pipe_does_not_hide_a_waiting_reservation_request() {
    let (server, _client) = Server::serving();
    shell(&server, RESERVE, 0);
    let _take = spawn_waiting_reserve(&server, "a --as pr-7");
    for (holder, expected) in [("pr-7", 75), ("ann", 0)] {
        let exit = exit_with_closed_pipe(&server.endpoint, &["unreserve", "a", "--json", "--as", holder]);
        assert_eq!(exit, Some(expected), "{holder}");
    }
}

#[test]
fn unreserve_fails_while_its_holder_has_a_request_waiting_in_the_http_service() {
    let (server, _client) = Server::serving();
    let service = Service::start(&server.endpoint);
    shell(&server, RESERVE, 0);
    let request = service.wait_in_background("", "/v1/reservations?name=a&holder=pr-7&for=forever");
    until_waiting(&server, 1);
    assert!(shell(&server, "lockctl unreserve a --as pr-7", 75).contains("1 pending request from the HTTP service"));
    drop(request);
    until_waiting(&server, 0);
    shell(&server, "lockctl unreserve a --as pr-7", 0);
}

#[test]
fn unreserve_fails_for_a_request_that_has_the_lock_but_not_yet_its_reservation() {
    let (server, _client) = Server::serving();
    shell(&server, RESERVE, 0);
    let mut take = spawn_waiting_reserve(&server, "a --as pr-7");
    signal(&take.0, Signal::STOP);
    shell(&server, "lockctl unreserve a --as ann", 0);
    shell(&server, "lockctl unreserve a --as pr-7", 75);
    signal(&take.0, Signal::CONT);
    assert_eq!(exit_of(&mut take.0), Some(0));
    assert!(shell(&server, "lockctl unreserve a --as pr-7", 0).contains("has ended"));
}

#[test]
fn unreserve_fails_if_a_request_waits_behind_its_holders_force_released_reservation() {
    let (server, _client) = Server::serving();
    let service = Service::start(&server.endpoint);
    let (_, promised) = service.ask("POST", "/v1/reservations?name=a&holder=pr-7&for=1h&wait=20s", &[], "");
    server.text(&["end-session", &promised["id"].to_string()]);
    let mut take = spawn_waiting_reserve(&server, "a --as pr-7");
    assert!(shell(&server, "lockctl unreserve a --as pr-7", 75).contains("has ended"));
    assert_eq!(exit_of(&mut take.0), Some(0));
}

#[test]
fn unreserve_succeeds_during_the_waiting_period_after_a_restore() {
    let (mut server, _client) = Server::serving();
    shell(&server, RESERVE, 0);
    server.kill(0);
    let source = format!("--old-data-dir={}", server.cluster.data_dir(1).display());
    let flags = ["restore", "--max-lease=1h", &source].map(str::to_owned);
    let mut restore = server.cluster.program.command(1, &[&flags[..], &server.cluster.arguments(1)].concat());
    assert!(restore.output().expect("it runs").status.success());
    server.restart(0);
    assert!(shell(&server, "lockctl unreserve a --as ann --connect-timeout 20s", 0).contains("has ended"));
    shell(&server, "lockctl unreserve a --as ann", 0);
}

#[test]
fn unreserve_succeeds_if_it_ends_a_waiting_repeated_request_along_with_the_reservation() {
    let (server, _client) = Server::serving();
    shell(&server, RESERVE, 0);
    let [mut first, mut repetition] = [(); 2].map(|()| spawn_waiting_reserve(&server, "a --as pr-7"));
    signal(&repetition.0, Signal::STOP);
    shell(&server, "lockctl unreserve a --as ann", 0);
    assert_eq!(exit_of(&mut first.0), Some(0));
    shell(&server, "lockctl unreserve a --as pr-7", 0);
    signal(&repetition.0, Signal::CONT);
    assert_eq!(exit_of(&mut repetition.0), Some(76));
}

#[test]
fn unreserve_succeeds_despite_ordinary_runs_named_like_its_holder() {
    let (server, _client) = Server::serving();
    let holds = Job::spawn(&server, "--as pr-7 --name pr-7 a");
    holds.wait_until_started();
    let waits = Job::spawn(&server, "--as pr-7 --name pr-7 a");
    until_waiting(&server, 1);
    shell(&server, "lockctl unreserve a --as pr-7", 0);
    holds.end(0);
    waits.end(0);
}

#[test]
fn unreserve_needs_no_list_permission_and_says_what_it_cannot_see() {
    let cluster = start_with_rules("", Some("[[rule]]\nclient = 'me'\nmay = ['acquire', 'reserve']"));
    let messages = |arguments: &[&str]| {
        let output = configured(cluster.dir.path(), arguments).output().expect("it runs");
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stderr).expect("text")
    };
    assert_eq!(messages(&["reserve", "a", "--as=ann", "--forever"]), "");
    assert_eq!(messages(&["unreserve", "a", "--as=ann"]), "");
    assert!(messages(&["unreserve", "a", "--as=ann"]).contains("whether the holder is still waiting"));
}

#[test]
fn reserve_rejects_a_star_and_warns_of_a_question_mark() {
    let (server, _client) = Server::serving();
    for (name, status) in [("'deploy/*'", 2), ("'web-?'", 0)] {
        let text = shell(&server, &format!("lockctl reserve {name} --as freeze --forever"), status);
        assert!(text.contains("do not support wildcards"), "{text}");
    }
}

#[test]
fn reserve_warns_if_the_name_is_in_use_as_the_other_kind_and_its_remedy_blocks_that_use() {
    let (server, _client) = Server::serving();
    for (used, reserved, remedy, right) in [
        ("--limit 2 db", "db", "with --limit 2 --weight 2", "db --limit 2 --weight 2"),
        ("web", "web --limit 2", "without --limit", "web"),
    ] {
        let job = Job::spawn(&server, used);
        job.wait_until_started();
        let text = shell(&server, &format!("lockctl reserve {reserved} --as freeze --forever"), 0);
        assert!(
            text.contains(&format!("pid {})", job.pid())) && text.contains(&format!("the name {remedy}")),
            "{text}"
        );
        job.end(0);
        shell(&server, &format!("lockctl reserve {right} --as freeze --forever"), 0);
        shell(&server, &format!("lockctl run --try {used} -- true"), 75);
    }
}

#[test]
fn reserve_does_not_warn_of_the_same_kind_or_of_a_longer_name() {
    let (server, _client) = Server::serving();
    let jobs = ["--limit 2 db", "db/1", "--limit 2 web/1"].map(|arguments| Job::spawn(&server, arguments));
    for job in &jobs {
        job.wait_until_started();
    }
    for name in ["db --limit 2", "web"] {
        assert_eq!(shell(&server, &format!("lockctl reserve {name} --as ann --forever > /dev/null"), 0), "");
    }
}

#[test]
fn a_restore_keeps_and_lists_the_reservations() {
    let mut server = Server::start();
    server.text(&["members", "wait"]);
    let old = server.json(&["reserve", "a", "--as=ann", "--forever"]);
    server.kill(0);
    let source = format!("--old-data-dir={}", server.cluster.data_dir(1).display());
    let flags = ["restore", "--max-lease=1s", &source].map(str::to_owned);
    let mut restore = server.cluster.program.command(1, &[&flags[..], &server.cluster.arguments(1)].concat());
    let said = String::from_utf8(restore.output().expect("it runs").stdout).expect("text");
    assert!(said.contains("reservations restored: 1;") && said.contains("lock a, reserved by ann"), "{said}");
    server.restart(0);
    let new = server.json(&["reserve", "a", "--as=ann", "--forever", "--wait=1m"]);
    assert!(new["id"] == old["id"] && new["token"].as_u64() > old["token"].as_u64(), "{old} {new}");
}

#[test]
fn a_duration_of_forever_never_expires_as_over_http() {
    let (server, _client) = Server::serving();
    assert_eq!(server.json(&["reserve", "a", "--as=ann", "--for=forever"]).get("left_ms"), Some(&Value::Null));
}

#[test]
fn a_mistake_is_refused_with_its_cause() {
    let server = Server::start();
    for (command, cause) in [
        ("reserve a --as ann", "--for"),
        ("reserve a --for 1h", "--as"),
        ("reserve a --for 1h --as ''", "empty"),
        ("reserve a --as ann --for 367d", "366 days"),
        ("reserve a --as ann --for 0s", "--forever"),
        ("reserve a --as ann --for 1h --note $(printf %0513d 0)", "at most 512 bytes"),
        ("reserve a --for 1h --as $(printf %0129d 0)", "at most 128 bytes"),
        ("reserve a --as ann --for 1h --limit 2 --take-over", "--take-over"),
        ("end-session 1.7988597662402e+15", "may have been rounded; use all its digits"),
        ("force-release a --token 1.79885976624016E+15", "may have been rounded; use all its digits"),
        ("run --as ann a b -- true", "a single lock name"),
        ("run --as ann --shared a -- true", "--shared"),
        ("run --as ann --transfer t --within 1m a -- true", "--as"),
    ] {
        let text = shell(&server, &format!("lockctl {command}"), 2);
        assert!(text.contains(cause), "{command}: {text}");
    }
}

/// `tests/hosts/test_reboots.py` runs the recipe that needs systemd.
#[test]
fn the_guides_steps_deploy_with_rising_tokens_and_leave_no_reservation() {
    let (server, _client) = Server::serving();
    shell(&server, "printf '#!/bin/sh\\necho $LOCK_TOKEN' > deploy.sh; chmod +x deploy.sh", 0);
    let samples = test_cluster::manual::samples("docs/guides/reservations.md", "sh");
    let steps: String = samples.into_iter().filter(|sample| sample.starts_with("lockctl")).collect();
    let output = shell(&server, &steps, 0);
    let tokens: Vec<u64> = output.lines().filter_map(|line| line.parse().ok()).collect();
    assert!(tokens.len() == 3 && tokens.is_sorted_by(|one, next| one < next), "{output}");
    assert_eq!(server.json(&["reservations"]).as_array().map(Vec::len), Some(0));
}
