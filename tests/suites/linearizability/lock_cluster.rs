//! Lock clients on several threads, against three real server processes whose primary is killed. One client is
//! abandoned while holding a lock, so its session must end.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use lock_client::blocking::block_on;
use lock_client::{AcquireError, ForceRelease, LockClient, LockGuard, LockName, Mode, SessionId};
use plumeria_tests::lab::{Checked, Cluster, StopSignal, views};
use plumeria_tests::linearizability::locks::{Action, Answer, Call, History, Recorder, View, check};
use rand_pcg::Pcg64Mcg;
use rand_pcg::rand_core::{Rng, SeedableRng};

const CLIENTS: u64 = 6;
const LOCKS: u64 = 2;
const LEASE: Duration = Duration::from_secs(5);
/// Operators release this lock by force.
const FORCE_RELEASED_LOCK: &str = "lock/0";
/// Number of grants between two events.
const GRANTS: u64 = 200;
const DEADLINE: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
struct SharedState {
    recorder: Recorder,
    grants: Arc<AtomicU64>,
    forced: Arc<AtomicU64>,
    stops: Arc<AtomicBool>,
}

/// A user with its own client, which runs until it is stopped.
struct User {
    shared: SharedState,
    client: LockClient,
    random: Pcg64Mcg,
}

impl User {
    fn session(&self) -> SessionId {
        self.client.session()
    }

    fn run(mut self) {
        while !self.shared.stops.load(Ordering::Relaxed) {
            let name = format!("lock/{}", self.random.next_u64() % LOCKS);
            if self.random.next_u64().is_multiple_of(8) {
                self.force();
            }
            match self.random.next_u64() % 10 {
                0 => self.inspect(&name),
                1..4 => self.acquire(&name, Mode::Shared),
                _ => self.acquire(&name, Mode::Exclusive),
            }
        }
        block_on(self.client.close()).expect("closed in order");
    }

    fn acquire(&mut self, name: &str, mode: Mode) {
        let call = self.shared.recorder.acquire(name, self.session(), mode);
        let timeout = Duration::from_millis(1 + self.random.next_u64() % 2000);
        match block_on(self.client.acquire_timeout(name, mode, timeout)) {
            Ok(guard) => self.hold(call, guard),
            Err(AcquireError::Timeout { .. }) => call.withdrawn(),
            Err(error) => panic!("{name}: {error}"),
        }
    }

    fn hold(&mut self, call: Call, guard: LockGuard) {
        let mut last_valid = Recorder::now();
        let held = call.granted(guard.token());
        self.shared.grants.fetch_add(1, Ordering::Relaxed);
        let mut until = 0;
        for _ in 0..1 + self.random.next_u64() % 50 {
            // An invalid guard never becomes valid again, so if it is valid after the clock was read, it was also valid
            // at that time.
            let now = Recorder::now();
            let left = guard.valid_for();
            if !left.is_zero() {
                last_valid = now;
                until = until.max(now + left.as_nanos() as u64);
            }
        }
        held.guaranteed(until, Some(Recorder::now()));
        held.lapsed(last_valid);
        drop(guard);
    }

    fn inspect(&self, name: &str) {
        let call = self.shared.recorder.call(name, self.session(), Action::Inspect);
        if let Ok(entry) = block_on(self.client.inspect(name)) {
            let holders = entry.holders.iter().map(|holder| (holder.session.0, holder.token.0, holder.mode));
            call.answered(Answer::Holders(holders.collect()));
        }
    }

    /// Releases a lock by force, whether or not it is in use.
    fn force(&mut self) {
        let Ok(entry) = block_on(self.client.inspect(FORCE_RELEASED_LOCK)) else { return };
        let Some(holder) = entry.holders.first() else { return };
        let now = self.random.next_u64().is_multiple_of(2);
        let action = Action::ForceRelease { token: holder.token.0, now };
        let call = self.shared.recorder.call(FORCE_RELEASED_LOCK, SessionId(0), action);
        let force =
            ForceRelease { name: LockName::new(FORCE_RELEASED_LOCK).expect("a name"), token: holder.token, now };
        // If the answer lists no ended grant, an earlier attempt at this call may have ended it and lost its answer.
        // The outcome is then unknown.
        if block_on(self.client.force_release(force)).is_ok_and(|ended| !ended.is_empty()) {
            call.answered(Answer::Done);
            self.shared.forced.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Acquires a lock, and abandons the session without releasing it.
    fn die_holding_lock(self) {
        let call = self.shared.recorder.acquire("lock/0", self.session(), Mode::Exclusive);
        let guard = block_on(self.client.acquire("lock/0", Mode::Exclusive)).expect("granted");
        let held = call.granted(guard.token());
        self.shared.recorder.end(self.session(), Recorder::now(), false);
        self.client.abandon();
        drop((held, guard));
    }
}

impl SharedState {
    fn user(&self, endpoints: &[String], number: u64) -> User {
        let builder = LockClient::builder(endpoints.iter().cloned()).lease(LEASE).name(format!("user-{number}"));
        let client = block_on(builder.connect()).expect("connected");
        User { shared: self.clone(), client, random: Pcg64Mcg::seed_from_u64(number) }
    }

    #[expect(clippy::disallowed_methods, reason = "these are real threads")]
    fn spawn(&self, endpoints: &[String], number: u64, act: fn(User)) -> JoinHandle<()> {
        let course = self.clone();
        let endpoints = endpoints.to_vec();
        std::thread::spawn(move || act(course.user(&endpoints, number)))
    }

    async fn wait_for_progress(&self) {
        let enough = self.grants.load(Ordering::Relaxed) + GRANTS;
        let waits = async {
            while self.grants.load(Ordering::Relaxed) < enough {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(DEADLINE, waits).await.expect("clients get locks");
    }
}

async fn run(server: &Path, course: &SharedState) -> Checked<()> {
    let mut cluster = Cluster::start(server, 3)?;
    cluster.agree_on_any_view().await?;
    let endpoints = cluster.endpoints();
    let users: Vec<_> = (0..CLIENTS).map(|number| course.spawn(&endpoints, number, User::run)).collect();
    course.wait_for_progress().await;
    let killed = cluster.agree_on_any_view().await?;
    cluster.stop(killed.primary, StopSignal::Kill).await?;
    cluster.agree(&views(killed.view + 1..=u64::MAX, (1..=3).filter(|id| *id != killed.primary))).await?;
    let dying = course.spawn(&endpoints, CLIENTS, User::die_holding_lock);
    course.wait_for_progress().await;
    cluster.launch(killed.primary)?;
    course.wait_for_progress().await;
    course.stops.store(true, Ordering::Relaxed);
    for user in users.into_iter().chain([dying]) {
        tokio::task::spawn_blocking(|| user.join()).await.expect("joined").expect("the user found nothing wrong");
    }
    Ok(())
}

/// Records the history of one run.
fn history() -> History {
    let course = SharedState::default();
    let server = Path::new(env!("CARGO_BIN_EXE_lock-server-under-test"));
    let runtime = plumeria_tests::program::runtime().expect("a runtime");
    runtime.block_on(run(server, &course)).unwrap_or_else(|failure| panic!("{failure}"));
    let history = course.recorder.history();
    let grants = course.grants.load(Ordering::Relaxed);
    let forced = course.forced.load(Ordering::Relaxed);
    println!("{} operations, {grants} grants, {forced} forced releases", history.len());
    assert!(grants >= 3 * GRANTS && forced > 0);
    history
}

#[test]
fn answers_to_lock_clients_are_linearizable_while_the_primary_is_killed() {
    let history = history();
    check(&history, View::Users).unwrap_or_else(|violation| panic!("{violation}"));

    // Prove that the check can fail: without the end of one guard, the history is invalid.
    let mut text = Vec::new();
    history.write(&mut text).expect("written");
    let text = String::from_utf8(text).expect("text");
    let is_release = |line: &&str| line.contains("\"release\"") && line.contains("lock/1");
    let gone = text.lines().filter(is_release).nth(20).expect("a release");
    let without: String = text.lines().filter(|line| *line != gone).flat_map(|line| [line, "\n"]).collect();
    let spoiled = History::read(without.as_bytes()).expect("read");
    assert_eq!(spoiled.len() + 1, history.len());
    assert!(check(&spoiled, View::Users).is_err_and(|violation| !violation.is_undecided()));
}
