//! Tests for `lockctl` as people and scripts call it, both without a cluster and with a small in-memory one.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use lock_client::blocking::block_on;
use lock_client::{LockClient, Mode};
use serde_json::Value;
use test_cluster::secrets::{assert_rejected_without_leak, mistyped_paths, secrets};

use crate::fake::Cluster;
use crate::member;
use crate::program::{
    Lines, NO_SERVER, endpoints, exit_of, exit_with_closed_pipe, held_elsewhere, lockctl, output, until,
};

#[test]
fn a_command_line_error_prints_one_line_and_exits_with_2() {
    let long = "x".repeat(256);
    let cases: &[(&[&str], &str)] = &[
        (&["inspect", &long], "255 bytes"),
        (&["inspect", ""], "invalid value '' for '<NAME>'"),
        (&["history", "--exact", ""], "empty"),
        (&["run", "a\nb", "--", "true"], "control character"),
        (&["run", "a", "--", ""], "command not found"),
        (&["--nonsense", "status"], "--nonsense"),
        (&["nonsense"], "nonsense"),
        (&["--endpoints", "localhost", "status"], "use HOST:PORT"),
        (&["--endpoints", "h:1,h:x", "locks"], "port"),
        (&["run", "--lease", "10", "a", "--", "true"], "such as 500ms, 30s, 5m"),
        (&["run", "--lease", "2h", "a", "--", "true"], "must be between 500 ms and 1 h"),
        (&["run", "--lease", "600ms", "a", "--", "true"], "a lease of 600 ms is too short"),
        (&["run", "--wait", "1M", "a", "--", "true"], "such as 500ms, 30s, 5m"),
        (&["run", "--timeout", "1H", "a", "--", "true"], "such as 500ms, 30s, 5m"),
        (&["run", "--try", "--wait", "1s", "a", "--", "true"], "cannot be used with"),
        (&["run", "a", "a", "--", "true"], "the name 'a' is given twice"),
        (&["run", "a"], "put '--' before the command"),
        (&["run", "mylock", "./job.sh"], "put '--' before the command"),
        (&["run", "mylock", "./job.sh", "--fast"], "put '--' before the command"),
        (&["run", "--once-per", "1h", "a", "pg_dump", "-h", "db1"], "put '--' before the command"),
        (&["run", "-x", "--", "true"], "lockctl run -- -x -- COMMAND"),
        (&["run", "--", "./job.sh"], "the lock name is missing"),
        (&["inspect", "-x"], "lockctl inspect -- -x"),
        (&["members", "add", "4", "4=127.0.0.1:7104"], "omit '4='"),
        (&["members", "replace", "4", "0.0.0.0:7104"], "an address that all members can reach"),
    ];
    for (arguments, expected) in cases {
        let (exit, stdout, stderr) = output(NO_SERVER, arguments);
        assert_eq!(exit, if arguments.ends_with(&[""]) && arguments[0] == "run" { 127 } else { 2 }, "{stderr}");
        assert!(stdout.is_empty() && stderr.lines().count() == 1 && stderr.contains(expected), "{stderr}");
    }
}

#[test]
fn an_oversized_value_is_rejected_before_connecting_and_is_not_echoed() {
    let lines = [
        "locks",
        "semaphores",
        "reservations",
        "marks",
        "deadlocks",
        "history",
        "watch",
        "why --prefix",
        "delete-mark --prefix",
        "end-session --identity",
        "status --name",
    ];
    for (line, bytes) in lines.into_iter().flat_map(|line| [(line, 256), (line, 100_000)]) {
        let long = "x".repeat(bytes);
        let (exit, _, stderr) = output(NO_SERVER, &line.split(' ').chain([long.as_str()]).collect::<Vec<_>>());
        let expected = format!("at most 255 bytes long, not {bytes}");
        assert!(exit == 2 && stderr.contains(&expected) && stderr.len() < 200, "{line}: {stderr}");
    }
}

#[test]
fn an_error_repeats_a_mistyped_path_but_no_secret() {
    let with_files = |arguments: &[&str]| {
        let mut command = lockctl(NO_SERVER, arguments);
        command.envs(["LOCK_TLS_CERT", "LOCK_TLS_KEY", "LOCK_TLS_CA"].map(|name| (name, "/dev/null")));
        command
    };
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("lockctl.toml");
    for secret in secrets() {
        let check = |setting: &str, command: &mut Command| {
            assert_rejected_without_leak(&secret, setting, &command.output().expect("it runs"));
        };
        for name in ["LOCK_TLS_CERT", "LOCK_TLS_KEY", "LOCK_ENDPOINTS", "LOCK_CONFIG"] {
            check(name, with_files(&["status"]).env(name, &secret));
        }
        for flag in ["--tls-cert", "--config", "--endpoints", "--connect-timeout"] {
            check(flag, &mut with_files(&["--json", "status", &format!("{flag}={secret}")]));
            check(flag, &mut with_files(&["status", flag, &secret]));
        }
        check("an argument", &mut with_files(&["status", &secret]));
        if secret.starts_with("plt1_") {
            check("a ticket", &mut lockctl(NO_SERVER, &["cancel-ticket", &secret]));
        }
        for text in [secret.clone(), format!("tls-cert = {secret:?}"), format!("endpoints = {secret:?}")] {
            std::fs::write(&file, &text).expect("written");
            let mut command = with_files(&["status"]);
            check(&text, command.env("LOCK_CONFIG", &file).env_remove("LOCK_TLS_CERT"));
        }
    }
    for path in mistyped_paths() {
        let output = with_files(&["status"]).env("LOCK_TLS_CERT", &path).output().expect("it runs");
        assert!(String::from_utf8_lossy(&output.stderr).contains(&format!("{path}: No such file")), "{output:?}");
    }
}

#[test]
fn a_name_that_starts_with_a_dash_can_be_locked_and_inspected() {
    let cluster = Cluster::start(1);
    let echo = ["run", "--timeout", "10s", "--", "-x", "--", "sh", "-c", "echo $LOCK_NAME"];
    let (exit, stdout, stderr) = output(&endpoints(&cluster), &echo);
    assert_eq!((exit, stdout.as_str(), stderr.as_str()), (0, "-x\n", ""));
    assert_eq!(output(&endpoints(&cluster), &["inspect", "--", "-x"]), (0, "-x is free\n".to_owned(), String::new()));
}

#[test]
fn an_empty_variable_counts_as_unset_and_a_flag_beats_the_variable() {
    let cluster = Cluster::start(1);
    let good = endpoints(&cluster);
    for value in ["", "nonsense", "127.0.0.1:1"] {
        let mut locks = lockctl(value, &["--endpoints", &good, "locks"]);
        for name in ["LOCK_TLS_CERT", "LOCK_TLS_KEY", "LOCK_TLS_CA", "LOCK_TLS_CLUSTER"] {
            locks.env(name, "");
        }
        let output = locks.output().expect("it runs");
        assert!(output.status.success(), "{value}: {}", String::from_utf8_lossy(&output.stderr));
    }
    for value in [format!("{good},"), format!("\"{good}\""), format!("{good}\r")] {
        let (exit, _, stderr) = output(&value, &["locks"]);
        assert_eq!((exit, stderr.as_str()), (0, ""), "{value:?}");
    }
    for (value, cause) in [("nonsense", "port is missing"), ("http://h:1", "URL"), ("h:1;h:2", "commas")] {
        let (exit, _, stderr) = output(value, &["locks"]);
        assert!(exit == 2 && stderr.contains("variable LOCK_ENDPOINTS") && stderr.contains(cause), "{stderr}");
    }
    let variables = ["LOCK_TLS_CERT", "LOCK_TLS_KEY", "LOCK_TLS_CA"].map(|name| (name, "/no/such/file"));
    for (variables, expected) in [(&variables[..], "/no/such/file"), (&variables[..2], "LOCK_TLS_CA is missing")] {
        let refused = lockctl(&good, &["locks"]).envs(variables.iter().copied()).output().expect("it runs");
        let stderr = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.status.code() == Some(2) && stderr.contains(expected), "{stderr}");
        assert!(stderr.contains("LOCK_TLS_CERT") || stderr.contains("LOCK_TLS_CA"), "{stderr}");
    }
}

#[test]
fn rust_log_selects_what_lockctl_logs_except_for_the_command_of_run() {
    let cluster = Cluster::start(1);
    let run = ["run", "a", "--", "true"];
    for (arguments, has_log) in [(&["locks"][..], true), (&run, false), (&[&["-v"][..], &run].concat(), true)] {
        let ended = lockctl(&endpoints(&cluster), arguments).env("RUST_LOG", "lock_client=debug").output();
        let stderr = ended.expect("it runs").stderr;
        assert_eq!(!stderr.is_empty(), has_log, "{arguments:?}: {}", String::from_utf8_lossy(&stderr));
    }
}

#[test]
fn without_a_cluster_lockctl_lists_each_endpoints_response_and_exits_with_69() {
    for arguments in
        [&["locks"][..], &["inspect", "a"], &["status"], &["members"], &["bench"], &["run", "a", "--", "true"]]
    {
        let arguments = [&["--connect-timeout", "200ms", "--endpoints", "127.0.0.1:1,127.0.0.1:2"], arguments].concat();
        let (exit, stdout, stderr) = output(NO_SERVER, &arguments);
        assert_eq!(exit, 69, "{stderr}");
        assert!(stdout.is_empty() && stderr.lines().count() == 1, "{stderr}");
        for expected in ["127.0.0.1:1", "127.0.0.1:2", ": Connection refused", " (127", "--endpoints"] {
            assert_eq!(stderr.matches(expected).count(), 1, "{stderr}");
        }
    }
    let (exit, stdout, _) = output(NO_SERVER, &["status", "--json"]);
    let status: Value = serde_json::from_str(&stdout).expect("JSON");
    assert_eq!((exit, &status["view"], &status["members"][0]["role"]), (69, &Value::Null, &"unreachable".into()));
}

#[test]
fn force_release_works_only_with_the_holders_token() {
    let cluster = Cluster::start(1);
    // The holder learns of the loss from its next keep-alive, which comes sooner with a short lease.
    let builder = LockClient::builder(cluster.addresses()).lease(Duration::from_secs(5));
    let client = block_on(builder.connect()).expect("a session");
    let guard = block_on(client.acquire("orders", Mode::Exclusive)).expect("it is free");
    let endpoints = endpoints(&cluster);
    let token = guard.token().0;
    let other = (token + 1).to_string();
    let (exit, stdout, stderr) = output(&endpoints, &["force-release", "orders", "--token", &other]);
    assert!(exit == 1 && stdout.is_empty() && stderr.contains("no session holds 'orders' with token"), "{stderr}");
    assert!(guard.is_valid());
    let (exit, stdout, stderr) = output(&endpoints, &["force-release", "orders", "--token", &token.to_string()]);
    assert!(exit == 0 && stdout.contains("free once that session acknowledges") && stderr.is_empty(), "{stderr}");
    until("the guard is invalid", || !guard.is_valid());
    let (exit, stdout, stderr) = output(&endpoints, &["run", "--wait", "10s", "orders", "--", "echo", "mine"]);
    assert!(exit == 0 && stdout == "mine\n", "{stderr}");
}

#[test]
fn locks_and_inspect_show_holders_and_waiters() {
    let cluster = Cluster::start(1);
    let held: Vec<_> = ["a/1", "a/2", "b/1"].map(|name| held_elsewhere(&cluster, name)).into();
    let (exit, stdout, _) = output(&endpoints(&cluster), &["locks", "a/"]);
    assert_eq!((exit, stdout.lines().count()), (0, 3), "{stdout}");
    assert!(stdout.starts_with("NAME  MODE ") && stdout.contains("a/2   exclusive  someone on host"), "{stdout}");
    let (_, stdout, _) = output(&endpoints(&cluster), &["locks", "--json"]);
    let listed: Value = serde_json::from_str(&stdout).expect("JSON");
    assert_eq!(listed.as_array().expect("a list").len(), 3);
    assert_eq!((&listed[2]["name"], &listed[2]["holders"][0]["mode"]), (&"b/1".into(), &"exclusive".into()));
    let (_, stdout, _) = output(&endpoints(&cluster), &["inspect", "a/1", "--json"]);
    let entry: Value = serde_json::from_str(&stdout).expect("JSON");
    assert_eq!((&entry["name"], &entry["waiters"]), (&"a/1".into(), &Value::Array(vec![])));
    let (_, stdout, _) = output(&endpoints(&cluster), &["inspect", "free"]);
    assert_eq!(stdout, "free is free\n");
    drop(held);
}

#[test]
fn a_very_long_list_of_locks_is_complete() {
    let members = member::start(2);
    let mut locks = lockctl(&members.addresses[0], &["locks"]);
    let mut locks = locks.stdout(Stdio::piped()).spawn().expect("it starts");
    let lines = BufReader::new(locks.stdout.take().expect("it is piped")).lines();
    assert_eq!(lines.count(), member::locks() + 1, "a header and all locks");
    assert_eq!(exit_of(&mut locks), Some(0));
}

#[test]
fn status_shows_the_newest_view_and_the_members_that_do_not_answer() {
    let members = member::start(2);
    let endpoint = members.addresses[1].clone();
    let (exit, stdout, stderr) = output(&endpoint, &["status", "--json"]);
    assert_eq!(exit, 0, "{stderr}");
    let status: Value = serde_json::from_str(&stdout).expect("JSON");
    assert_eq!(status["view"], serde_json::json!({"id": 4, "primary": 1, "in_sync": [1, 2]}));
    let roles: Vec<&str> =
        status["members"].as_array().expect("a list").iter().map(|it| it["role"].as_str().expect("text")).collect();
    assert_eq!(roles, ["primary", "backup", "unreachable"]);
    assert_eq!(status["members"][0]["address"], members.addresses[0].as_str(), "found through the view");
    assert_eq!((&status["members"][2]["id"], &status["members"][2]["pid"]), (&3.into(), &Value::Null));
    let (exit, stdout, _) = output(&endpoint, &["status"]);
    assert_eq!(exit, 0);
    assert!(
        stdout.contains("\nserving: view 4, primary 1, 2 of 3 members in sync\nmember 3 is not responding"),
        "{stdout}"
    );
    let (_, stdout, _) = output(&endpoint, &["members"]);
    assert!(
        stdout.lines().nth(3).is_some_and(|line| line.trim_start().starts_with("3  ") && line.contains("  no  ")),
        "{stdout}"
    );
}

#[test]
fn a_member_without_a_majority_is_reported_as_unavailable_with_exit_status_69() {
    let members = member::start(1);
    let (exit, stdout, _) = output(&members.addresses[0], &["status"]);
    assert_eq!(exit, 69, "{stdout}");
    assert!(stdout.contains("not serving: 1 of 3 members is responding, 2 are needed\n"), "{stdout}");
    let (exit, stdout, stderr) = output(&members.addresses[0], &["status", "--json"]);
    let status: Value = serde_json::from_str(&stdout).expect("JSON");
    assert_eq!((exit, &status["view"]["in_sync"]), (69, &serde_json::json!([1])));
    assert!(stderr.contains("1 of 3 members is responding, 2 are needed"), "{stderr}");
}

#[test]
fn members_behind_published_ports_are_queried_at_the_address_that_responded() {
    let members = member::start_behind_published_ports(2);
    let published = members.addresses[..2].join(",");
    let (exit, stdout, _) = output(&published, &["status"]);
    assert!(exit == 0 && stdout.contains("serving: view 4, primary 1, 2 of 3 members in sync"), "{stdout}");
    // Only the primary's port is published.
    let (exit, stdout, _) = output(&members.addresses[0], &["status"]);
    assert!(exit == 0 && stdout.contains("serving: view 4, primary 1, 2 of 3 members in sync"), "{stdout}");
    let mut watch = lockctl(&published, &["status", "--watch", "--interval", "100ms", "--json"]);
    let mut watch = watch.stdout(Stdio::piped()).spawn().expect("it starts");
    let first = Lines::of(watch.stdout.take()).next().expect("a line");
    let first: Value = serde_json::from_str(&first).expect("JSON");
    assert_eq!(first["activity"]["locks"], 12);
    assert_eq!(exit_of(&mut watch), Some(0));
}

#[test]
fn a_member_that_names_itself_as_the_primary_is_reported_once() {
    let members = member::start(1);
    let (exit, _, stderr) = output(&members.addresses[0], &["--connect-timeout", "0s", "members", "promote", "2"]);
    assert!(exit == 69 && stderr.matches("not the primary").count() == 1, "{stderr}");
}

#[test]
fn a_promotion_whose_result_is_unknown_is_repeated_until_it_has_finished() {
    let members = member::start(2);
    let (exit, stdout, stderr) = output(&members.addresses[0], &["members", "promote", "3"]);
    assert_eq!((exit, stdout.as_str()), (0, "member 3 is now the primary (view 5)\n"), "{stderr}");
}

#[test]
fn status_waits_for_members_behind_slow_links() {
    let members = member::start_slow(2, Duration::from_millis(1500));
    let (exit, stdout, stderr) = output(&members.addresses.join(","), &["status"]);
    assert!(exit == 0 && stdout.contains("2 of 3 members in sync"), "{stdout}{stderr}");
}

#[test]
fn a_watch_exits_successfully_when_its_reader_closes_the_pipe() {
    let members = member::start(2);
    let mut watch = lockctl(&members.addresses[0], &["status", "--watch", "--interval", "100ms", "--json"]);
    let mut watch = watch.stdout(Stdio::piped()).spawn().expect("it starts");
    let first = Lines::of(watch.stdout.take()).next().expect("a line");
    assert!(first.contains("\"view\""), "{first}");
    assert_eq!(exit_of(&mut watch), Some(0));
}

#[test]
fn the_list_of_locks_can_be_watched() {
    let cluster = Cluster::start(1);
    let (client, guard) = held_elsewhere(&cluster, "a");
    let mut watch = lockctl(&endpoints(&cluster), &["locks", "--watch", "--interval", "100ms", "--json"]);
    let mut watch = watch.stdout(Stdio::piped()).spawn().expect("it starts");
    let lines = Lines::of(watch.stdout.take());
    assert!(lines.next().expect("a line").contains(r#""name":"a""#));
    drop(guard);
    block_on(client.close()).expect("the lock is given back");
    until("the lock is shown as free", || lines.next().expect("a line").contains(r#""holders":[]"#));
    drop(lines);
    assert_eq!(exit_of(&mut watch), Some(0));
}

#[test]
fn a_watch_without_a_cluster_exits_when_its_reader_closes_the_pipe() {
    let mut watch = lockctl(NO_SERVER, &["locks", "--watch", "--connect-timeout", "100ms"]);
    let mut watch = watch.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it starts");
    drop(watch.stdout.take());
    assert_eq!(exit_of(&mut watch), Some(0));
}

#[test]
fn a_full_disk_is_a_failure_and_a_closed_pipe_is_not() {
    let cluster = Cluster::start(1);
    let file = tempfile::NamedTempFile::new().expect("a file");
    for arguments in [&["locks"][..], &["--help"], &["run", "--help"], &["completions", "bash"]] {
        let mut full = Command::new("sh");
        // A file that is not allowed to grow.
        full.args(["-c", "trap '' XFSZ; ulimit -f 0; exec \"$0\" \"$@\"", env!("CARGO_BIN_EXE_lockctl")]);
        full.args(arguments).env("LOCK_ENDPOINTS", endpoints(&cluster)).stdout(file.reopen().expect("a file"));
        let (reader, closed) = std::io::pipe().expect("a pipe");
        drop(reader);
        let mut left = lockctl(&endpoints(&cluster), arguments);
        for (command, expected) in [(&mut full, (71, 1)), (left.stdout(closed), (0, 0))] {
            let ended = command.stderr(Stdio::piped()).spawn().expect("it starts").wait_with_output().expect("it ends");
            let lines = String::from_utf8_lossy(&ended.stderr).lines().count();
            assert_eq!((ended.status.code(), lines), (Some(expected.0), expected.1), "{arguments:?}");
        }
    }
}

#[test]
fn a_closed_pipe_does_not_hide_whether_the_cluster_is_available() {
    for (running, expected) in [(1, 69), (2, 0)] {
        let members = member::start(running);
        for arguments in [&["status"][..], &["status", "--json"]] {
            assert_eq!(exit_with_closed_pipe(&members.addresses[0], arguments), Some(expected), "{arguments:?}");
        }
    }
    assert_eq!(exit_with_closed_pipe(NO_SERVER, &["--connect-timeout=100ms", "members", "--json"]), Some(69));
}

#[test]
fn the_benchmark_kills_only_a_server() {
    let members = member::start(1);
    let (exit, _, stderr) = output(&members.addresses[0], &["bench", "--kill-primary"]);
    assert_eq!(exit, 2, "{stderr}");
    assert!(stderr.contains("is not lock-server"), "{stderr}");
}

#[test]
fn a_prefix_with_a_wildcard_that_selects_no_lock_gets_a_hint() {
    let cluster = Cluster::start(1);
    let _held = ["orders/1", "stars/*"].map(|name| held_elsewhere(&cluster, name));
    let (exit, stdout, stderr) = output(&endpoints(&cluster), &["locks", "orders/*"]);
    assert!(exit == 0 && stdout.lines().count() == 1 && stderr.ends_with("; use orders/\n"), "{stdout}{stderr}");
    assert_eq!(output(&endpoints(&cluster), &["locks", "stars/*"]).2, "");
}
