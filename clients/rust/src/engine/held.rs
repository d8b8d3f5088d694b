//! The use of a lock or permit, for languages in which a value has no single owner.

use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use lock_client::{LockClient, LockName, Mode, Period, lease_margin};

use crate::engine::guard::{Guard, Owned};
use crate::engine::sessions::Sessions;
use crate::engine::timer::Timer;
use crate::engine::{Error, ErrorKind, Mutex, ProcessLocal};

/// The use of a lock or permit, until it is released, lost or dropped.
pub struct Held {
    name: LockName,
    token: u64,
    mode: Mode,
    slot: Option<u32>,
    period: Option<Period>,
    /// End of the maximum hold.
    deadline: Option<Instant>,
    state: ProcessLocal<Arc<Mutex<State>>>,
}

struct State {
    /// `None` after the release. Only `calls` borrow it.
    guard: Option<Owned>,
    /// Whether the session keeps the lock cached after the release.
    cache: bool,
    /// Running calls on the guard. The release drops their futures (B2).
    calls: Vec<Weak<Mutex<Call>>>,
    /// Keeps the thread of the maximum hold alive.
    timer: Option<Arc<Timer>>,
    /// The task that releases the lock after the maximum hold.
    expiry: Option<tokio::task::AbortHandle>,
}

struct Call {
    /// `None` after the release.
    future: Option<BoxFuture<'static, Result<(), Error>>>,
    waker: Waker,
}

impl Held {
    pub(crate) fn new(guard: Guard, cache: bool) -> Self {
        let (name, token, mode, slot, period) = match &guard {
            Guard::Lock(lock) => (lock.name(), lock.token(), lock.mode(), None, None),
            Guard::Permit(permit) => (permit.name(), permit.token(), Mode::Shared, Some(permit.slot()), None),
            Guard::Run(run) => (run.guard().name(), run.guard().token(), Mode::Exclusive, None, Some(run.period())),
        };
        let (name, token) = (name.clone(), token.0);
        let state = State { guard: Some(Owned::Alone(guard)), cache, calls: Vec::new(), timer: None, expiry: None };
        Held { name, token, mode, slot, period, deadline: None, state: ProcessLocal::new(Arc::new(Mutex::new(state))) }
    }

    /// Applies the maximum hold of a request, if it has one.
    pub(crate) fn limited(
        mut self,
        max_hold: Option<Duration>,
        session: &LockClient,
        sessions: &Sessions,
    ) -> Result<Self, Error> {
        if let Some(max_hold) = max_hold {
            self.limit(max_hold, session.lease(), sessions.timer()?);
        }
        Ok(self)
    }

    /// Makes the lock invalid after `max_hold`, and releases it one margin later (B3).
    fn limit(&mut self, max_hold: Duration, lease: Duration, timer: Arc<Timer>) {
        let Some(state) = self.state.get() else { return };
        let deadline = Instant::now() + max_hold;
        self.deadline = Some(deadline);
        let weak = Arc::downgrade(state);
        let expiry = timer.spawn(async move {
            tokio::time::sleep_until((deadline + lease_margin(lease)).into()).await;
            if let Some(state) = weak.upgrade() {
                let mut state = state.lock();
                // The next user needs a greater token than the one that may still write.
                state.cache = false;
                state.release();
            }
        });
        let mut state = state.lock();
        (state.timer, state.expiry) = (Some(timer), Some(expiry));
    }

    /// Name of the lock or semaphore.
    pub fn name(&self) -> &LockName {
        &self.name
    }

    /// Fencing token of the grant.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Mode in which the lock is used. A permit counts as shared.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// Slot of a permit.
    pub fn slot(&self) -> Option<u32> {
        self.slot
    }

    /// Period of a job's run.
    pub fn period(&self) -> Option<Period> {
        self.period
    }

    /// Whether the parent of this process acquired the lock.
    pub fn is_inherited(&self) -> bool {
        self.state.get().is_none()
    }

    /// See [`lock_client::LockGuard::is_valid`].
    pub fn is_valid(&self) -> bool {
        self.state.get().is_some_and(|state| self.is_valid_in(&state.lock()))
    }

    fn is_valid_in(&self, state: &State) -> bool {
        state.guard.as_ref().is_some_and(|guard| guard.is_valid()) && !self.is_overdue()
    }

    fn is_overdue(&self) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= Instant::now())
    }

    /// See [`lock_client::LockGuard::valid_for`].
    pub fn valid_for(&self) -> Duration {
        let left = self.state.get().and_then(|state| Some(state.lock().guard.as_ref()?.valid_for()));
        let left = left.unwrap_or_default();
        self.deadline.map_or(left, |deadline| left.min(deadline.saturating_duration_since(Instant::now())))
    }

    /// The error for a lock that is invalid.
    pub fn loss(&self) -> Error {
        let cause = if self.is_inherited() {
            "it belongs to the process that forked this one"
        } else if self.is_overdue() {
            "its maximum hold has passed"
        } else {
            "it was released, its lease or its session has ended, or an operator took it by force"
        };
        let what = if self.slot.is_some() { "permit of" } else { "lock" };
        Error::new(ErrorKind::Lost, format!("the {what} '{}' is lost: {cause}", self.name))
    }

    /// Frees the lock.
    ///
    /// # Errors
    /// The lock was invalid before this call.
    pub fn release(&self) -> Result<(), Error> {
        let was_valid = self.state.get().is_some_and(|state| {
            let mut state = state.lock();
            let was_valid = self.is_valid_in(&state);
            state.cache &= was_valid;
            state.release();
            was_valid
        });
        if was_valid { Ok(()) } else { Err(self.loss()) }
    }

    /// See [`lock_client::LockGuard::publish`].
    pub fn publish(&self, value: String) -> impl Future<Output = Result<(), Error>> + use<> {
        self.call(|guard| async move { guard.publish(value).await }.boxed())
    }

    /// See [`lock_client::Run::succeeded`].
    pub fn succeeded(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        self.call(|guard| async move { guard.succeeded().await }.boxed())
    }

    /// Resolves when the lock is invalid or released.
    pub fn lost(&self) -> impl Future<Output = ()> + use<> {
        let timer = self.state.get().and_then(|state| state.lock().timer.clone());
        let limit = timer.zip(self.deadline);
        let lost = self.call(|guard| {
            let lost = async move {
                match limit {
                    Some((timer, deadline)) => {
                        timer.within(deadline.saturating_duration_since(Instant::now()), guard.lost()).await;
                    }
                    None => guard.lost().await,
                }
                Ok(())
            };
            lost.boxed()
        });
        lost.map(drop)
    }

    /// Runs a future that uses the guard. It fails if the lock is invalid, or is released meanwhile.
    fn call<F>(&self, start: F) -> impl Future<Output = Result<(), Error>> + use<F>
    where
        F: FnOnce(Arc<Guard>) -> BoxFuture<'static, Result<(), Error>>,
    {
        let call = Arc::new(Mutex::new(Call { future: None, waker: Waker::noop().clone() }));
        if let Some(state) = self.state.get() {
            let mut state = state.lock();
            let guard = state.guard.take().map(Owned::into_shared);
            state.guard = guard.clone().map(Owned::Lent);
            call.lock().future = guard.filter(|_| self.is_valid_in(&state)).map(start);
            state.calls.retain(|call| call.strong_count() > 0);
            state.calls.push(Arc::downgrade(&call));
        }
        let loss = self.loss();
        poll_fn(move |context| {
            let mut call = call.lock();
            call.waker.clone_from(context.waker());
            call.future.as_mut().map_or_else(|| Poll::Ready(Err(loss.clone())), |future| future.poll_unpin(context))
        })
    }
}

impl State {
    fn release(&mut self) {
        for call in self.calls.drain(..).filter_map(|call| call.upgrade()) {
            let mut call = call.lock();
            call.future = None;
            call.waker.wake_by_ref();
        }
        if let Some(expiry) = self.expiry.take() {
            expiry.abort();
        }
        if let Some(guard) = self.guard.take()
            && !self.cache
        {
            guard.release_uncached();
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.release();
    }
}
