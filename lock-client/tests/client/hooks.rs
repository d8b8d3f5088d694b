//! When hooks are called, retried and stopped.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lock_client::blocking::block_on;
use lock_client::{FlushError, LockClient, Mode, Revocation};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use Mode::Exclusive;
use test_cluster::fake::Cluster;
use test_cluster::wait::{until, with_deadline};

const HOUR: Duration = Duration::from_secs(3600);

async fn connect(cluster: &Cluster, lease_ms: u64) -> LockClient {
    let builder = LockClient::builder(cluster.addresses()).lease(Duration::from_millis(lease_ms)).flush_limit(HOUR);
    with_deadline("a session", builder.connect()).await.expect("the cluster runs")
}

/// A hook that writes until it is allowed to finish or is dropped.
struct Writer {
    begun: AtomicUsize,
    writing: AtomicUsize,
    may_end: Semaphore,
    revocation: Mutex<Option<Revocation>>,
}

struct Writing(Arc<Writer>);

impl Drop for Writing {
    fn drop(&mut self) {
        self.0.writing.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Writer {
    async fn write(self: Arc<Self>, revocation: Revocation) -> Result<(), FlushError> {
        self.begun.fetch_add(1, Ordering::SeqCst);
        self.writing.fetch_add(1, Ordering::SeqCst);
        let _writing = Writing(Arc::clone(&self));
        *self.revocation.lock() = Some(revocation);
        drop(self.may_end.acquire().await);
        Ok(())
    }

    fn begun(&self) -> usize {
        self.begun.load(Ordering::SeqCst)
    }

    fn is_writing(&self) -> bool {
        self.writing.load(Ordering::SeqCst) > 0
    }

    fn valid_for(&self) -> Duration {
        self.revocation.lock().as_ref().expect("it was called").valid_for()
    }
}

/// A client whose hook writes for lock "l", and another client that waits for the lock.
async fn clients_with_writing_hook(cluster: &Cluster, lease_ms: u64) -> (LockClient, Arc<Writer>, JoinHandle<()>) {
    let one = connect(cluster, lease_ms).await;
    let two = connect(cluster, 60_000).await;
    let writer = Arc::new(Writer {
        begun: AtomicUsize::new(0),
        writing: AtomicUsize::new(0),
        may_end: Semaphore::new(0),
        revocation: Mutex::new(None),
    });
    let of_hook = Arc::clone(&writer);
    one.on_revoke(move |revocation| Arc::clone(&of_hook).write(revocation));
    drop(one.acquire("l", Exclusive).await.expect("the lock"));
    let waiting = tokio::spawn(async move { drop(two.acquire("l", Exclusive).await.expect("the lock")) });
    until("the hook writes", || writer.is_writing()).await;
    assert!(!writer.valid_for().is_zero());
    (one, writer, waiting)
}

#[tokio::test]
async fn l10_a_hook_is_stopped_at_lease_expiry_and_called_again_after_renewal() {
    let cluster = Cluster::start(1);
    let (_one, writer, waiting) = clients_with_writing_hook(&cluster, 2_000).await;
    cluster.control.freeze.store(true, Ordering::SeqCst);
    until("it is stopped", || !writer.is_writing()).await;
    assert!(writer.valid_for().is_zero());
    cluster.control.freeze.store(false, Ordering::SeqCst);
    until("it writes again", || writer.is_writing()).await;
    assert_eq!((writer.begun(), cluster.control.waiters("l")), (2, 1));
    writer.may_end.add_permits(1);
    with_deadline("the other's lock", waiting).await.expect("the task ends");
    assert!(writer.valid_for().is_zero(), "the lock is released");
}

#[tokio::test]
async fn a_hook_is_stopped_for_good_when_its_session_is_lost() {
    let cluster = Cluster::start(1);
    let (_one, writer, waiting) = clients_with_writing_hook(&cluster, 60_000).await;
    waiting.abort();
    cluster.control.expire_all();
    cluster.control.kill(0);
    cluster.restart(0).await;
    until("it is stopped", || !writer.is_writing()).await;
    assert_eq!((writer.begun(), writer.valid_for()), (1, Duration::ZERO));
}

#[tokio::test]
async fn l23_the_hook_of_a_force_released_lock_is_stopped_before_the_next_grant() {
    let cluster = Cluster::start(1);
    let (_one, writer, waiting) = clients_with_writing_hook(&cluster, 1000).await;
    cluster.control.force("l", HOUR);
    with_deadline("the other's lock", waiting).await.expect("the task ends");
    assert!(!writer.is_writing() && writer.valid_for().is_zero());
    assert_eq!(writer.begun(), 1);
}

#[tokio::test]
async fn abandoning_a_client_stops_its_hooks_before_a_server_has_answered() {
    let cluster = Cluster::start(1);
    let (one, writer, waiting) = clients_with_writing_hook(&cluster, 60_000).await;
    waiting.abort();
    cluster.control.kill(0);
    let abandoning = tokio::spawn(async move { one.abandon_now().await });
    until("it is stopped", || !writer.is_writing()).await;
    assert!(writer.valid_for().is_zero() && !abandoning.is_finished());
    abandoning.abort();
}

#[test]
fn a_blocking_hook_sees_the_lease_expire() {
    let cluster = Cluster::start(1);
    let connect = |lease_ms| {
        let builder = LockClient::builder(cluster.addresses()).lease(Duration::from_millis(lease_ms));
        block_on(builder.connect()).expect("a session")
    };
    let one = connect(600);
    let two = connect(60_000);
    let (says, hears) = std::sync::mpsc::channel();
    let hook = move |revocation: Revocation| {
        says.send("it writes").map_err(FlushError::new)?;
        while !revocation.valid_for().is_zero() {
            std::thread::yield_now();
        }
        says.send("it stops").map_err(FlushError::new)?;
        Err(FlushError::new("the lease is over"))
    };
    one.on_revoke(move |revocation| std::future::ready(hook(revocation)));
    drop(block_on(one.acquire("l", Exclusive)).expect("the lock"));
    std::thread::spawn(move || drop(block_on(two.acquire("l", Exclusive))));
    assert_eq!(hears.recv_timeout(Duration::from_secs(10)), Ok("it writes"));
    cluster.control.freeze.store(true, Ordering::SeqCst);
    assert_eq!(hears.recv_timeout(Duration::from_secs(10)), Ok("it stops"));
}

#[tokio::test]
async fn l17_the_session_keeps_a_lock_until_its_hook_has_succeeded() {
    let cluster = Cluster::start(1);
    let one = connect(&cluster, 10_000).await;
    let two = connect(&cluster, 10_000).await;
    let calls = Arc::new(AtomicUsize::new(0));
    let in_hook = Arc::clone(&calls);
    one.on_revoke(move |_| {
        let call = in_hook.fetch_add(1, Ordering::SeqCst);
        async move {
            match call {
                0 => Err(FlushError::new("the disk is full")),
                1 => panic!("on purpose"),
                _ => Ok(()),
            }
        }
    });
    drop(one.acquire("l", Exclusive).await.expect("the lock"));
    drop(with_deadline("the lock", two.acquire("l", Exclusive)).await.expect("the lock"));
    assert_eq!(calls.load(Ordering::SeqCst), 3);
}

#[tokio::test]
async fn l10_no_hook_is_called_without_a_valid_lease() {
    /// One more than the number of hooks that can run concurrently.
    const LOCKS: usize = 33;
    let cluster = Cluster::start(1);
    let one = connect(&cluster, 2000).await;
    let two = connect(&cluster, 2000).await;
    let begun = Arc::new(AtomicUsize::new(0));
    let go_on = Arc::new(tokio::sync::Semaphore::new(0));
    let begins = Arc::clone(&begun);
    let may_go_on = Arc::clone(&go_on);
    one.on_revoke(move |revocation| {
        let begins = Arc::clone(&begins);
        let may_go_on = Arc::clone(&may_go_on);
        async move {
            begins.fetch_add(usize::from(revocation.name.as_str() != "kept"), Ordering::SeqCst);
            drop(may_go_on.acquire().await);
            Ok(())
        }
    });
    let kept = one.acquire("kept", Exclusive).await.expect("the lock");
    for i in 0..LOCKS {
        drop(one.acquire(format!("l{i}"), Exclusive).await.expect("the lock"));
    }
    let waiting = tokio::spawn(async move {
        futures::future::join_all((0..LOCKS).map(|i| two.acquire(format!("l{i}"), Exclusive))).await.len()
    });
    until("the hooks wait", || begun.load(Ordering::SeqCst) == LOCKS - 1).await;
    cluster.control.freeze.store(true, Ordering::SeqCst);
    with_deadline("the loss", kept.lost()).await;
    go_on.add_permits(LOCKS);
    // Two owners are left: the test and the hook function. A running call would be a third one.
    until("the hooks have ended", || Arc::strong_count(&go_on) == 2).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(begun.load(Ordering::SeqCst), LOCKS - 1);
    cluster.control.freeze.store(false, Ordering::SeqCst);
    until("all are called", || begun.load(Ordering::SeqCst) == 2 * LOCKS - 1).await;
    waiting.abort();
}

#[tokio::test]
async fn a_hook_that_owns_its_client_is_dropped_when_the_session_ends() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 10_000).await;
    let owned = client.clone();
    let is_owned = Arc::new(());
    let seen = Arc::downgrade(&is_owned);
    client.on_lost(move || drop((owned.clone(), Arc::clone(&is_owned))));
    with_deadline("the close", client.close()).await.expect("a clean close");
    until("the hook is gone", || seen.strong_count() == 0).await;
    let late = Arc::new(());
    let seen = Arc::downgrade(&late);
    client.on_lost(move || drop(Arc::clone(&late)));
    assert_eq!(seen.strong_count(), 0, "a hook that will never be called is dropped");
}
