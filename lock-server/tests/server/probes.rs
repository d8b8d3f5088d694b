//! HTTP as probes and scrapers use it: HEAD, keep-alive, HTTP/1.0, and responses while the store is being opened.

use std::time::{Duration, Instant};

use crate::cluster::metrics::{ask, start_with_metrics, try_get, watched};
use crate::cluster::{Client, DEADLINE, name, run};
use lock_protocol::{Command, LOCK_SET_MAX, LockSet, Mode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Reads a response without a body.
async fn read_head(connection: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(connection.read_u8().await.expect("more of the answer"));
    }
    String::from_utf8(head).expect("text").to_lowercase()
}

#[test]
fn head_requests_on_one_connection_are_answered_like_get_without_a_body() {
    run(async {
        let (_cluster, ports) = start_with_metrics(1).await;
        let (_, body) = try_get(ports[0], "/healthz").await.expect("an answer");
        let mut connection = TcpStream::connect(("127.0.0.1", ports[0])).await.expect("connected");
        for _ in 0..3 {
            connection.write_all(b"HEAD /healthz HTTP/1.1\r\nHost: test\r\n\r\n").await.expect("written");
            let head = read_head(&mut connection).await;
            assert!(head.starts_with("http/1.1 200 ok\r\n"), "{head}");
            assert!(head.contains(&format!("\r\ncontent-length: {}\r\n", body.len())), "{head}");
        }
    });
}

#[test]
fn an_http_1_0_client_that_half_closes_still_gets_its_response() {
    run(async {
        let (_cluster, ports) = start_with_metrics(1).await;
        let mut connection = TcpStream::connect(("127.0.0.1", ports[0])).await.expect("connected");
        connection.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").await.expect("written");
        connection.shutdown().await.expect("closed");
        let mut answer = String::new();
        connection.read_to_string(&mut answer).await.expect("an answer");
        assert!(answer.starts_with("HTTP/1.0 200 OK\r\n") && answer.ends_with("primary in view 1\n"), "{answer}");
    });
}

#[test]
fn a_connection_without_a_request_is_closed_after_five_seconds() {
    run(async {
        let (_cluster, ports) = start_with_metrics(1).await;
        let begun = Instant::now();
        let answer = ask(ports[0], b"GET /healthz HTTP/1.1\r\n").await.unwrap_or_default();
        assert!((5..10).contains(&begun.elapsed().as_secs()), "{:?}: {answer}", begun.elapsed());
    });
}

#[test]
fn a_member_that_opens_its_store_is_alive_and_not_ready() {
    run(async {
        let (mut cluster, ports) = start_with_metrics(1).await;
        let mut client = Client::open(&cluster, Duration::from_secs(3600)).await;
        // Build a log that takes a while to read. Lock sets fill it with few flushes.
        for set in 0..50 {
            let lock = |number| (name(&format!("{set}/{number}/{}", "x".repeat(200))), Mode::Exclusive);
            let set = LockSet::new((0..LOCK_SET_MAX).map(lock)).expect("a set");
            client.ask(Command::AcquireAll { set }).await;
        }
        cluster.kill(1);
        // Restart the member until a request arrives while the store is being opened. How long that takes depends on
        // the machine.
        let begun = Instant::now();
        loop {
            cluster.spawn(1);
            loop {
                match try_get(ports[0], "/readyz").await {
                    Some((status, line)) if line == "not ready: opening the data directory\n" => {
                        assert_eq!(status, "503");
                        let alive = try_get(ports[0], "/healthz").await.expect("an answer");
                        assert_eq!(alive, ("200".to_owned(), "alive\n".to_owned()));
                        return;
                    }
                    Some(_) => break,
                    None => assert_eq!(cluster.has_ended(1), None, "{}", cluster.log_tail()),
                }
            }
            cluster.kill(1);
            assert!(begun.elapsed() < DEADLINE, "no answer came while the store was opened");
        }
    });
}

#[test]
fn the_page_has_few_metrics_before_the_store_is_open_and_all_afterwards() {
    run(async {
        let (mut cluster, ports) = watched(1);
        cluster.spawn(1);
        let begun = Instant::now();
        loop {
            if let Some((status, page)) = try_get(ports[0], "/metrics").await {
                assert_eq!(status, "200");
                assert!(page.contains("\nplumeria_info{") && page.contains("\nplumeria_serving "), "{page}");
                if page.contains("\nplumeria_sessions ") {
                    return;
                }
            }
            assert!(begun.elapsed() < DEADLINE, "the store is not open");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
}
