//! An invocation that does not start its command never looks like a success, unless another run explains it.

use std::time::{Duration, SystemTime};

use lock_client::blocking::block_on;
use lock_client::{LockClient, Mode, Once, Period, Retry, RunOutcome};

use crate::http::caller::Process;
use crate::nesting::words;
use crate::once::latest_run;
use crate::program::{NO_SERVER, exit_of, in_parallel, output, until};
use crate::server::Server;
use crate::tls::{configured, start_with_rules};

/// A schedule whose period does not end during a test.
const LEAP_DAYS: [&str; 4] = ["run", "--quiet", "--schedule", "TZ=UTC 0 0 29 2 *"];
const HOUR: Duration = Duration::from_secs(3600);

fn leap_job(rest: &str) -> Vec<&str> {
    [&LEAP_DAYS[..], &words(rest)].concat()
}

#[test]
fn each_exhausted_quota_gives_exit_status_69() {
    let with_value = format!("--try --value {} a", "v".repeat(1000));
    let cases = [
        ("sessions = 0", &["--try a"][..]),
        ("lock-entries = 0", &["--try a", "--try --all a b", "--wait 1m a", "--try --limit 2 a", "--once-per 1h a"]),
        ("lock-entries = 2", &[with_value.as_str()]),
        ("marks = 0", &["--once-per 1h a", "--once-per 1h --retry-failed a"]),
    ];
    in_parallel(&cases, |(quota, lines)| {
        let rules = format!("[[rule]]\nclient = 'me'\nmay = ['acquire', 'list']\nquota = {{ {quota} }}");
        let cluster = start_with_rules("", Some(&rules));
        for line in lines.iter().map(|line| format!("run {line} -- echo ran")) {
            let ended = configured(cluster.dir.path(), &words(&line)).output().expect("it runs");
            let names_quota = String::from_utf8_lossy(&ended.stderr).contains(quota);
            assert!(ended.status.code() == Some(69) && ended.stdout.is_empty() && names_quota, "{line}: {ended:?}");
        }
    });
}

/// Marks a 30-day period for a run that started an hour ago.
fn mark_month(client: &LockClient) {
    let started = SystemTime::now() - HOUR;
    let from_ms = Period::containing(started, HOUR, Duration::ZERO).expect("a period").from_ms();
    let month = Period::new(from_ms, from_ms + 720 * 3_600_000).expect("a period");
    let guard = block_on(client.acquire("job", Mode::Exclusive)).expect("it is free");
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    assert_eq!(runtime.block_on(guard.set_mark(month, started)).expect("an answer"), None);
}

#[test]
fn after_a_change_from_monthly_to_every_minute_the_job_runs_with_a_warning() {
    let (server, client) = Server::serving();
    mark_month(&client);
    block_on(client.close()).expect("the session ends");
    let line = ["run", "--quiet", "--schedule", "TZ=UTC * * * * *", "job", "--", "false"];
    let (exit, _, stderr) = output(&server.endpoint, &line);
    assert!(exit == 1 && stderr.contains("the schedule of job has changed"), "{stderr}");
}

#[test]
fn a_library_runs_after_a_change_to_a_shorter_period_in_a_cluster_with_counter_tokens() {
    let mut cluster = test_cluster::Launcher::stopped(1);
    cluster.extra_arguments[0].push("--tokens=counter".into());
    cluster.spawn(1);
    let server = Server { endpoint: cluster.endpoints[0].to_string(), cluster };
    let client = server.connect();
    for length in [HOUR * 24 * 366, Duration::from_millis(1)] {
        until("the job runs", || {
            let period = Period::containing(SystemTime::now(), length, Duration::ZERO).expect("a period");
            matches!(block_on(client.run_once("job", period, Retry::Never)), Ok(Once::Run(_)))
        });
    }
    assert_eq!(server.json(&["upgrade", "--yes"])["tokens"], "counter");
    let (exit, _, stderr) = crate::program::output(&server.endpoint, &["upgrade"]);
    assert!(exit == 2 && stderr.contains("pass --yes"), "{exit}: {stderr}");
    assert_eq!(Server::serving().0.json(&["upgrade"])["tokens"], "clock", "nothing is left to confirm");
    assert!(server.connect().session().0 < 1_000_000);
}

#[test]
fn a_missing_command_is_a_failed_run_that_leaves_the_period_to_other_hosts() {
    let (server, client) = Server::serving();
    let _held = block_on(client.acquire("held", Mode::Exclusive)).expect("it is free");
    server.text(&leap_job("done -- true"));
    let cases = [
        (server.endpoint.as_str(), "missing -- /no/command", 127),
        (&server.endpoint, "folder -- /", 126),
        (&server.endpoint, "done -- /no/command", 127),
        (&server.endpoint, "held -- /no/command", 127),
        (NO_SERVER, "--connect-timeout 100ms away -- /no/command", 127),
    ];
    in_parallel(&cases, |(endpoint, rest, status)| {
        let (exit, _, stderr) = output(endpoint, &leap_job(rest));
        assert_eq!(
            (exit, stderr.contains("this failure may not have been recorded")),
            (status, endpoint == NO_SERVER || rest.starts_with("held")),
            "{stderr}"
        );
    });
    let failed = |status| RunOutcome::Failed { status: Some(status) };
    let outcomes = ["missing", "folder", "done"].map(|name| latest_run(&server, name).outcome);
    assert_eq!(outcomes, [failed(127), failed(126), RunOutcome::Succeeded]);
    assert_eq!(server.text(&leap_job("missing -- echo ran")), "ran\n");
}

#[test]
fn a_holder_without_a_run_gives_exit_status_0_only_if_the_cluster_knows_the_schedule() {
    let (server, client) = Server::serving();
    assert_eq!(output(&server.endpoint, &leap_job("--retry-failed known -- false")).0, 1);
    let _held = ["known", "new"].map(|name| block_on(client.acquire(name, Mode::Exclusive)).expect("it is free"));
    in_parallel(&[("known -- false", 0), ("new -- false", 75)], |(rest, status)| {
        let (exit, _, stderr) = output(&server.endpoint, &leap_job(rest));
        assert!(exit == status && stderr.contains("no run has been recorded"), "{rest}: {stderr}");
    });
}

#[test]
fn ending_an_identitys_sessions_reports_the_quota_that_keeps_its_waiters_out() {
    let rules = "[[rule]]\nclient = 'me'\nmay = ['acquire', 'list', 'force-release']\n";
    let cluster = start_with_rules("", Some(rules));
    let command = |line| configured(cluster.dir.path(), &words(line));
    let ask = |line| command(line).output().expect("it runs");
    let shows = |line, text| until(text, || String::from_utf8_lossy(&ask(line).stdout).contains(text));
    let _holder = Process(command("run --lease 1m a -- sleep 600").spawn().expect("it starts"));
    shows("sessions", "  me\n");
    let mut waiter = Process(command("run --lease 5s a -- true").spawn().expect("it starts"));
    shows("why a", "1 waiter");
    let remedy = "quota = { sessions = 0 }";
    std::fs::write(cluster.dir.path().join("rules.toml"), format!("{rules}{remedy}")).expect("written");
    shows("usage", "/0 ");
    assert!(String::from_utf8_lossy(&ask("end-session --identity me").stderr).contains(remedy));
    assert_eq!(exit_of(&mut waiter.0), Some(69));
}
