//! What the metrics report after an operator's mistake, and after a restart.

use std::assert_matches;
use std::fs;
use std::time::{Duration, SystemTime};

use lock_protocol::{
    BeginRun, ClientIdentity, EndRun, FencingToken, Listed, Listing, LockName, LockServiceClient, Open, Outcome,
    Period, RunOutcome, SessionId, SetMark,
};
use rustix::process::Signal;

use crate::cluster::metrics::{get, sample, try_get, wait_for, watched};
use crate::cluster::secured::{Client, TlsCluster};
use crate::cluster::{DEADLINE, call, context, run, signal, token};

const TEAM: &str = "spiffe://example.org/team";
const RULES: &str = "[[rule]]\nclient = '*'\nprefix = 'team/'\nmay = ['acquire', 'list']\nquota = { sessions = 2 }";

/// Lets the metrics show the team's jobs and its identity.
const SHOW_TEAM: &str = "--metrics-prefixes=team/,spiffe://example.org/";

async fn start(count: usize, flags: &[&str]) -> (TlsCluster, Vec<u16>, Client) {
    let (mut cluster, ports) = watched(count);
    let rules = cluster.dir.path().join("rules.toml");
    fs::write(&rules, RULES).expect("written");
    for extra in &mut cluster.extra_arguments {
        extra.push(format!("--access-rules={}", rules.display()));
        extra.extend(flags.iter().map(ToString::to_string));
    }
    let secured = TlsCluster::start(cluster);
    for port in &ports {
        wait_until_ready(*port).await;
    }
    let client = secured.connect(secured.issue(TEAM)).await;
    (secured, ports, client)
}

/// Waits until the member is ready. Returns every metrics page up to the first complete one after that.
async fn wait_until_ready(port: u16) -> Vec<String> {
    let mut pages = Vec::<String>::new();
    let is_ready = |page: &String| sample(page, "plumeria_ready") == Some(1.0) && page.contains("plumeria_marks ");
    let collect = async {
        while !pages.last().is_some_and(is_ready) {
            pages.extend(try_get(port, "/metrics").await.map(|(_, page)| page));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(DEADLINE, collect).await.expect("it becomes ready");
    pages
}

/// Runs a job that fails, in a session that stays open.
async fn run_failing_job(client: &Client, nonce: u128, job: &str) {
    let session = client.open(nonce).await;
    let Ok(Outcome::Granted { token, .. }) = client.acquire(session, 1, job).await else { panic!("{job} is free") };
    fail_run(&client.service, session, job, token).await;
}

/// Records a failed run of a job whose lock the session holds.
async fn fail_run(service: &LockServiceClient, session: SessionId, job: &str, token: FencingToken) {
    let name = LockName::new(job).expect("a name");
    let period = Period::containing(SystemTime::now(), Duration::from_secs(86_400), Duration::ZERO).expect("a period");
    let mark = SetMark { session, name: name.clone(), token, number: 1, period, started_ms: 1, only_check: false };
    call(service.begin_run(context(), BeginRun::from(mark))).await.expect("an answer").expect("allowed");
    let end = EndRun { session, name, number: 1, outcome: RunOutcome::Failed { status: Some(3) }, ended_ms: 2 };
    assert_eq!(call(service.end_run(context(), end)).await.expect("an answer"), Ok(true));
}

#[test]
fn an_empty_rules_file_and_a_partial_certificate_raise_their_gauges_but_lock_no_client_out() {
    run(async {
        let (secured, ports, _) = start(1, &[]).await;
        let files =
            [("rules.toml", "plumeria_access_rules_rejected", 0), ("member-1.crt", "plumeria_tls_files_rejected", 300)];
        let files = files.map(|(file, gauge, bytes)| {
            let path = secured.cluster.dir.path().join(file);
            let whole = fs::read(&path).expect("a file");
            fs::write(&path, &whole[..bytes]).expect("written");
            (path, whole, gauge)
        });
        for (.., gauge) in &files {
            wait_for(ports[0], gauge, |value| value == 1.0).await;
        }
        let client = secured.connect(secured.issue(TEAM)).await;
        assert_matches!(client.acquire(client.open(1).await, 1, "team/a").await, Ok(Outcome::Granted { .. }));
        for (path, whole, _) in &files {
            fs::write(path, whole).expect("written");
        }
        for (.., gauge) in &files {
            wait_for(ports[0], gauge, |value| value == 0.0).await;
        }
    });
}

#[test]
fn the_metrics_name_failed_jobs_and_full_quotas_up_to_their_bound() {
    run(async {
        for (names, first, latest, identity) in [(1, r#"team/\"a"#, "team/b", TEAM), (0, "", "", "")] {
            let (_secured, ports, client) = start(1, &[SHOW_TEAM, &format!("--metrics-names={names}")]).await;
            run_failing_job(&client, 1, "team/\"a").await;
            run_failing_job(&client, 2, "team/b").await;
            let open = Open { nonce: 3, lease_ms: 60_000, identity: ClientIdentity::default() };
            call(client.service.open(context(), open)).await.expect("an answer").expect_err("the quota is full");
            for series in [
                format!(r#"plumeria_job_problem{{name="{first}",state="failed"}}"#),
                r#"plumeria_job_problem{name="",state="failed"}"#.to_owned(),
                format!(r#"plumeria_job_fault_age_seconds{{name="{latest}",fault="failed"}}"#),
                format!(r#"plumeria_identity_quota_used_ratio{{identity="{identity}",resource="sessions"}}"#),
                format!(r#"plumeria_quota_refusal_age_seconds{{identity="{identity}",resource="sessions"}}"#),
            ] {
                wait_for(ports[0], &series, |_| true).await;
            }
            assert_eq!(get(ports[0], "/metrics").await.1.contains("team"), names > 0);
        }
    });
}

#[test]
fn with_tls_the_metrics_report_every_problem_but_show_only_names_with_a_configured_prefix() {
    run(async {
        for (flags, private, public, identity) in [
            (&[][..], "", "", ""),
            (&["--metrics-prefixes=other/,team/public/"], "", "team/public/report", ""),
            (&["--metrics-prefixes=*"], "team/alice@example.org", "team/public/report", TEAM),
        ] {
            let (_secured, ports, client) = start(1, flags).await;
            run_failing_job(&client, 1, "team/alice@example.org").await;
            run_failing_job(&client, 2, "team/public/report").await;
            let open = Open { nonce: 3, lease_ms: 60_000, identity: ClientIdentity::default() };
            call(client.service.open(context(), open)).await.expect("an answer").expect_err("the quota is full");
            wait_for(ports[0], r#"plumeria_jobs{state="failed"}"#, |count| count == 2.0).await;

            let page = get(ports[0], "/metrics").await.1;
            assert_eq!(page.contains("alice"), !private.is_empty(), "{flags:?}");
            assert_eq!(page.contains("team/public"), !public.is_empty(), "{flags:?}");
            assert_eq!(page.contains(TEAM), !identity.is_empty(), "{flags:?}");
            for series in [
                format!(r#"plumeria_job_problem{{name="{private}",state="failed"}}"#),
                format!(r#"plumeria_job_problem{{name="{public}",state="failed"}}"#),
                format!(r#"plumeria_job_fault_age_seconds{{name="{private}",fault="failed"}}"#),
                format!(r#"plumeria_identity_quota_used_ratio{{identity="{identity}",resource="sessions"}}"#),
                format!(r#"plumeria_quota_refusal_age_seconds{{identity="{identity}",resource="sessions"}}"#),
            ] {
                wait_for(ports[0], &series, |_| true).await;
            }
        }
    });
}

#[test]
fn without_tls_the_metrics_name_every_failed_job() {
    run(async {
        let (mut cluster, ports) = watched(1);
        cluster.spawn(1);
        let mut client = crate::cluster::Client::open(&cluster, Duration::from_secs(60)).await;
        let token = token(&client.acquire("report").await);
        fail_run(&client.service, client.session, "report", token).await;
        wait_for(ports[0], r#"plumeria_job_problem{name="report",state="failed"}"#, |_| true).await;
        wait_for(ports[0], r#"plumeria_job_fault_age_seconds{name="report",fault="failed"}"#, |_| true).await;
    });
}

#[test]
fn a_restarted_primary_or_backup_counts_only_new_events() {
    run(async {
        for count in [1, 3] {
            let (mut secured, ports, client) = start(count, &[SHOW_TEAM]).await;
            let id = client.member % count + 1;
            let port = ports[id - 1];
            let failures = "plumeria_runs_failed_total";
            run_failing_job(&client, 1, "team/old").await;
            wait_for(port, "plumeria_marks", |marks| marks == 1.0).await;
            secured.cluster.kill(id);
            secured.cluster.spawn(id);
            assert!(
                wait_until_ready(port).await.iter().all(|page| sample(page, failures).is_none_or(|count| count == 0.0))
            );
            let client = secured.connect(secured.issue(TEAM)).await;
            // A backup starts counting shortly after it is ready.
            for nonce in 2.. {
                assert!(nonce < 5000, "the member counts nothing");
                call(client.service.close(context(), client.open(nonce).await))
                    .await
                    .expect("an answer")
                    .expect("closed");
                if sample(&get(port, "/metrics").await.1, "plumeria_sessions_closed_total") > Some(0.0) {
                    break;
                }
            }
            run_failing_job(&client, 5000, "team/new").await;
            wait_for(port, r#"plumeria_job_fault_age_seconds{name="team/new",fault="failed"}"#, |_| true).await;
            wait_for(port, failures, |count| count == 1.0).await;
            assert!(!get(port, "/metrics").await.1.contains(r#"name="team/old",fault"#));
        }
    });
}

#[test]
fn a_paused_single_member_reports_the_outage_of_its_idle_cluster_even_without_a_history() {
    run(async {
        let (mut cluster, ports) = watched(1);
        cluster.extra_arguments[0].push("--history-mib=0".into());
        cluster.spawn(1);
        cluster.primary().await;
        signal(cluster.pid(1), Signal::STOP);
        tokio::time::sleep(Duration::from_millis(1200)).await;
        signal(cluster.pid(1), Signal::CONT);
        wait_for(ports[0], "plumeria_outages_total", |count| count >= 1.0).await;
        wait_for(ports[0], r#"plumeria_outage_seconds{impact="no_sessions"}"#, |seconds| seconds >= 1.0).await;
        wait_for(ports[0], r#"plumeria_outage_age_seconds{impact="no_sessions"}"#, |_| true).await;
        assert!(!cluster.data_dir(1).join("history").exists());
    });
}

#[test]
fn a_client_with_permissions_for_one_prefix_lists_only_its_own_identitys_sessions() {
    run(async {
        let (secured, _, client) = start(1, &[]).await;
        secured.connect(secured.issue("other")).await.open(1).await;
        let own = client.open(2).await;
        let listed = call(client.service.list(context(), Listing::Sessions { after: None })).await.expect("an answer");
        let Ok(Listed::Sessions { sessions, more: false }) = listed else { panic!("{listed:?}") };
        assert_eq!(sessions.iter().map(|entry| entry.session).collect::<Vec<_>>(), [own]);
    });
}
