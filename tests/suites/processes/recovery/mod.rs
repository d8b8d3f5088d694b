//! A live client recovers a dead one, on real servers. A lock's next holder finds everything that was written under it,
//! no matter which client does the recovery or what happens to that client and the primary.
//!
//! The test application is a small file system. A write under a lock goes to the writer's own log first, and to the
//! volume when the lock is released. The volume rejects a writer that is being recovered, and a recovering client that
//! has been replaced.

#![expect(
    clippy::disallowed_methods,
    reason = "these tests run real processes in real time; the bans are for the simulator"
)]

mod volume;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lock_client::{Builder, DeadSession, LockClient, Mode, RecoveryError, RetainedLocks};
use lock_protocol::{LockServiceClient, RecoveryAnswer, RecoveryReport, RecoveryStep, Refusal};
use plumeria_tests::lab::{Cluster, StopSignal, Turn, views};
use test_cluster::wait::until_async;
use tokio::sync::Semaphore;
use volume::Volume;

const GROUP: &str = "volume-7";
/// The lease of clients that survive to the end. It outlasts any stall on a loaded machine.
const LONG: Duration = Duration::from_secs(30);
const DEADLINE: Duration = Duration::from_secs(60);

/// The volume and its clients.
#[derive(Clone)]
struct Fixture {
    volume: Arc<Volume>,
    endpoints: Vec<String>,
    /// The number of recoveries that have started, and the permits that let them continue past their first half.
    recoveries_started: Arc<AtomicU64>,
    continue_permits: Arc<Semaphore>,
}

impl Fixture {
    fn builder(&self, name: &str) -> Builder {
        LockClient::builder(self.endpoints.iter().cloned()).name(name).lease(LONG).connect_timeout(DEADLINE)
    }

    /// A client that recovers dead clients of its group when permitted.
    async fn mount(&self, name: &str) -> LockClient {
        self.mount_with(self.builder(name)).await
    }

    async fn mount_with(&self, builder: Builder) -> LockClient {
        let of_hook = self.clone();
        let hook = move |dead| of_hook.clone().recover(dead);
        let client = builder.recovery_group(GROUP, hook).connect().await.expect("a session");
        let volume = Arc::clone(&self.volume);
        let session = client.session();
        client.on_revoke(move |_| std::future::ready(volume.flush(session)));
        client
    }

    async fn recover(self, dead: DeadSession) -> Result<(), RecoveryError> {
        self.volume.fence(dead.session, dead.token).map_err(RecoveryError::new)?;
        self.recoveries_started.fetch_add(1, Ordering::SeqCst);
        self.continue_permits.acquire().await.expect("it is never closed").forget();
        self.volume.replay(dead.session, dead.token).map_err(RecoveryError::new)
    }

    fn allow_recoveries(&self, recoveries: usize) {
        self.continue_permits.add_permits(recoveries);
    }

    async fn wait_for_recoveries_to_start(&self, recoveries: u64) {
        until_async("a recovery begins", async || self.recoveries_started.load(Ordering::SeqCst) >= recoveries).await;
    }
}

/// Starts servers and creates a volume.
async fn start_fixture() -> (Cluster, Fixture) {
    let cluster = Cluster::start(Path::new(env!("CARGO_BIN_EXE_lock-server-under-test")), 3).expect("they start");
    cluster.agree_on_any_view().await.expect("they serve");
    let begun = Arc::new(AtomicU64::new(0));
    let go_on = Arc::new(Semaphore::new(0));
    let stage = Fixture {
        volume: Arc::new(Volume::default()),
        endpoints: cluster.endpoints(),
        recoveries_started: begun,
        continue_permits: go_on,
    };
    (cluster, stage)
}

/// Writes under a lock that stays cached.
async fn write(stage: &Fixture, client: &LockClient, file: &str, value: u64) {
    let guard = client.acquire(file, Mode::Exclusive).await.expect("the lock");
    stage.volume.write(client.session(), file, guard.token(), value).expect("a living session is not recovered");
}

/// Waits for the lock and reads the file. Returns the value and the token.
fn read(stage: &Fixture, client: &LockClient, file: &'static str) -> tokio::task::JoinHandle<(Option<u64>, u64)> {
    let volume = Arc::clone(&stage.volume);
    let client = client.clone();
    tokio::spawn(async move {
        let guard = client.acquire_timeout(file, Mode::Exclusive, DEADLINE).await.expect("the lock in the end");
        (volume.read(file), guard.token().0)
    })
}

async fn retained_locks(client: &LockClient) -> Vec<RetainedLocks> {
    client.kept_page(None).await.expect("an answer").0
}

fn run(test: impl Future<Output = ()>) {
    let _turn = Turn::wait();
    let runtime = plumeria_tests::program::runtime().expect("a runtime");
    runtime.block_on(async { tokio::time::timeout(3 * DEADLINE, test).await.expect("in time") });
}

#[test]
fn the_next_holder_of_a_lock_finds_what_a_client_wrote_before_its_lease_ended() {
    run(async {
        let (_cluster, stage) = start_fixture().await;
        let dying = stage.mount_with(stage.builder("dying").lease(Duration::from_secs(5))).await;
        let mate = stage.mount("mate").await;
        let reader = stage.builder("reader").connect().await.expect("a session");
        write(&stage, &dying, "a", 17).await;
        let first = dying.acquire("a", Mode::Exclusive).await.expect("cached").token().0;
        dying.abandon();
        let reading = read(&stage, &reader, "a");
        stage.wait_for_recoveries_to_start(1).await;
        let shown = retained_locks(&reader).await;
        let by = shown[0].recovery.as_ref().and_then(|recovery| recovery.by.as_ref()).expect("a client recovers it");
        assert_eq!((shown[0].session, shown[0].locks, by.session), (dying.session(), 1, mate.session()));
        assert_eq!(reader.inspect("a").await.expect("an answer").holders[0].session, dying.session());
        assert!(!reading.is_finished(), "its lock waits");
        stage.allow_recoveries(1);
        let (value, token) = reading.await.expect("it reads");
        assert_eq!(value, Some(17));
        assert!(token > first);
        assert_eq!(retained_locks(&reader).await, []);
    });
}

#[test]
fn if_a_recovering_client_dies_another_one_recovers_with_a_new_token() {
    run(async {
        let (_cluster, stage) = start_fixture().await;
        let dying = stage.mount("dying").await;
        let first = stage.mount("first").await;
        let second = stage.mount("second").await;
        write(&stage, &dying, "a", 17).await;
        // The first client must also leave something to recover.
        write(&stage, &first, "b", 18).await;
        dying.abandon_now().await.expect("ended");
        stage.wait_for_recoveries_to_start(1).await;
        let right =
            retained_locks(&second).await[0].recovery.clone().and_then(|recovery| recovery.by).expect("the first");
        assert_eq!(right.session, first.session());
        first.abandon_now().await.expect("ended");
        stage.wait_for_recoveries_to_start(3).await;
        let a = read(&stage, &second, "a");
        let b = read(&stage, &second, "b");
        let old = RecoveryReport {
            session: second.session(),
            dead: dying.session(),
            token: right.token,
            step: RecoveryStep::Recovered,
        };
        assert_eq!(report(&stage, old).await, Ok(RecoveryAnswer::NotAssigned));
        let of_the_dead = RecoveryReport { session: first.session(), ..old };
        assert_eq!(report(&stage, of_the_dead).await, Err(Refusal::SessionGone));
        assert!(stage.volume.replay(dying.session(), right.token).is_err(), "nor does the volume take it");
        assert!(!a.is_finished() && !b.is_finished());
        // The first client's own hook was dropped with its session and needs no permit.
        stage.allow_recoveries(2);
        assert_eq!(a.await.expect("it reads").0, Some(17));
        assert_eq!(b.await.expect("it reads").0, Some(18));
    });
}

#[test]
fn a_recovery_continues_under_the_next_primary_and_is_not_started_twice() {
    run(async {
        let (mut cluster, stage) = start_fixture().await;
        let dying = stage.mount("dying").await;
        let mate = stage.mount("mate").await;
        write(&stage, &dying, "a", 17).await;
        dying.abandon_now().await.expect("ended");
        stage.wait_for_recoveries_to_start(1).await;
        let reading = read(&stage, &mate, "a");
        let killed = cluster.agree_on_any_view().await.expect("they serve");
        cluster.stop(killed.primary, StopSignal::Kill).await.expect("killed");
        let others = (1..=3).filter(|id| *id != killed.primary);
        cluster.agree(&views(killed.view + 1..=u64::MAX, others)).await.expect("they serve");
        assert_eq!(retained_locks(&mate).await[0].session, dying.session(), "the next primary knows");
        assert!(!reading.is_finished());
        stage.allow_recoveries(1);
        assert_eq!(reading.await.expect("it reads").0, Some(17));
        assert_eq!(stage.recoveries_started.load(Ordering::SeqCst), 1);
    });
}

#[test]
fn a_group_with_no_live_clients_is_recovered_by_the_next_client_to_join() {
    run(async {
        let (_cluster, stage) = start_fixture().await;
        let dying = stage.mount("dying").await;
        let reader = stage.builder("reader").connect().await.expect("a session");
        write(&stage, &dying, "a", 17).await;
        dying.abandon_now().await.expect("ended");
        let shown = retained_locks(&reader).await;
        let recovery = shown[0].recovery.as_ref().expect("it has to be recovered");
        assert_eq!((recovery.group.as_str(), &recovery.by), (GROUP, &None));
        let reading = read(&stage, &reader, "a");
        stage.allow_recoveries(1);
        let joins = stage.mount("joins").await;
        assert_eq!(reading.await.expect("it reads").0, Some(17));
        joins.close().await.expect("closed in order");
    });
}

#[test]
fn a_client_that_closes_leaves_nothing_to_recover() {
    run(async {
        let (_cluster, stage) = start_fixture().await;
        let closing = stage.mount("closing").await;
        let mate = stage.mount("mate").await;
        write(&stage, &closing, "a", 17).await;
        closing.close().await.expect("closed in order");
        assert_eq!(read(&stage, &mate, "a").await.expect("it reads").0, Some(17));
        assert_eq!(stage.recoveries_started.load(Ordering::SeqCst), 0);
    });
}

#[test]
fn a_lock_delay_keeps_the_lock_unavailable_after_its_session_ends() {
    run(async {
        let (_cluster, stage) = start_fixture().await;
        let delay = Duration::from_secs(2);
        let dying = stage.builder("dying").lock_delay(delay).connect().await.expect("a session");
        let next = stage.builder("next").connect().await.expect("a session");
        drop(dying.acquire("a", Mode::Exclusive).await.expect("the lock"));
        let since = Instant::now();
        dying.abandon_now().await.expect("ended");
        assert_eq!(retained_locks(&next).await[0].session, dying.session());
        drop(next.acquire_timeout("a", Mode::Exclusive, DEADLINE).await.expect("the lock in the end"));
        assert!(since.elapsed() >= delay, "after {:?}", since.elapsed());
    });
}

/// Sends a recovery report to the primary.
async fn report(stage: &Fixture, report: RecoveryReport) -> Result<RecoveryAnswer, Refusal> {
    let hello = wire::Hello { role: wire::Role::Client, cluster: 0, sender: 0, secret: 0 };
    for endpoint in &stage.endpoints {
        let endpoint = endpoint.parse().expect("an endpoint");
        let (connection, _, _) = wire::dial(None, &endpoint, &hello, DEADLINE).await.expect("it listens");
        let service = LockServiceClient::new(tarpc::client::Config::default(), wire::transport(connection)).spawn();
        match service.report_recovery(tarpc::context::current(), report).await.expect("an answer") {
            Err(Refusal::NotPrimary { .. } | Refusal::ViewChanging) => {}
            answer => return answer,
        }
    }
    panic!("no primary")
}
