//! Connecting over slow links, and the errors from a failed connection.

use std::assert_matches;
use std::io;
use std::time::Duration;

use lock_client::{ConnectionFault, LockClient, Mode, check_connection, member_status};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, sleep_until};

use crate::fake::Cluster;

const ROUND_TRIP: Duration = Duration::from_millis(800);

/// Listens on a new port, serves each connection with `serve`, and returns the address.
async fn listen<F: Future<Output = io::Result<()>> + Send + 'static>(
    serve: impl Fn(TcpStream) -> F + Send + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("a port").to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    address
}

/// Forwards a connection like a slow link, on which the TCP handshake takes a round trip too.
async fn forward_slowly(client: TcpStream, server: String) -> io::Result<()> {
    sleep(ROUND_TRIP).await;
    let client = client.into_split();
    let server = TcpStream::connect(server).await?.into_split();
    tokio::try_join!(delay(client.0, server.1), delay(server.0, client.1)).map(drop)
}

async fn delay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) -> io::Result<()> {
    let (sent, mut under_way) = tokio::sync::mpsc::unbounded_channel();
    let read = async move {
        let mut bytes = [0; 4096];
        while let Ok(count @ 1..) = from.read(&mut bytes).await {
            drop(sent.send((Instant::now() + ROUND_TRIP / 2, bytes[..count].to_vec())));
        }
    };
    let write = async {
        while let Some((arrival, bytes)) = under_way.recv().await {
            sleep_until(arrival).await;
            to.write_all(&bytes).await?;
        }
        Ok(())
    };
    tokio::join!(read, write).1
}

#[tokio::test]
async fn a_client_connects_and_acquires_a_lock_over_a_slow_link() {
    let cluster = Cluster::start(1);
    let server = cluster.addresses().remove(0);
    let slow = listen(move |client| forward_slowly(client, server.clone())).await;
    // The client must not learn the direct address.
    cluster.control.addresses.lock()[0].clone_from(&slow);
    let (client, status) = tokio::join!(LockClient::builder([&slow]).connect(), member_status(&slow, None));
    assert!(status.is_ok(), "{status:?}");
    let client = client.expect("a session");
    let guard = client.acquire_timeout("l", Mode::Exclusive, Duration::from_secs(10)).await.expect("the lock");
    assert!(guard.is_valid());
}

/// Answers like a server that accepts only TLS.
async fn send_tls_alert(mut client: TcpStream) -> io::Result<()> {
    client.write_all(&[0x15, 3, 3, 0, 2, 2, 50]).await?;
    client.shutdown().await?;
    client.read_to_end(&mut Vec::new()).await.map(drop)
}

#[tokio::test]
async fn a_failed_connect_names_each_reason_once_and_a_check_finds_the_missing_certificate() {
    let servers = [listen(send_tls_alert).await, listen(send_tls_alert).await];
    let error = LockClient::builder(&servers).connect_timeout(Duration::from_secs(1)).connect().await;
    let error = error.expect_err("the servers accept only TLS").to_string();
    assert!(error.matches("speaks TLS").count() == 1 && servers.iter().all(|one| error.contains(one)), "{error}");
    assert_eq!(check_connection(&servers[0], None).await, Err(ConnectionFault::CertificateMissing));
    let plain = Cluster::start(1);
    assert_eq!(check_connection(&plain.addresses()[0], None).await, Ok(()));
    assert_matches!(check_connection("no address", None).await, Err(ConnectionFault::Other(_)));
}
