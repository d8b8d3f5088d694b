//! Clients of a three-member, in-process key-value store whose primary crashes repeatedly.
//!
//! Time is a counter, because only the order of calls and returns matters.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use plumeria_tests::linearizability::{Action, Answer, History, Operation, check, key_value};
use rand_pcg::Pcg64Mcg;
use rand_pcg::rand_core::{Rng, SeedableRng};
use rsm::{Handle, Kind, MemberId, Node, NodeSettings, Rejection};
use tokio::sync::watch;
use tokio::task::JoinSet;
use wire::{Endpoint, Listener};

const DEADLINE: Duration = Duration::from_secs(60);
const CLIENTS: u64 = 6;
/// Number of keys in use at a time.
const KEYS: u64 = 2;
/// Number of calls and returns after which the clients move on to new keys. This bounds the search for each key, no
/// matter how many operations a run performs.
const TICKS_PER_KEY: u64 = 100;
/// Number of crashes.
const CRASHES: u64 = 3;
/// Number of answered operations before the first crash, between crashes, and after the last one.
const OPERATIONS: u64 = 60;
/// Delay before a client tries all members again.
const PAUSE: Duration = Duration::from_millis(10);
/// Timeout for an answer, after which the outcome is unknown.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

type Recorded = Vec<(u64, Operation<String>)>;

struct Cluster {
    dir: PathBuf,
    peers: BTreeMap<u64, Endpoint>,
    /// Each running member, with the task that accepts its peers.
    members: BTreeMap<u64, (Node, JoinSet<()>)>,
    handles: watch::Sender<BTreeMap<u64, Handle>>,
}

impl Cluster {
    async fn start(dir: &Path) -> Cluster {
        let dir = dir.to_owned();
        let members = BTreeMap::new();
        let mut cluster = Cluster { dir, peers: BTreeMap::new(), members, handles: watch::Sender::default() };
        let mut listeners = Vec::new();
        for id in 1..=3 {
            let peers = bind_free_port().await;
            cluster.peers.insert(id, address(&peers));
            listeners.push((id, peers));
        }
        for (id, peers) in listeners {
            cluster.start_on(id, peers);
        }
        cluster
    }

    fn start_on(&mut self, id: u64, peers: Listener) {
        let listed = self.peers.iter().map(|(id, at)| (MemberId(*id), at.clone(), Kind::Replica)).collect();
        let settings = NodeSettings {
            ring_bytes: 16 << 20,
            ..NodeSettings::new(MemberId(id), "kv", listed, self.dir.join(id.to_string()))
        };
        let started = Node::start(settings, key_value::Kv::default(), tokio::runtime::Handle::current());
        let (node, handle) = started.expect("starts");
        self.handles.send_modify(|handles| drop(handles.insert(id, handle.clone())));
        let mut accepting = JoinSet::new();
        accepting.spawn(accept_peers(peers, handle));
        self.members.insert(id, (node, accepting));
    }

    /// Kills the primary, waits until another member has taken over, and restarts the dead one.
    async fn crash_primary(&mut self) {
        let first = self.primary().await;
        self.handles.send_modify(|handles| drop(handles.remove(&first)));
        let (node, mut accepting) = self.members.remove(&first).expect("it runs");
        drop(node);
        accepting.shutdown().await;
        assert_ne!(self.primary().await, first);
        let peers = bind_again(&self.peers[&first]).await;
        self.start_on(first, peers);
    }

    /// Waits until there is an active primary.
    async fn primary(&self) -> u64 {
        let mut waits = JoinSet::new();
        for (id, handle) in self.handles.borrow().iter() {
            let id = *id;
            let mut changes = handle.status_changes();
            waits.spawn(async move {
                changes.wait_for(|status| status.is_primary && status.serving).await.expect("it runs");
                id
            });
        }
        waits.join_next().await.expect("a member").expect("no panic")
    }
}

async fn accept_peers(listener: Listener, handle: Handle) {
    loop {
        let Ok(mut connection) = listener.accept().await else { continue };
        let handle = handle.clone();
        tokio::spawn(async move {
            let Ok(hello) = connection.read_hello().await else { return };
            // The peer may have crashed.
            drop(handle.accept_peer(connection, hello).await);
        });
    }
}

/// Binds a dead member's address, retrying while a connection attempt to that member is using its port.
async fn bind_again(endpoint: &Endpoint) -> Listener {
    loop {
        match Listener::bind(endpoint).await {
            Ok(listener) => return listener,
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => tokio::task::yield_now().await,
            Err(error) => panic!("{endpoint}: {error}"),
        }
    }
}

async fn bind_free_port() -> Listener {
    Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("bound")
}

fn address(listener: &Listener) -> Endpoint {
    listener.address().expect("bound over TCP").to_string().parse().expect("an address")
}

/// A client that runs one operation after another until it is stopped.
struct Client {
    number: u64,
    handles: watch::Receiver<BTreeMap<u64, Handle>>,
    clock: Arc<AtomicU64>,
    answered: watch::Sender<u64>,
    stops: watch::Receiver<bool>,
}

impl Client {
    async fn run(self) -> Recorded {
        let mut chance = Pcg64Mcg::seed_from_u64(self.number);
        let mut recorded = Recorded::new();
        let mut seen: BTreeMap<u64, Option<String>> = BTreeMap::new();
        while !*self.stops.borrow() {
            let key = self.clock.load(Ordering::SeqCst) / TICKS_PER_KEY * KEYS + chance.next_u64() % KEYS;
            let value = Some(format!("{}-{}", self.number, recorded.len()));
            let action = match chance.next_u64() % 4 {
                0 => Action::Put(value),
                1 => Action::Cas { expected: seen.get(&key).cloned().flatten(), value },
                _ => Action::Get,
            };
            let called = self.clock.fetch_add(1, Ordering::SeqCst);
            let answer = self.submit(&key_value::request(key, &action)).await;
            let returned = answer.map(|line| {
                let answer = key_value::answer(&action, &line).unwrap_or_else(|| panic!("{action:?} got {line}"));
                (self.clock.fetch_add(1, Ordering::SeqCst), answer)
            });
            if let Some((_, Answer::Holds(held))) = &returned {
                seen.insert(key, held.clone());
            }
            self.answered.send_modify(|count| *count += u64::from(returned.is_some()));
            recorded.push((key, Operation { action, called, returned }));
        }
        recorded
    }

    /// Asks the members in turn until one accepts the command. `None` if the outcome is unknown.
    async fn submit(&self, line: &str) -> Option<String> {
        loop {
            let handles: Vec<Handle> = self.handles.borrow().values().cloned().collect();
            for handle in handles {
                match tokio::time::timeout(ANSWER_TIMEOUT, handle.submit(line.into(), false)).await {
                    Ok(Ok(answer)) => return Some(String::from_utf8_lossy(&answer).into_owned()),
                    Ok(Err(Rejection::Unknown)) | Err(_) => return None,
                    Ok(Err(_)) => {}
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

async fn record_history_with_crashes(dir: &Path) -> History<u64, String> {
    let mut cluster = Cluster::start(dir).await;
    let (stop, stops) = watch::channel(false);
    let (answered, mut answers) = watch::channel(0);
    let clock = Arc::new(AtomicU64::new(0));
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        let handles = cluster.handles.subscribe();
        let clock = Arc::clone(&clock);
        let answered = answered.clone();
        let stops = stops.clone();
        clients.spawn(Client { number, handles, clock, answered, stops }.run());
    }
    for crash in 0..=CRASHES {
        let enough = *answers.borrow() + OPERATIONS;
        answers.wait_for(|count| *count >= enough).await.expect("clients run");
        if crash < CRASHES {
            cluster.crash_primary().await;
        }
    }
    stop.send_replace(true);
    let mut history = History::default();
    for (key, operation) in clients.join_all().await.into_iter().flatten() {
        history.add(key, operation);
    }
    history
}

#[test]
fn answers_are_linearizable_while_primaries_crash() {
    let dir = tempfile::tempdir().expect("a directory");
    let runtime = plumeria_tests::program::runtime().expect("a runtime");
    runtime.block_on(async {
        let history = tokio::time::timeout(DEADLINE, record_history_with_crashes(dir.path())).await.expect("in time");
        assert!(history.len() as u64 >= (CRASHES + 1) * OPERATIONS, "{} operations", history.len());
        println!("{} operations", history.len());
        check(&history).unwrap_or_else(|violation| panic!("{violation}"));
    });
}
