//! A cluster of real processes, and clients that use the protocol directly.

pub(crate) mod metrics;
pub(crate) mod secured;

use std::collections::hash_map::RandomState;
use std::future::Future;
use std::hash::BuildHasher;
use std::path::Path;
use std::process::{Command as Process, Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_protocol::{
    ClientIdentity, Command, FencingToken, KeepAlive, LockName, LockServiceClient, Mode, Notice, Open, Outcome,
    Refusal, Renewed, Request, RequestNumber, Role, SessionId, SessionProof, Submission,
};
use parking_lot::Mutex;
use test_cluster::{Launcher, Program};
use tokio::sync::Notify;
use wire::Endpoint;

pub(crate) use test_cluster::address::{free_ports, is_free};
pub(crate) use test_cluster::calls::{call, context, dial, renew};
pub(crate) use test_cluster::{DEADLINE, signal};

pub(crate) fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    // The test's cluster must still exist when the panic happens, so that it prints its logs.
    let test = std::pin::pin!(test);
    runtime.block_on(async { tokio::time::timeout(4 * DEADLINE, test).await.expect("in time") });
}

pub(crate) fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory")
}

pub(crate) fn lock_server() -> Process {
    let mut process = Process::new(env!("CARGO_BIN_EXE_lock-server"));
    process.env("RUST_LOG", "info,tarpc=warn").stdin(Stdio::null());
    process
}

/// Runs the binary until it exits.
pub(crate) fn output(arguments: &[&str]) -> Output {
    lock_server().args(arguments).output().expect("it runs")
}

pub(crate) type Cluster = Launcher<Binary>;

/// This package's binary.
#[derive(Default)]
pub(crate) struct Binary;

impl Program for Binary {
    fn command(&self, _: usize, arguments: &[String]) -> Process {
        let mut process = lock_server();
        process.args(arguments);
        process
    }

    fn files(&self) -> &Path {
        Path::new(env!("CARGO_TARGET_TMPDIR"))
    }
}

/// Notices that a client has fetched.
#[derive(Default)]
pub(crate) struct ReceivedNotices {
    notices: Mutex<Vec<Notice>>,
    arrived: Notify,
}

impl ReceivedNotices {
    /// Waits for a notice of this kind.
    pub(crate) async fn wait_for<T>(&self, mut what: impl FnMut(&Notice) -> Option<T>) -> T {
        let mut found = None;
        self.wait_for_all(|notices| {
            found = notices.iter().find_map(&mut what);
            found.is_some()
        })
        .await;
        found.expect("it was found")
    }

    /// Waits until the notices received so far satisfy the predicate.
    pub(crate) async fn wait_for_all(&self, mut holds: impl FnMut(&[Notice]) -> bool) {
        let search = async {
            loop {
                let came = self.arrived.notified();
                tokio::pin!(came);
                came.as_mut().enable();
                if holds(&self.notices.lock()) {
                    return;
                }
                came.await;
            }
        };
        tokio::time::timeout(DEADLINE, search).await.expect("a notice in time");
    }
}

pub(crate) struct Client {
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) service: LockServiceClient,
    pub(crate) session: SessionId,
    pub(crate) nonce: u128,
    pub(crate) received: Arc<ReceivedNotices>,
    number: u64,
    stamp: u64,
}

/// Retries a call until the primary answers.
macro_rules! asked {
    ($client:ident, $call:expr) => {{
        let started = Instant::now();
        loop {
            match call($call).await {
                Ok(Ok(answer)) => break Ok(answer),
                Ok(Err(Refusal::SessionGone)) => break Err(Refusal::SessionGone),
                other => assert!(started.elapsed() < DEADLINE, "no primary answers: {:?}", other.map(|_| ())),
            }
            $client.go_on().await;
        }
    }};
}

impl Client {
    /// Opens a session that does not fetch notices.
    pub(crate) async fn open(cluster: &Cluster, lease: Duration) -> Client {
        let primary = cluster.primary().await;
        let service = dial(&cluster.endpoints[primary - 1]).await.expect("it listens");
        let random = || u128::from(RandomState::new().hash_one(()));
        let nonce = random() << 64 | random();
        let heard = Arc::new(ReceivedNotices::default());
        let endpoints = cluster.endpoints.clone();
        let mut client =
            Client { endpoints, service, session: SessionId(0), nonce, received: heard, number: 0, stamp: 0 };
        let lease_ms = u64::try_from(lease.as_millis()).expect("short");
        let open = Open { nonce, lease_ms, identity: ClientIdentity::default() };
        let opened = asked!(client, client.service.open(context(), open.clone()));
        client.session = opened.expect("opened").session;
        client
    }

    /// Opens a session that fetches its notices.
    pub(crate) async fn open_attached(cluster: &Cluster, lease: Duration) -> Client {
        let client = Client::open(cluster, lease).await;
        assert_eq!(client.attach(&cluster.endpoints[cluster.primary().await - 1]).await, Ok(true));
        client
    }

    /// Attaches the session on a new connection, and fetches its notices from there. Returns whether the session
    /// exists.
    pub(crate) async fn attach(&self, endpoint: &Endpoint) -> Result<bool, Refusal> {
        let service = dial(endpoint).await.expect("it listens");
        let proof = SessionProof { session: self.session, nonce: self.nonce };
        let attached = call(service.attach(context(), vec![proof])).await.expect("an answer")?;
        let heard = Arc::clone(&self.received);
        tokio::spawn(async move {
            while let Ok(Ok(fetched)) = service.fetch_mail(context(), Vec::new()).await {
                heard.notices.lock().extend(fetched.notices.into_iter().flat_map(|of_session| of_session.notices));
                heard.arrived.notify_waiters();
            }
        });
        Ok(attached == [true])
    }

    /// Connects to the current primary, if there is one.
    pub(crate) async fn go_on(&mut self) {
        for endpoint in &self.endpoints {
            if let Ok(service) = dial(endpoint).await
                && let Ok(status) = call(service.status(context())).await
                && status.serving
                && status.role == Role::Primary
            {
                self.service = service;
                return;
            }
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    /// Sends a command with the next request number.
    pub(crate) async fn ask(&mut self, command: Command) -> Outcome {
        self.number += 1;
        self.repeat(command).await
    }

    /// Sends a command that reuses the last request number.
    pub(crate) async fn repeat(&mut self, command: Command) -> Outcome {
        let number = RequestNumber(self.number);
        let requests = vec![Request { number, command }];
        let submission = Submission { session: self.session, floor: number, requests };
        let outcomes = asked!(self, self.service.submit(context(), submission.clone()));
        outcomes.expect("outcomes").pop().expect("one")
    }

    pub(crate) async fn acquire(&mut self, lock: &str) -> Outcome {
        self.ask(acquire(lock)).await
    }

    pub(crate) async fn release(&mut self, lock: &str, token: FencingToken) -> Outcome {
        self.ask(Command::Release { name: name(lock), token, requeue: None }).await
    }

    pub(crate) async fn keep_alive(&mut self) -> Result<Renewed, Refusal> {
        self.stamp += 1;
        let keep_alive = KeepAlive { session: self.session, stamp: self.stamp, floor: RequestNumber(self.number) };
        let renewed = asked!(self, renew(&self.service, keep_alive));
        assert!(renewed.as_ref().ok().is_none_or(|renewed| renewed.stamp == self.stamp), "{renewed:?}");
        renewed
    }

    /// Waits for a revoke of this grant.
    pub(crate) async fn wait_for_revoke(&self, lock: &str, grant: FencingToken) {
        self.received
            .wait_for(|notice| match notice {
                Notice::Revoke { name, token, .. } => (name.as_str() == lock && *token == grant).then_some(()),
                _ => None,
            })
            .await;
    }

    /// Waits for a grant.
    pub(crate) async fn wait_for_grant(&self, lock: &str) -> FencingToken {
        let last = RequestNumber(self.number);
        self.received
            .wait_for(|notice| match notice {
                Notice::Granted { name, acquire, token, .. } if *acquire == last && name.as_str() == lock => {
                    Some(*token)
                }
                _ => None,
            })
            .await
    }
}

pub(crate) fn name(lock: &str) -> LockName {
    LockName::new(lock).expect("a name")
}

pub(crate) fn acquire(lock: &str) -> Command {
    Command::Acquire { name: name(lock), mode: Mode::Exclusive }
}

pub(crate) fn token(outcome: &Outcome) -> FencingToken {
    match outcome {
        Outcome::Granted { token, .. } => *token,
        other => panic!("not granted: {other:?}"),
    }
}

/// Flips a bit in each file of the directory that contains these bytes. Returns the number of
/// files.
pub(crate) fn damage(dir: &Path, bytes: &[u8]) -> usize {
    let mut damaged = 0;
    for entry in std::fs::read_dir(dir).expect("listed") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            continue;
        }
        let mut content = std::fs::read(&path).expect("read");
        if let Some(at) = content.windows(bytes.len()).position(|window| window == bytes) {
            content[at] ^= 1;
            std::fs::write(&path, content).expect("written");
            damaged += 1;
        }
    }
    damaged
}
