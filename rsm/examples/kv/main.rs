//! A replicated key-value server in two small files. It shows how to build a service on this crate.
//!
//! ```text
//! members=127.0.0.1:7201,127.0.0.1:7202,127.0.0.1:7203
//! cluster=1=127.0.0.1:7101,2=127.0.0.1:7102,3=127.0.0.1:7103
//! kv="cargo run -q -p rsm --example kv --"
//! for n in 1 2 3; do
//!   $kv --id $n --cluster $cluster --data-dir kv-$n --listen 127.0.0.1:720$n &
//! done
//! $kv put $members colour green     # also get, cas and delete; then kill a member
//! ```
//!
//! 1. **State machine.** [`Kv`] in `machine.rs` holds the state. `StateMachine::apply` executes a
//!    command. The answer must depend only on the state and the command, so that all members agree.
//!    If a command needs a time or a random number, the client must put it into the command.
//! 2. **Snapshot and hash.** A snapshot contains everything that later answers depend on. The hash
//!    lets a member detect that its state differs from the others.
//! 3. **Application.** [`Application`] is told when this member starts and stops to serve. Services
//!    use it for things that are not replicated, such as timers. This example has none.
//! 4. **Node.** [`Node::start`] opens the store and runs the member. The service accepts
//!    connections from other members and passes them to [`Handle::accept_peer`].
//! 5. **Clients.** [`Handle::submit`] answers when the command is committed and executed. If a
//!    member refuses a command, it was not executed, and the client can ask another member. After
//!    [`Rejection::Unknown`] or a broken connection the result is unknown. The example reports this
//!    to the client, because repeating a `put` could overwrite a later one of another client. To
//!    repeat commands safely, number them and store the last answers in the state.
//!
//! Reads are replicated like writes, so they never return old values.
//!
//! A request is one line: `put KEY VALUE`, `get KEY`, `cas KEY OLD NEW` (`cas KEY NEW` if there is
//! no value), or `delete KEY`. The answer is `ok`, `value VALUE`, `none`, `differs VALUE`, `retry`
//! (not executed), `unknown` or `error TEXT`.

use anyhow::Context;
use rsm::{Application, Handle, Kind, MemberId, Node, NodeSettings, Rejection, StartError};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::{sleep, timeout};
use tokio::{net::TcpStream, sync::Semaphore, task::JoinSet};
use wire::{Connection, Endpoint, Listener};
mod machine;
pub(crate) use machine::Kv;

/// Maximum length of a request in bytes. This crate accepts commands of up to 64 KiB.
const REQUEST_MAX_BYTES: u64 = 16 << 10;
/// Maximum number of connections of clients, and of members.
const CONNECTIONS_MAX: usize = 256;
/// Pause between two attempts to accept a connection or to ask a member.
const PAUSE: Duration = Duration::from_millis(50);
/// Maximum time for which a client waits for an answer, and a server for a request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How many times a client asks all members.
const ROUNDS_MAX: u32 = 200;

impl Application for Kv {
    fn serving(&mut self) {}
    fn stopped_serving(&mut self) {}
    fn executed(&mut self) {}
}

/// A running member. Dropping it stops the member like a crash.
pub(crate) type Member = (Node, Handle, JoinSet<()>);

/// Starts a member that accepts other members on one listener and clients on the other.
pub(crate) fn start(settings: NodeSettings, peers: Listener, clients: Listener) -> Result<Member, StartError> {
    let (node, handle) = Node::start(settings, Kv::default(), tokio::runtime::Handle::current())?;
    let member = handle.clone();
    let server = handle.clone();
    let mut accepting = JoinSet::new();
    accepting.spawn(accept(peers, move |connection| accept_peer(connection, member.clone())));
    accepting.spawn(accept(clients, move |connection| serve(connection, server.clone())));
    Ok((node, handle, accepting))
}

async fn accept<F: Future<Output = ()> + Send + 'static>(listener: Listener, work: impl Fn(Connection) -> F) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        match listener.accept().await.map(&work) {
            Ok(work) => drop(tokio::spawn(async move { drop((work.await, permit)) })),
            Err(_) => sleep(PAUSE).await,
        }
    }
}

async fn accept_peer(mut connection: Connection, handle: Handle) {
    let Ok(hello) = connection.read_hello().await else { return };
    handle.accept_peer(connection, hello).await.unwrap_or_else(|error| eprintln!("kv: {error}"));
}

async fn serve(connection: Connection, handle: Handle) {
    let mut stream = BufReader::new(connection);
    while let Ok(Ok(Some(line))) = timeout(TIMEOUT, read_line(&mut stream, REQUEST_MAX_BYTES)).await {
        let answer = match handle.submit(line.into_bytes(), false).await {
            Ok(answer) => String::from_utf8_lossy(&answer).into_owned(),
            Err(Rejection::Unknown) => "unknown".into(),
            Err(_) => "retry".into(),
        };
        let Ok(Ok(())) = timeout(TIMEOUT, stream.write_all(format!("{answer}\n").as_bytes())).await else { return };
    }
}

/// Reads the next line. `None` at the end, or if the line is incomplete or too long.
async fn read_line(stream: &mut BufReader<impl AsyncRead + Unpin>, max_bytes: u64) -> std::io::Result<Option<String>> {
    let mut line = String::new();
    stream.take(max_bytes).read_line(&mut line).await?;
    Ok(line.strip_suffix('\n').map(str::to_owned))
}

/// Asks the members in turn until one gives another answer than `retry`.
pub(crate) async fn request(endpoints: &[String], line: &str) -> String {
    for _ in 0..ROUNDS_MAX {
        for endpoint in endpoints {
            let Ok(Ok(stream)) = timeout(TIMEOUT, TcpStream::connect(endpoint)).await else { continue };
            let mut stream = BufReader::new(stream);
            let exchange = async {
                stream.write_all(format!("{line}\n").as_bytes()).await?;
                read_line(&mut stream, 2 * REQUEST_MAX_BYTES).await
            };
            match timeout(TIMEOUT, exchange).await {
                Ok(Ok(Some(answer))) if answer == "retry" => {}
                Ok(Ok(Some(answer))) => return answer,
                _ => return "unknown".into(),
            }
        }
        sleep(PAUSE).await;
    }
    "error no member serves".into()
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    if let [name @ ("put" | "get" | "cas" | "delete"), endpoints, words @ ..] = &arguments[..] {
        let endpoints: Vec<String> = endpoints.split(',').map(str::to_owned).collect();
        println!("{}", request(&endpoints, &format!("{name} {}", words.join(" "))).await);
        return Ok(());
    }
    let option = |name: &'static str| {
        arguments.windows(2).find(|pair| pair[0] == name).map(|pair| pair[1]).context(format!("{name} is missing"))
    };
    let member = |text: &str| {
        let (id, endpoint) = text.split_once('=').context("--cluster is 1=HOST:PORT,2=HOST:PORT and so on")?;
        anyhow::Ok((MemberId(id.parse()?), endpoint.parse::<Endpoint>()?, Kind::Replica))
    };
    let members = option("--cluster")?.split(',').map(member).collect::<anyhow::Result<Vec<_>>>()?;
    let id = MemberId(option("--id")?.parse().context("--id is a number")?);
    let own = members.iter().find(|member| member.0 == id).context("--cluster does not list --id")?;
    let peers = Listener::bind(&own.1).await?;
    let clients = Listener::bind(&option("--listen")?.parse()?).await?;
    let (node, handle, _accepting) =
        start(NodeSettings::new(id, "kv", members, option("--data-dir")?), peers, clients)?;
    tokio::select! {
        ended = node.wait() => ended.map_err(anyhow::Error::msg)?,
        _ = tokio::signal::ctrl_c() => handle.stop().await,
    }
    Ok(())
}
