//! A client process: one session whose users compete for a few locks and modify the resources that those locks protect.
//! Other users acquire semaphore permits, or run jobs once per period. Every other client also makes some additional
//! locks hot. Most acquisitions have a grace period, and some last until the next renewal.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{BufRead, Write};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use lock_client::{Builder, CacheMode, LockClient, LockGuard, Mode, Tls};
use tokio::sync::{mpsc, oneshot};
use tokio::task::LocalSet;
use tokio::time::sleep;

use super::commands::draw_grace;
use super::diary::{AcquireOptions, ClientMessage, SEMAPHORE, Store, StoreRequest, ToClient, Value};
use super::driver::Driver;
use super::library::{CallError, Granted, Library, WaitLimits};
use crate::lab::{client_tls, monotonic_time};
use crate::linearizability::locks::{HeldPermit, Start};
use crate::simulator::dice::{Dice, MILLION};

/// Concurrent users of one session.
const USERS: [User; 7] =
    [User::Locks, User::Locks, User::Locks, User::LongLocks, User::Permits, User::Permits, User::Jobs];
/// The users of a calm client, and how long they pause after each acquisition and between checks of a held lock.
const CALM_USERS: [User; 3] = [User::Locks, User::LongLocks, User::Permits];
const CALM_PAUSE: Duration = Duration::from_secs(1);
/// Limits and weights of the permit requests.
const PERMIT_SIZES: [(u32, u32); 5] = [(3, 1), (3, 1), (3, 1), (3, 2), (4, 1)];
/// Job periods. The longer one outlasts a failover and a restart of all members.
const PERIODS_MS: [u64; 2] = [300, 5000];
/// Consecutive acquisitions of the hot lock. A lock becomes hot after about 100.
const HOT_ACQUISITIONS: u64 = 400;
/// Number of locks that can become hot. A client does not cache a lock that is constantly contended.
const HOT_LOCKS: u64 = 8;
/// Number of locks that are held until a renewal. There are few enough that they are often contended.
const LONG_LOCKS: u64 = 6;
/// A renewal extends a guard's validity by more than this, in ns. It is half the shortest renewal interval.
const RENEWAL_THRESHOLD_NS: u64 = 100_000_000;
/// Number of acquisitions between checks of whether the client has been asked to finish.
const HOT_CHECK_INTERVAL: u64 = 20;
/// Timeout for finding a primary.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which a held guard's validity is reported.
const REPORT_EVERY: Duration = Duration::from_millis(40);

/// A client's settings.
#[derive(Clone, Debug)]
pub struct ClientSettings {
    /// Server addresses.
    pub endpoints: Vec<String>,
    /// Whether the endpoints are forwarding ports, which the client reaches through a single address.
    pub is_balanced: bool,
    /// Name of the session.
    pub name: String,
    /// Seed for the client's random choices.
    pub seed: u64,
    /// Requested lease.
    pub lease: Duration,
    /// Number of locks.
    pub locks: u64,
    /// The driver for another language's client library, or `None` for the Rust client.
    pub driver: Option<PathBuf>,
}

/// The kind of work that a user does.
#[derive(Clone, Copy)]
enum User {
    Locks,
    /// Holds its guard long enough to be affected by every outage that outlasts the lease.
    LongLocks,
    Permits,
    Jobs,
    HotLock,
}

struct Client {
    settings: ClientSettings,
    is_calm: bool,
    finishing: Cell<bool>,
    next_op: Cell<u64>,
    pending_requests: RefCell<BTreeMap<u64, oneshot::Sender<Option<Value>>>>,
}

/// Runs until the driver asks it to finish or closes its standard input.
pub fn run_client(settings: ClientSettings) -> std::io::Result<()> {
    run(settings, false)
}

/// Like [`run_client`], but makes few calls, so that several clusters can share a small machine.
pub fn run_calm_client(settings: ClientSettings) -> std::io::Result<()> {
    run(settings, true)
}

fn run(mut settings: ClientSettings, is_calm: bool) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    if settings.is_balanced {
        settings.endpoints = vec![runtime.block_on(super::balancer::start(&settings.endpoints))?];
    }
    let client = Rc::new(Client {
        settings,
        is_calm,
        finishing: Cell::new(false),
        next_op: Cell::new(0),
        pending_requests: RefCell::new(BTreeMap::new()),
    });
    let (sender, mut messages) = mpsc::unbounded_channel();
    std::thread::Builder::new().name("stdin".into()).spawn(move || {
        let read = std::io::stdin().lock().lines().map_while(Result::ok);
        for message in read.filter_map(|line| serde_json::from_str::<ToClient>(&line).ok()) {
            if sender.send(message).is_err() {
                return;
            }
        }
        // The driver has exited.
        std::process::exit(1);
    })?;
    let listener = Rc::clone(&client);
    LocalSet::new().block_on(&runtime, async move {
        tokio::task::spawn_local(async move {
            while let Some(message) = messages.recv().await {
                listener.on_message(message);
            }
        });
        let mut dice = Dice::new(client.settings.seed);
        match &client.settings.driver {
            None => client.run_sessions(tls()?, &mut dice).await,
            Some(program) => {
                let driver = Driver::start(program, &client.settings)?;
                client.use_session(&*driver, &mut dice).await;
                driver.finish()?;
            }
        }
        send_report(&ClientMessage::Ended);
        Ok(())
    })
}

/// Loads the certificate from the same environment variable as the other languages' libraries use.
fn tls() -> std::io::Result<Option<Tls>> {
    let certificate = std::env::var_os("LOCK_TLS_CERT").map(PathBuf::from);
    let tls = certificate.as_ref().and_then(|path| path.parent()).map(client_tls).transpose();
    tls.map_err(|failure| std::io::Error::other(failure.to_string()))
}

impl Client {
    fn has_hot_lock(&self) -> bool {
        !self.is_calm && self.settings.seed.is_multiple_of(2)
    }

    fn on_message(&self, message: ToClient) {
        match message {
            ToClient::Finish => self.finishing.set(true),
            ToClient::Store { op, value } => {
                let asked = self.pending_requests.borrow_mut().remove(&op);
                // The user may have been dropped.
                asked.and_then(|asked| asked.send(value).ok());
            }
        }
    }

    /// Opens one session after another with the Rust client.
    async fn run_sessions(&self, tls: Option<Tls>, dice: &mut Dice) {
        let cache_mode = if self.has_hot_lock() { CacheMode::Hot } else { CacheMode::Explicit };
        while !self.finishing.get() {
            let builder = LockClient::builder(&self.settings.endpoints).name(&self.settings.name);
            let builder = builder.lease(self.settings.lease).connect_timeout(CONNECT_TIMEOUT);
            let builder = tls.iter().cloned().fold(builder, Builder::tls);
            // No primary answered. Try again.
            let Ok(locks) = builder.connect().await else { continue };
            self.use_session(&locks.with_cache_mode(cache_mode), dice).await;
            // If the server does not confirm the close, the locks are freed when the lease expires.
            drop(locks.close().await);
        }
    }

    /// Runs all users until the session is lost or the client is asked to finish.
    async fn use_session(&self, library: &impl Library, dice: &mut Dice) {
        send_report(&ClientMessage::Opened { session: library.session() });
        let users: &[User] = if self.is_calm { &CALM_USERS } else { &USERS };
        let users = users.iter().copied().chain(self.has_hot_lock().then_some(User::HotLock));
        join_all(users.map(|user| self.run_user(user, library, Dice::new(dice.number())))).await;
    }

    async fn run_user(&self, user: User, library: &impl Library, mut dice: Dice) {
        while !self.finishing.get() {
            let op = self.next_op.replace(self.next_op.get() + 1);
            let (used, pause_ms) = match user {
                User::Locks => {
                    // Some of these acquisitions take a hot lock away from the client that caches it.
                    let locks = self.settings.locks + if dice.chance(MILLION / 10) { HOT_LOCKS } else { 0 };
                    (self.use_lock(library, op, dice.below(locks), &mut dice).await, (1, 40))
                }
                User::LongLocks => {
                    let lock = self.settings.locks + HOT_LOCKS + dice.below(LONG_LOCKS);
                    (self.use_lock(library, op, lock, &mut dice).await, (1, 10))
                }
                User::HotLock => (self.use_hot_lock(library, op, &mut dice).await, (200, 2000)),
                User::Permits => (self.use_permit(library, op, &mut dice).await, (1, 100)),
                User::Jobs => (run_job(library, op, &mut dice).await, (20, 400)),
            };
            match used {
                Ok(()) | Err(CallError::Transient(_)) => sleep(Duration::from_millis(dice.log_uniform(pause_ms))).await,
                Err(CallError::SessionEnded) => return,
                Err(CallError::Violation(why)) => return send_report(&ClientMessage::Trouble(why)),
            }
            if self.is_calm {
                sleep(CALM_PAUSE).await;
            }
        }
    }

    /// The history needs tokens, so it includes only the last acquisition. The timed store checks the cached ones.
    async fn use_hot_lock(&self, library: &impl Library, op: u64, dice: &mut Dice) -> Result<(), CallError> {
        let lock = self.settings.locks + dice.below(HOT_LOCKS);
        let add_one = async |guard: &LockGuard| {
            let until = now() + guard.valid_for().as_nanos() as u64;
            let ask = |replace| StoreRequest { op, lock, token: 0, until, store: Store::Timed, replace };
            if let Some(read) = self.call_store(ask(None)).await {
                self.call_store(ask(Some(read))).await;
            }
        };
        let name = format!("campaign/{lock}");
        for _ in (0..HOT_ACQUISITIONS / HOT_CHECK_INTERVAL).take_while(|_| !self.finishing.get()) {
            send_report(&ClientMessage::Heated {
                cached: library.heat(op, &name, HOT_CHECK_INTERVAL, &add_one).await?,
            });
        }
        self.use_lock(library, op, lock, dice).await
    }

    async fn use_lock<L: Library>(&self, library: &L, op: u64, lock: u64, dice: &mut Dice) -> Result<(), CallError> {
        let timeout_ms = draw_timeout_ms(dice);
        let options = AcquireOptions { exclusive: dice.chance(MILLION / 4 * 3), timeout_ms };
        let name = format!("campaign/{lock}");
        let mode = if options.exclusive { Mode::Exclusive } else { Mode::Shared };
        send_report(&ClientMessage::Called { op, session: library.session(), at: now(), lock, options });
        let granted = library.acquire(op, &name, mode, self.limits(timeout_ms, dice)).await;
        let at = now();
        let Granted { hold, token, .. } =
            granted.inspect_err(|why| send_report(&ClientMessage::NotGranted { op, at, why: why.to_string() }))?;
        let held = Held { library, hold, op };
        send_report(&ClientMessage::Granted { op, at, token, until: held.valid_until().await? });
        if options.exclusive {
            self.increment(&held, lock, token, dice).await?;
        } else {
            self.work(&held, lock, dice).await?;
        }
        held.release().await
    }

    fn limits(&self, timeout_ms: Option<u64>, dice: &mut Dice) -> WaitLimits {
        WaitLimits { timeout: timeout_ms.map(Duration::from_millis), grace: draw_grace(self.settings.lease, dice) }
    }

    async fn work(&self, held: &Held<'_, impl Library>, lock: u64, dice: &mut Dice) -> Result<(), CallError> {
        if lock < self.settings.locks + HOT_LOCKS { held.pause(dice).await } else { self.await_renewal(held).await }
    }

    /// Waits until the lease is renewed or the guard is lost. Confirms the guard if it is invalid.
    async fn await_renewal(&self, held: &Held<'_, impl Library>) -> Result<(), CallError> {
        let first = held.report_validity().await?;
        let mut until = first;
        while (1..first + RENEWAL_THRESHOLD_NS).contains(&until) && !self.finishing.get() {
            sleep(if self.is_calm { CALM_PAUSE } else { REPORT_EVERY }).await;
            until = held.report_validity().await?;
        }
        if until == 0 {
            send_report(&ClientMessage::Confirmed { has_resumed: held.library.confirm(&held.hold).await? });
            held.report_validity().await?;
        }
        Ok(())
    }

    /// Reads, waits and writes, with only the lock to prevent other writes in between. The client does not check its
    /// guard before writing; the stores check the token or the time instead.
    async fn increment(
        &self,
        held: &Held<'_, impl Library>,
        lock: u64,
        token: u64,
        dice: &mut Dice,
    ) -> Result<(), CallError> {
        let store = *dice.pick(&[Store::Fenced, Store::Timed, Store::Set]);
        let ask = |until, replace| StoreRequest { op: held.op, lock, token, until, store, replace };
        let Some(read) = self.call_store(ask(held.valid_until().await?, None)).await else { return Ok(()) };
        self.work(held, lock, dice).await?;
        self.call_store(ask(held.valid_until().await?, Some(read))).await;
        Ok(())
    }

    async fn call_store(&self, ask: StoreRequest) -> Option<Value> {
        let (answer, answered) = oneshot::channel();
        self.pending_requests.borrow_mut().insert(ask.op, answer);
        send_report(&ClientMessage::Ask(ask));
        answered.await.ok().flatten()
    }

    async fn use_permit(&self, library: &impl Library, op: u64, dice: &mut Dice) -> Result<(), CallError> {
        let (limit, weight) = *dice.pick(&PERMIT_SIZES);
        let limits = self.limits(draw_timeout_ms(dice), dice);
        let called = now();
        let Granted { hold, token, slot } = library.permit(op, SEMAPHORE, (limit, weight), limits).await?;
        let returned = now();
        let held = Held { library, hold, op };
        let session = library.session();
        let until = held.valid_until().await?;
        send_report(&ClientMessage::Permit {
            op,
            permit: HeldPermit { session, limit, weight, token, slot, called, returned, until },
        });
        // Long enough that the semaphore is often full.
        for _ in 0..4 {
            held.pause(dice).await?;
        }
        if dice.chance(MILLION / 10) {
            self.await_renewal(&held).await?;
        }
        held.release().await
    }
}

async fn run_job(library: &impl Library, op: u64, dice: &mut Dice) -> Result<(), CallError> {
    let period_ms = *dice.pick(&PERIODS_MS);
    let job = format!("campaign/every-{period_ms}-ms");
    let from_ms = match library.run_once(op, &job, Duration::from_millis(period_ms)).await {
        // This client's or the primary's wall clock has been stepped.
        Err(CallError::Violation(why)) if why.contains("check both clocks") => return Ok(()),
        ran => ran?,
    };
    send_report(&ClientMessage::Started {
        job,
        start: Start { session: library.session(), from_ms, until_ms: from_ms + period_ms },
    });
    Ok(())
}

fn draw_timeout_ms(dice: &mut Dice) -> Option<u64> {
    match dice.below(10) {
        // Try without waiting.
        0 => Some(0),
        1..=2 => Some(dice.log_uniform((20, 3000))),
        _ => None,
    }
}

/// A guard or a permit in use.
struct Held<'a, L: Library> {
    library: &'a L,
    hold: L::Hold,
    op: u64,
}

impl<L: Library> Held<'_, L> {
    /// When the guard's validity ends, or zero if the guard is invalid.
    async fn valid_until(&self) -> Result<u64, CallError> {
        let before = now();
        Ok(match self.library.valid_for(&self.hold).await? {
            Duration::ZERO => 0,
            left => before + left.as_nanos() as u64,
        })
    }

    /// Reports and returns the time at which the guard's validity ends.
    async fn report_validity(&self) -> Result<u64, CallError> {
        let until = self.valid_until().await?;
        send_report(&ClientMessage::Valid { op: self.op, until });
        Ok(until)
    }

    /// Waits for a random time, reporting the guard's validity in the meantime.
    async fn pause(&self, dice: &mut Dice) -> Result<(), CallError> {
        let long = dice.chance(MILLION / 15);
        let mut left = Duration::from_millis(if long { dice.between((100, 600)) } else { dice.log_uniform((1, 8)) });
        while !left.is_zero() {
            let slice = left.min(REPORT_EVERY);
            sleep(slice).await;
            left -= slice;
            self.report_validity().await?;
        }
        Ok(())
    }

    async fn release(self) -> Result<(), CallError> {
        send_report(&ClientMessage::Freed { op: self.op, at: now() });
        self.library.release(self.hold).await?;
        send_report(&ClientMessage::Dropped { op: self.op, at: now() });
        Ok(())
    }
}

fn now() -> u64 {
    monotonic_time().as_nanos() as u64
}

fn send_report(said: &ClientMessage) {
    let line = serde_json::to_string(said).expect("enums of numbers and texts are JSON");
    let mut out = std::io::stdout().lock();
    if writeln!(out, "{line}").and_then(|()| out.flush()).is_err() {
        std::process::exit(1);
    }
}
