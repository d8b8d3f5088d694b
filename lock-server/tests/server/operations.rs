//! What a member reports to monitoring and to the service manager.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::{Duration, Instant};

use crate::cluster::metrics::{ask, get, sample, start_with_metrics, try_get, wait_for, watched};
use crate::cluster::{Client, Cluster, DEADLINE, run, signal, token};
use rustix::process::Signal;
use test_cluster::wait::until;
use tokio::net::TcpStream;

/// Waits until a path responds with this status. Returns the body.
async fn wait_for_status(port: u16, path: &str, status: &str) -> String {
    let started = Instant::now();
    loop {
        let answer = try_get(port, path).await;
        if let Some((found, body)) = &answer
            && found == status
        {
            return body.clone();
        }
        assert!(started.elapsed() < DEADLINE, "{path} is answered {answer:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn a_pause_shows_up_in_the_election_timeout_metric_and_the_log() {
    run(async {
        let (mut cluster, ports) = watched(3);
        // An empty variable selects the default filter.
        cluster.environment.push(("RUST_LOG".into(), String::new()));
        for id in 1..=3 {
            cluster.spawn(id);
        }
        wait_for_status(ports[0], "/readyz", "200").await;
        // A busy machine can stretch a pause until it no longer counts, so the test makes more than the two it needs.
        for _ in 0..4 {
            signal(cluster.pid(1), Signal::STOP);
            tokio::time::sleep(Duration::from_millis(500)).await;
            signal(cluster.pid(1), Signal::CONT);
            get(ports[0], "/metrics").await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        wait_for(ports[0], "plumeria_patience_seconds", |value| value > 0.5).await;
        until("the log has the line", || cluster.read_log(1).contains("raised the election timeout")).await;
    });
}

#[test]
fn metrics_count_waits_grants_and_revokes() {
    run(async {
        let (cluster, ports) = start_with_metrics(1).await;
        let lease = Duration::from_secs(60);
        let mut holder = Client::open_attached(&cluster, lease).await;
        let mut waiter = Client::open(&cluster, lease).await;
        let held = token(&holder.acquire("a").await);
        waiter.acquire("a").await;
        holder.wait_for_revoke("a", held).await;
        for (name, expected) in [
            ("plumeria_sessions", 2.0),
            ("plumeria_locks", 1.0),
            ("plumeria_waiters", 1.0),
            ("plumeria_grants_total{how=\"at_once\"}", 1.0),
            ("plumeria_connections{peer=\"client\"}", 3.0),
        ] {
            wait_for(ports[0], name, |value| value == expected).await;
        }
        holder.release("a", held).await;
        for (name, expected) in [
            ("plumeria_locks", 1.0),
            ("plumeria_waiters", 0.0),
            ("plumeria_grants_total{how=\"queued\"}", 1.0),
            ("plumeria_wait_seconds_count", 1.0),
            ("plumeria_hold_seconds_count", 1.0),
        ] {
            wait_for(ports[0], name, |value| value == expected).await;
        }
        // A slow call may be repeated and counted again.
        for (name, at_least) in [
            ("plumeria_requests_total{kind=\"acquire\"}", 2.0),
            ("plumeria_acquire_seconds_count", 2.0),
            ("plumeria_revokes_total", 1.0),
            ("plumeria_callbacks_total{result=\"acknowledged\"}", 1.0),
            ("plumeria_terms_total", 1.0),
            ("plumeria_view_changes_total", 1.0),
            ("plumeria_flush_seconds_count", 1.0),
            ("plumeria_log_bytes", 1.0),
            ("plumeria_log_written_bytes_total", 1.0),
            ("plumeria_resident_memory_bytes", 1e6),
        ] {
            wait_for(ports[0], name, |value| value >= at_least).await;
        }
        let (_, page) = get(ports[0], "/metrics").await;
        assert!(page.contains("durability=\"nvm\",medium=\"file, durable\"} 1"), "{page}");
    });
}

#[test]
fn metrics_show_the_role_the_view_and_the_lag_of_each_member() {
    run(async {
        let (_cluster, ports) = start_with_metrics(3).await;
        let started = Instant::now();
        loop {
            let mut pages = Vec::new();
            for port in &ports {
                pages.push(get(*port, "/metrics").await.1);
            }
            let count = |name: &str| pages.iter().filter(|page| sample(page, name) == Some(1.0)).count();
            let roles = [count("plumeria_role{role=\"primary\"}"), count("plumeria_role{role=\"backup\"}")];
            let in_sync = "plumeria_members{standing=\"in_sync\"}";
            let lags = pages.iter().map(|page| page.matches("plumeria_member_lag_ops{member=").count());
            let agreed = pages.iter().all(|page| {
                let same = |name| sample(page, name) == sample(&pages[0], name);
                same("plumeria_view") && same("plumeria_applied_op") && sample(page, in_sync) == Some(3.0)
            });
            // Only the primary reports the lag of the others.
            if roles == [1, 2] && count("plumeria_serving") == 3 && agreed && lags.sum::<usize>() == 2 {
                return;
            }
            assert!(started.elapsed() < DEADLINE, "{}", pages.join("\n---\n"));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
}

#[test]
fn the_guide_lists_exactly_the_exported_metrics() {
    let guide = include_str!("../../../docs/reference/metrics.md");
    let in_guide: Vec<(String, String, String)> = guide
        .lines()
        .filter_map(|line| {
            let cells: Vec<&str> = line.strip_prefix("| `plumeria_")?.trim_end_matches(" |").split(" | ").collect();
            // The alerts table has different columns.
            let [name, kind, help] = cells[..] else { return None };
            Some((format!("plumeria_{}", name.trim_end_matches('`')), kind.to_owned(), help.to_owned()))
        })
        .collect();
    run(async {
        let (_cluster, ports) = start_with_metrics(1).await;
        // A busy member omits its lock table metrics.
        wait_for(ports[0], "plumeria_terms_total", |_| true).await;
        let (_, page) = get(ports[0], "/metrics").await;
        let mut on_page = Vec::new();
        for (help, kind) in page.lines().zip(page.lines().skip(1)) {
            if let (Some(help), Some(kind)) = (help.strip_prefix("# HELP "), kind.strip_prefix("# TYPE ")) {
                let (name, help) = help.split_once(' ').expect("a help");
                let (same, kind) = kind.split_once(' ').expect("a type");
                assert_eq!(name, same);
                on_page.push((name.to_owned(), kind.to_owned(), help.to_owned()));
            }
        }
        on_page.sort();
        let mut in_guide = in_guide;
        in_guide.sort();
        assert!(on_page.len() > 30);
        assert_eq!(in_guide, on_page);
    });
}

#[test]
fn a_member_without_a_majority_is_alive_but_not_ready() {
    run(async {
        let (mut cluster, ports) = watched(3);
        cluster.spawn(1);
        assert_eq!(wait_for_status(ports[0], "/healthz", "200").await, "alive\n");
        let (status, reason) = get(ports[0], "/readyz").await;
        assert!(status == "503" && reason.starts_with("not ready: "), "{status} {reason}");

        cluster.spawn(2);
        cluster.spawn(3);
        cluster.primary().await;
        let ready = wait_for_status(ports[0], "/readyz", "200").await;
        assert!(ready.contains(" in view "), "{ready}");
        cluster.kill(2);
        cluster.kill(3);
        wait_for_status(ports[0], "/readyz", "503").await;
        assert_eq!(get(ports[0], "/healthz").await.0, "200");
    });
}

#[test]
fn invalid_and_stalled_metrics_requests_do_not_disturb_the_member() {
    run(async {
        let (cluster, ports) = start_with_metrics(1).await;
        for (request, expected) in [
            (&b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n"[..], "HTTP/1.1 404 "),
            (b"POST /metrics HTTP/1.1\r\nConnection: close\r\nContent-Length: 0\r\n\r\n", "HTTP/1.1 405 "),
            (b"\xff\xfe\r\n\r\n", "HTTP/1.1 400 "),
            // The longest possible request, left unterminated.
            (&[b'a'; 8 << 10], "HTTP/1.1 431 "),
        ] {
            let answer = ask(ports[0], request).await.expect("an answer");
            assert!(answer.starts_with(expected), "{answer}");
        }
        // Silent connections occupy all slots until they are closed.
        let mut silent = Vec::new();
        for _ in 0..16 {
            silent.push(TcpStream::connect(("127.0.0.1", ports[0])).await.expect("connected"));
        }
        let mut client = Client::open(&cluster, Duration::from_secs(60)).await;
        token(&client.acquire("a").await);
        drop(silent);
        wait_for_status(ports[0], "/healthz", "200").await;
    });
}

#[test]
fn refused_connections_are_counted_by_reason() {
    run(async {
        let (cluster, ports) = start_with_metrics(1).await;
        let port: u16 =
            cluster.endpoints[0].to_string().rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
        // Longer than a hello, so that the member rejects it immediately.
        drop(ask(port, &[b'x'; 4096]).await);
        wait_for(ports[0], "plumeria_connections_refused_total{reason=\"malformed\"}", |count| count == 1.0).await;
        let stranger = wire::Hello { role: wire::Role::Client, cluster: 7, sender: 0, secret: 0 };
        wire::dial(None, &cluster.endpoints[0], &stranger, DEADLINE).await.expect_err("refused");
        wait_for(ports[0], "plumeria_connections_refused_total{reason=\"other_cluster\"}", |count| count == 1.0).await;
    });
}

/// Returns the reports to the service manager, up to the first one that satisfies the predicate.
fn reports(manager: &UnixDatagram, expected: impl Fn(&str) -> bool) -> Vec<String> {
    let mut received = Vec::new();
    let mut datagram = [0; 4096];
    while !received.last().is_some_and(|last: &String| expected(last)) {
        let size = manager.recv(&mut datagram).unwrap_or_else(|error| panic!("{error} after {received:?}"));
        received.push(String::from_utf8_lossy(&datagram[..size]).into_owned());
    }
    received
}

/// Acts as a cluster's service manager, with a watchdog.
fn fake_service_manager(cluster: &mut Cluster) -> UnixDatagram {
    let name = format!("plumeria-test-{}", cluster.endpoints[0]);
    let address = SocketAddr::from_abstract_name(&name).expect("a name");
    let manager = UnixDatagram::bind_addr(&address).expect("bound");
    manager.set_read_timeout(Some(DEADLINE)).expect("set");
    cluster.environment = vec![("NOTIFY_SOCKET".into(), format!("@{name}")), ("WATCHDOG_USEC".into(), "200000".into())];
    manager
}

#[test]
fn a_member_that_waits_for_an_operator_lets_the_boot_continue_and_feeds_the_watchdog() {
    let mut cluster = Cluster::stopped(1);
    let manager = fake_service_manager(&mut cluster);
    let record = cluster.data_dir(1).join("replaced");
    std::fs::create_dir_all(cluster.data_dir(1)).expect("created");
    std::fs::write(&record, "").expect("written");
    cluster.spawn(1);

    let reason = reports(&manager, |_| true).remove(0);
    assert_eq!(reports(&manager, |_| true), ["READY=1"]);
    assert!(reason.contains("STATUS=waiting to start: this member stays stopped"), "{reason}");
    for _ in 0..3 {
        let heard = reports(&manager, |said| said.contains("STATUS="));
        assert!(heard.iter().any(|said| said == "WATCHDOG=1"), "{heard:?}");
    }
    std::fs::remove_file(record).expect("removed");
    reports(&manager, |said| said.starts_with("STATUS=primary in view "));
}

#[test]
fn the_service_manager_gets_a_report_of_each_change() {
    let mut cluster = Cluster::stopped(1);
    let manager = fake_service_manager(&mut cluster);
    cluster.spawn(1);

    assert_eq!(reports(&manager, |said| said == "READY=1").len(), 1, "READY=1 is not the first report");
    let endpoint = cluster.endpoints[0].to_string();
    std::net::TcpStream::connect(&endpoint).expect("it listens");
    let heard = reports(&manager, |said| said.starts_with("STATUS=primary in view "));
    assert!(heard.iter().all(|said| said.starts_with("STATUS=") || said == "WATCHDOG=1"), "{heard:?}");
    for _ in 0..3 {
        reports(&manager, |said| said == "WATCHDOG=1");
    }
    assert!(cluster.terminate(1).success());
    reports(&manager, |said| said == "STOPPING=1\nSTATUS=stopping");
}

#[test]
fn a_new_member_logs_one_line_that_says_where_it_serves() {
    run(async {
        let mut cluster = Cluster::stopped(1);
        // An empty variable selects the default filter.
        cluster.environment = vec![("RUST_LOG".into(), String::new())];
        cluster.spawn(1);
        let started = Instant::now();
        let log = loop {
            let log = cluster.read_log(1);
            if log.contains("serving on") {
                break log;
            }
            assert!(started.elapsed() < DEADLINE, "{log}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        };
        let expected = format!("serving on {}: primary in view 1", cluster.endpoints[0]);
        assert!(log.lines().count() == 1 && log.contains(&expected), "{log}");
    });
}

#[test]
fn a_restarted_member_logs_how_much_it_replayed_and_skipped() {
    run(async {
        let mut cluster = Cluster::stopped(1);
        // An empty variable selects the default filter.
        cluster.environment = vec![("RUST_LOG".into(), String::new())];
        for _ in 0..2 {
            cluster.spawn(1);
            cluster.primary().await;
            assert!(cluster.terminate(1).success());
        }
        let log = cluster.read_log(1);
        let reports: Vec<_> = log.lines().filter(|line| line.contains("store opened")).collect();
        assert_eq!(reports.len(), 1, "{log}");
        assert!(reports[0].contains(" replayed_entries=") && reports[0].contains(" skipped_bytes="), "{log}");
    });
}

#[test]
fn a_json_log_has_one_object_per_line_with_view_and_op() {
    run(async {
        let mut cluster = Cluster::stopped(1);
        cluster.extra_arguments[0].extend(["--log-format".into(), "json".into()]);
        cluster.spawn(1);
        cluster.primary().await;
        assert!(cluster.terminate(1).success());
        let log = cluster.read_log(1);
        let lines: Vec<serde_json::Value> = log
            .lines()
            .map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}")))
            .collect();
        for line in &lines {
            let keys = ["timestamp", "level", "target", "message"];
            assert!(keys.iter().all(|key| line[key].is_string()), "{line}");
        }
        let serving = lines.iter().find(|line| line["message"] == "serving").expect("a line about serving");
        assert!(serving["op"].is_u64(), "{serving}");
        assert!(serving["spans"][0]["view"].as_u64() > Some(0), "{serving}");
    });
}
