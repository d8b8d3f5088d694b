//! Clients that break the protocol are disconnected and counted, while another client is served.

use std::time::{Duration, Instant};

use crate::cluster::metrics::{start_with_metrics, wait_for};
use crate::cluster::{Client, Cluster, DEADLINE, context, run, token};
use futures::SinkExt;
use lock_protocol::{LockServiceRequest, LockServiceResponse, Outcome, Query};
use tarpc::{ClientMessage, Request, Response};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use wire::{Connection, Hello, MAX_FRAME_BYTES, Role};

/// Time limit for the other client's acquire, even on a slow and busy machine.
const ACQUIRE_MAX: Duration = Duration::from_secs(10);
const LEASE: Duration = Duration::from_secs(60);

/// Returns the member's port.
fn port(cluster: &Cluster) -> u16 {
    let endpoint = cluster.endpoints[0].to_string();
    endpoint.rsplit(':').next().expect("HOST:PORT").parse().expect("a port")
}

async fn plain(cluster: &Cluster) -> TcpStream {
    TcpStream::connect(("127.0.0.1", port(cluster))).await.expect("it listens")
}

async fn client_connection(cluster: &Cluster) -> Connection {
    let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
    wire::dial(None, &cluster.endpoints[0], &hello, DEADLINE).await.expect("welcome").0
}

/// Waits until the peer has closed the connection.
async fn wait_until_closed(connection: &mut (impl AsyncReadExt + Unpin)) {
    let mut rest = Vec::new();
    // A reset closes the connection too.
    drop(tokio::time::timeout(DEADLINE, connection.read_to_end(&mut rest)).await.expect("closed in time"));
}

/// Acquires and releases some locks with another client.
async fn assert_served(client: &mut Client, round: usize) {
    for lock in 0..10 {
        let name = format!("served/{round}/{lock}");
        let began = Instant::now();
        let granted = token(&client.acquire(&name).await);
        assert!(began.elapsed() < ACQUIRE_MAX, "an acquire took {:?}", began.elapsed());
        assert_eq!(client.release(&name, granted).await, Outcome::Released { requeued: None });
    }
}

fn rejection_metric(reason: &str) -> String {
    format!("plumeria_connections_refused_total{{reason=\"{reason}\"}}")
}

#[test]
fn garbage_and_frames_above_the_limit_end_the_connection_and_are_counted() {
    run(async {
        let (cluster, ports) = start_with_metrics(1).await;
        let mut other = Client::open(&cluster, LEASE).await;
        let mut before = 0.0;
        for (round, garbage) in
            [&b"GET / HTTP/1.1\r\n\r\n                                            "[..], &[0; 64], &[0xff; 64]]
                .into_iter()
                .enumerate()
        {
            let mut connection = plain(&cluster).await;
            // The member may close the connection during this write.
            drop(connection.write_all(garbage).await);
            wait_until_closed(&mut connection).await;
            before += 1.0;
            assert_served(&mut other, round).await;
        }
        wait_for(ports[0], &rejection_metric("malformed"), |count| count == before).await;
        let too_large = u32::try_from(MAX_FRAME_BYTES + 1).expect("it is small").to_be_bytes();
        let no_call = [&8u32.to_be_bytes()[..], &[0xff; 8]].concat();
        for (round, garbage) in [&too_large[..], &u32::MAX.to_be_bytes(), &no_call].into_iter().enumerate() {
            let mut connection = client_connection(&cluster).await;
            connection.write_all(garbage).await.expect("it is open");
            connection.flush().await.expect("it is open");
            wait_until_closed(&mut connection).await;
            before += 1.0;
            assert_served(&mut other, 10 + round).await;
        }
        wait_for(ports[0], &rejection_metric("malformed"), |count| count == before).await;
        // A client that disconnects in the middle of a frame has not sent anything invalid.
        let mut connection = client_connection(&cluster).await;
        connection.write_all(&no_call[..6]).await.expect("it is open");
        drop(connection);
        // Neither has a client that disconnects before the response. The system resets its connection.
        let mut hasty = wire::transport::<Response<LockServiceResponse>, _>(client_connection(&cluster).await);
        let message = LockServiceRequest::Status {};
        hasty.send(ClientMessage::Request(Request { context: context(), id: 0, message })).await.expect("it is open");
        assert_served(&mut other, 20).await;
        drop(hasty);
        wait_for(ports[0], "plumeria_connections{peer=\"client\"}", |count| count == 1.0).await;
        assert_served(&mut other, 21).await;
        wait_for(ports[0], &rejection_metric("malformed"), |count| count == before).await;
    });
}

#[test]
fn a_hello_that_arrives_byte_by_byte_is_refused() {
    run(async {
        let (cluster, ports) = start_with_metrics(1).await;
        let mut other = Client::open(&cluster, LEASE).await;
        let mut slow = plain(&cluster).await;
        let began = Instant::now();
        let mut sent = 0;
        // The first bytes of every hello, one at a time.
        while slow.write_all(&b"PLUM"[sent % 4..][..1]).await.is_ok() && slow.writable().await.is_ok() {
            sent += 1;
            assert_served(&mut other, sent).await;
            if sent == 4 {
                wait_until_closed(&mut slow).await;
                break;
            }
        }
        assert!(began.elapsed() < DEADLINE);
        wait_for(ports[0], &rejection_metric("silent"), |count| count >= 1.0).await;
    });
}

#[test]
fn a_client_that_never_reads_its_answers_is_disconnected_and_counted() {
    run(async {
        let (cluster, ports) = start_with_metrics(1).await;
        let mut other = Client::open(&cluster, LEASE).await;
        for lock in 0..150 {
            token(&other.acquire(&format!("{lock:03}{}", "x".repeat(200))).await);
        }
        let connection = client_connection(&cluster).await;
        let mut silent =
            wire::transport::<Response<LockServiceResponse>, ClientMessage<LockServiceRequest>>(connection);
        let query = Query::Locks { prefix: String::new(), after: None, limit: 1000 };
        for id in 0..800 {
            let message = LockServiceRequest::Query { query: query.clone() };
            let request = ClientMessage::Request(Request { context: context(), id, message });
            // The loop ends when a message cannot be sent, because the client's own buffer is bounded too.
            match tokio::time::timeout(Duration::from_secs(1), silent.send(request)).await {
                Ok(Ok(())) => {}
                _ => break,
            }
        }
        assert_served(&mut other, 0).await;
        wait_for(ports[0], &rejection_metric("not_reading"), |count| count == 1.0).await;
        assert_served(&mut other, 1).await;
    });
}
