//! Readiness, status and metrics when a member is running but operators must not rely on it.

use std::time::{Duration, Instant, SystemTime};

use lock_protocol::{Request, RequestNumber, SUBMISSION_MAX_REQUESTS, Submission};
use lock_server::certificates::{Authority, Holder};

use crate::cluster::metrics::{get, sample, start_with_metrics, try_get, wait_for, watched};
use crate::cluster::{Client, DEADLINE, acquire, call, context, lock_server, run};

const LONG: Duration = Duration::from_secs(3600);

/// Returns the first `/readyz` response with this status.
async fn readiness(port: u16, wanted: &str) -> String {
    let begun = Instant::now();
    loop {
        match try_get(port, "/readyz").await {
            Some((status, line)) if status == wanted => return line,
            other => assert!(begun.elapsed() < DEADLINE, "{other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Acquires locks with 2 MB of names, which a member cannot copy instantly.
pub(crate) async fn fill(client: &Client) {
    let numbers: Vec<u64> = (1..=10_000).collect();
    for numbers in numbers.chunks(SUBMISSION_MAX_REQUESTS) {
        let request = |&number| Request { number: RequestNumber(number), command: acquire(&format!("{number:0200}")) };
        let requests = numbers.iter().map(request).collect();
        let submission = Submission { session: client.session, floor: RequestNumber(numbers[0]), requests };
        // If the primary changes, the state just ends up smaller.
        drop(call(client.service.submit(context(), submission)).await);
    }
}

#[test]
fn a_member_that_missed_ops_or_lost_its_directory_is_ready_only_when_it_has_the_data() {
    run(async {
        let (mut cluster, ports) = start_with_metrics(3).await;
        let primary = cluster.primary().await;
        let away = primary % 3 + 1;
        readiness(ports[away - 1], "200").await;
        cluster.kill(away);
        fill(&Client::open(&cluster, LONG).await).await;
        let committed = cluster.status(primary).await.expect("it answers").commit_op;
        for _ in ["missed ops", "lost its directory"] {
            cluster.spawn(away);
            let line = readiness(ports[away - 1], "200").await;
            assert!(line.starts_with("backup") || line.starts_with("primary"), "{line}");
            let status = cluster.status(away).await.expect("it answers");
            assert!(status.last_op >= committed, "op {} of {committed}", status.last_op);
            cluster.kill(away);
            std::fs::remove_dir_all(cluster.data_dir(away)).expect("removed");
        }
    });
}

#[test]
fn a_member_warns_before_its_certificate_expires_and_is_not_ready_until_it_is_renewed() {
    run(async {
        let (mut cluster, ports) = watched(1);
        let authority = Authority::new().expect("an authority");
        let dir = cluster.dir.path().to_owned();
        let install = |valid_for: Duration| {
            let end = SystemTime::now() + valid_for;
            let issued = authority.issue(&Holder::Member(1, "plumeria".into()), end).expect("issued");
            for (name, text) in
                [("ca", &authority.issued().certificate), ("key", &issued.key), ("cert", &issued.certificate)]
            {
                std::fs::write(dir.join(name), text).expect("written");
            }
            end.duration_since(SystemTime::UNIX_EPOCH).expect("after 1970").as_secs() as f64
        };
        let flags = ["ca", "key", "cert"].map(|name| format!("--tls-{name}={}", dir.join(name).display()));
        cluster.extra_arguments[0].extend(flags);
        install(LONG * 48);
        cluster.spawn(1);
        readiness(ports[0], "200").await;
        assert!(!cluster.read_log(1).contains("this member's certificate"));

        let end = install(Duration::from_secs(8));
        let line = readiness(ports[0], "503").await;
        assert!(line.contains("this member's certificate expired"), "{line}");
        assert!(cluster.read_log(1).contains("this member's certificate expires at"));
        let (_, page) = get(ports[0], "/metrics").await;
        assert_eq!(sample(&page, "plumeria_certificate_validity_seconds{limit=\"end\"}"), Some(end));
        assert_eq!(sample(&page, "plumeria_ready"), Some(0.0));

        install(LONG * 48);
        readiness(ports[0], "200").await;
    });
}

#[test]
fn a_restored_cluster_reports_that_it_opens_no_sessions_until_it_does() {
    run(async {
        let (mut cluster, ports) = watched(1);
        let restored = lock_server().args(["restore", "--max-lease=5s"]).args(cluster.arguments(1)).output();
        assert!(restored.expect("it runs").status.success());
        cluster.spawn(1);
        cluster.primary().await;
        let metric = "plumeria_refuses_sessions{reason=\"restore\"}";
        let line = cluster.status(1).await.and_then(|status| status.waits_for).expect("a reason");
        assert!(line.starts_with("not accepting clients for another "), "{line}");
        wait_for(ports[0], metric, |value| value == 1.0).await;
        wait_for(ports[0], metric, |value| value == 0.0).await;
        assert_eq!(cluster.status(1).await.expect("it answers").waits_for, None);
        Client::open(&cluster, LONG).await;
    });
}

#[test]
fn the_oldest_revoke_ages_while_other_locks_are_granted() {
    run(async {
        let (cluster, ports) = start_with_metrics(1).await;
        let mut holder = Client::open(&cluster, LONG).await;
        let mut waiter = Client::open(&cluster, LONG).await;
        let held = crate::cluster::token(&holder.acquire("stuck").await);
        waiter.acquire("stuck").await;
        waiter.acquire("other").await;
        wait_for(ports[0], "plumeria_oldest_revoke_seconds", |seconds| seconds >= 1.0).await;
        holder.release("stuck", held).await;
        wait_for(ports[0], "plumeria_oldest_revoke_seconds", |seconds| seconds == 0.0).await;
    });
}
