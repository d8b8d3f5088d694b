//! A round-robin load balancer without health checks, which runs inside a client process.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// Timeout for connecting to one member's host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before the next host is dialled in parallel. On a loaded machine, every host may be slower than this.
const DIAL_DELAY: Duration = Duration::from_millis(150);

/// Returns an address that forwards to each of these ports in turn.
pub(super) async fn start(ports: &[String]) -> std::io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let ports = Arc::<[String]>::from(ports);
    tokio::spawn(async move {
        for turn in 0..=usize::MAX {
            let Ok((client, _)) = listener.accept().await else { continue };
            tokio::spawn(forward_connection(client, Arc::clone(&ports), turn));
        }
    });
    Ok(address)
}

async fn forward_connection(mut client: TcpStream, ports: Arc<[String]>, turn: usize) -> std::io::Result<()> {
    let mut untried = ports.iter().cycle().skip(turn % ports.len()).take(ports.len());
    let mut dials = FuturesUnordered::new();
    loop {
        dials.extend(untried.next().map(|port| timeout(CONNECT_TIMEOUT, TcpStream::connect(port.clone()))));
        match timeout(DIAL_DELAY, dials.next()).await {
            Ok(Some(Ok(Ok(mut member)))) => {
                dials.clear();
                client.set_nodelay(true).and(member.set_nodelay(true))?;
                return tokio::io::copy_bidirectional(&mut client, &mut member).await.map(drop);
            }
            Ok(None) => return Ok(()),
            _ => {}
        }
    }
}
