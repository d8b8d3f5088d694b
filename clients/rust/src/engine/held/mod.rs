//! One acquisition of a lock or permit. Any thread can end it.

mod grace;

use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use lock_client::library::{LockId, Receipt, RunningSection};
use lock_client::{Hold, LockGuard, LockName, Mode, Period, Releasing, lease_margin};

use super::guard::{check_transfer, publish, report_failure, report_success, transfer};
use super::observation::Record;
use super::sections::Sections;
use super::timer::Timer;
use super::{Error, Loss, Mutex, ProcessLocal};
use crate::listener::Outcome;
use grace::WorkState;

/// The acquisition of a lock or permit, until it is released, lost or dropped.
pub struct Held {
    name: LockName,
    token: u64,
    mode: Mode,
    slot: Option<u32>,
    period: Option<Period>,
    /// When the maximum hold time expires.
    deadline: Option<Instant>,
    /// The maximum hold time, for error messages.
    max_hold: Duration,
    has_grace: bool,
    is_claimed: bool,
    /// Used to explain a loss, even after the release.
    cluster: Option<lock_client::ClusterIdentity>,
    state: ProcessLocal<Arc<Mutex<State>>>,
}

struct State {
    /// The guard or, after the release, the reason the lock is invalid. Only `calls` share the guard.
    guard: Result<Arc<Hold>, Loss>,
    sections: Arc<Sections>,
    /// Whether `sections` counts this acquisition.
    is_section: bool,
    work: WorkState,
    /// Keeps a critical section's lock after its lease has expired (C11).
    running_section: Option<RunningSection>,
    /// Present until the token is first read, if the acquisition needs a token of its own (C3).
    receipt: Option<Receipt>,
    /// The token was first read after a later acquisition had reused the grant.
    is_read_late: bool,
    /// Tracks the sending of the release.
    releasing: Releasing,
    /// Calls in progress on the guard. The release drops their futures (B2).
    calls: Vec<Weak<Mutex<Call>>>,
    /// The task that releases the lock after the maximum hold time, and the thread it runs on.
    expiry: Option<(tokio::task::AbortHandle, Arc<Timer>)>,
    /// Present until the acquisition ends, if the client has a listener.
    record: Option<Box<Record>>,
}

struct Call {
    /// The future or, after the release, the reason the lock is invalid.
    future: Result<BoxFuture<'static, Result<(), Error>>, Loss>,
    waker: Waker,
}

impl Held {
    pub(super) fn new(mut guard: Hold, grace: Duration, sections: Arc<Sections>) -> Self {
        let has_grace = !grace.is_zero();
        if has_grace {
            guard.set_outage_grace(grace);
        }
        let of_lock = |lock: &LockGuard, period| (lock.name().clone(), lock.peek_token(), lock.mode(), None, period);
        let (name, token, mode, slot, period) = match &guard {
            Hold::Lock(lock) => of_lock(lock, None),
            Hold::Permit(permit) => (permit.name().clone(), permit.token(), Mode::Shared, Some(permit.slot()), None),
            Hold::Run(run) => of_lock(run.guard(), Some(run.period())),
        };
        let cluster = guard.cluster();
        let receipt = guard.lock().and_then(Receipt::take);
        let guard = Ok(Arc::new(guard));
        let state = State {
            guard,
            sections,
            is_section: false,
            work: WorkState::default(),
            running_section: None,
            receipt,
            is_read_late: false,
            releasing: Releasing::default(),
            calls: Vec::default(),
            expiry: None,
            record: None,
        };
        let state = ProcessLocal::new(Arc::new(Mutex::new(state)));
        Held {
            name,
            token: token.0,
            mode,
            slot,
            period,
            deadline: None,
            max_hold: Duration::MAX,
            has_grace,
            is_claimed: false,
            cluster,
            state,
        }
    }

    pub(super) fn report_to(&self, mut record: Record) {
        // The maximum hold time may already have ended the acquisition.
        record.outcome = Outcome::Lost;
        self.while_held(|state| state.record = Some(Box::new(record)));
    }

    pub(super) fn with_claimed(mut self, is_claimed: bool) -> Self {
        self.is_claimed = is_claimed;
        self
    }

    /// Whether the grant was obtained with a ticket.
    #[doc(hidden)]
    pub fn is_claimed(&self) -> bool {
        self.is_claimed
    }

    /// Invalidates the lock after `max_hold`, and releases it one safety margin later (B3).
    pub(super) fn set_max_hold(&mut self, max_hold: Duration, lease: Duration, timer: Arc<Timer>) {
        let (Some(state), Some(deadline)) = (self.state.get(), Instant::now().checked_add(max_hold)) else { return };
        let Some(end) = deadline.checked_add(lease_margin(lease)) else { return };
        self.deadline = Some(deadline);
        self.max_hold = max_hold;
        let weak = Arc::downgrade(state);
        let expiry = timer.spawn(async move {
            tokio::time::sleep_until(end.into()).await;
            if let Some(state) = weak.upgrade() {
                state.lock().release(Loss::MaxHold);
            }
        });
        state.lock().expiry = Some((expiry, timer));
    }

    /// Name of the lock or semaphore.
    pub fn name(&self) -> &LockName {
        &self.name
    }

    /// The grant's fencing token, as read by the application. Without explicit caching, no later acquisition of an
    /// exclusive lock reuses this grant (C3). Returns 0 if one already did before the first call.
    pub fn token(&self) -> u64 {
        let Some(mut state) = self.state.get().map(|state| state.lock()) else { return self.token };
        let receipt = state.receipt.take();
        match &state.guard {
            Ok(guard) => _ = guard.lock().map(LockGuard::token),
            Err(_) => state.is_read_late |= receipt.is_some_and(|receipt| !receipt.claim()),
        }
        if state.is_read_late { 0 } else { self.token }
    }

    /// The token, for a message or a copy. Reading it this way has no side effects.
    pub fn peek_token(&self) -> u64 {
        self.token
    }

    /// The mode in which the lock is held. A permit counts as shared.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// The slot, if this is a permit.
    pub fn slot(&self) -> Option<u32> {
        self.slot
    }

    /// The period, if this is a run of a job.
    pub fn period(&self) -> Option<Period> {
        self.period
    }

    /// Whether the lock was acquired by the parent process.
    pub fn is_inherited(&self) -> bool {
        self.state.get().is_none()
    }

    /// See [`LockGuard::is_valid`]. This is for checks made by the application. A library should use [`Held::is_lost`]
    /// or [`Held::is_suspended`].
    pub fn is_valid(&self) -> bool {
        self.report_validity(self.invalid_cause().is_none())
    }

    /// Why the lock is invalid. `None` if it is valid.
    fn invalid_cause(&self) -> Option<Loss> {
        self.state.get().map_or(Some(Loss::Forked), |state| self.invalid_cause_in(&state.lock()))
    }

    fn invalid_cause_in(&self, state: &State) -> Option<Loss> {
        match &state.guard {
            Err(loss) => Some(*loss),
            Ok(_) if self.deadline.is_some_and(|deadline| deadline <= Instant::now()) => Some(Loss::MaxHold),
            Ok(guard) => guard.loss().map(Loss::from),
        }
    }

    /// Calls `use_it` under the mutex. After the release, or in a forked child, returns `None` without calling it.
    fn while_held<T>(&self, use_it: impl FnOnce(&mut State) -> T) -> Option<T> {
        let mut state = self.state.get()?.lock();
        if state.guard.is_ok() { Some(use_it(&mut state)) } else { None }
    }

    /// See [`LockGuard::valid_for`]. Like [`Held::is_valid`], this is for checks made by the application.
    pub fn valid_for(&self) -> Duration {
        let left =
            self.state.get().and_then(|state| Some(state.lock().guard.as_ref().ok()?.valid_for())).unwrap_or_default();
        let left = self.deadline.map_or(left, |deadline| left.min(deadline.saturating_duration_since(Instant::now())));
        self.report_validity(!left.is_zero());
        left
    }

    /// The error for an invalid lock.
    pub fn loss(&self) -> Error {
        let Some(state) = self.state.get().map(|state| state.lock()) else { return self.error(Loss::Forked) };
        match self.loss_in(&state) {
            Some(loss) => self.error(loss),
            None if self.has_grace => self.suspended_error(),
            None => self.error(Loss::Released),
        }
    }

    fn error(&self, loss: Loss) -> Error {
        (self.loss_error_factory())(loss)
    }

    /// Makes a close wait until this acquisition is released, or until [`Held::end_section`] (C5). Returns false if a
    /// close has already begun, in which case the critical section must not run.
    pub fn begin_section(&self) -> bool {
        let begin = |state: &mut State| {
            state.keep_for_section();
            std::mem::replace(&mut state.is_section, true) || state.sections.begin()
        };
        self.while_held(begin).unwrap_or(true)
    }

    /// Keeps the lock until the release, even if the lease expires (C11). Returns the result of `check`.
    pub(super) fn keep_for_section(&self, check: impl FnOnce(&RunningSection) -> bool) -> bool {
        self.while_held(|state| state.keep_for_section().is_none_or(check)).unwrap_or(true)
    }

    /// `None` unless a critical section runs under this lock.
    pub(crate) fn lock_id(&self) -> Option<LockId> {
        self.while_held(|state| state.running_section.as_ref().map(RunningSection::lock_id))?
    }

    /// Turns the acquisition back into a manual guard.
    pub fn end_section(&self) {
        self.while_held(State::end_section);
    }

    /// Frees the lock, without waiting for the release to leave the process.
    ///
    /// # Errors
    /// Fails if the lock was already invalid, unless a transfer ended its acquisition. See also [`Held::check_end`].
    pub fn release(&self) -> Result<(), Error> {
        let mut state = self.state.get().ok_or_else(|| self.error(Loss::Forked))?.lock();
        let cause = self.invalid_cause_in(&state);
        let checked = self.check_end_in(&state, cause);

        // Later calls on this acquisition fail with this reason.
        let reason = match cause {
            None => Loss::Released,
            Some(cause) => match self.loss_in(&state) {
                Some(loss) => loss,
                // The acquisition is only suspended. That counts as a loss, unless the end of its work was confirmed.
                None if checked.is_err() => cause,
                None => Loss::Released,
            },
        };
        state.report(if checked.is_ok() { Outcome::Released } else { Outcome::Lost });
        state.release(reason);
        checked
    }

    /// Ends the acquisition. The future parks the lock and returns the ticket (see [`LockGuard::transfer`]). With a
    /// grace period, call [`Held::confirm_step`] first.
    ///
    /// # Errors
    /// Fails, without ending the acquisition, if the lock is invalid or cannot be transferred.
    pub fn transfer(&self, within: Duration) -> Result<impl Future<Output = Result<String, Error>> + use<>, Error> {
        let mut state = self.state.get().ok_or_else(|| self.error(Loss::Forked))?.lock();
        if let Some(loss) = self.loss_in(&state) {
            return Err(self.error(loss));
        }
        // An acquisition that is invalid but not lost is suspended (C14).
        if self.has_grace && self.invalid_cause_in(&state).is_some() {
            return Err(self.suspended_error());
        }
        if let Ok(guard) = &state.guard {
            check_transfer(guard, within).map_err(|error| error.with_name_prefix(&self.name))?;
        }

        let Some(Hold::Lock(guard)) = state.take_guard(Loss::Transferred) else { unreachable!("it is a valid lock") };
        state.end_section();
        Ok(async move { transfer(&guard, within).await })
    }

    /// Whether the release has not left the process yet. False if the lock stays cached.
    pub fn is_sending(&self) -> bool {
        self.state.get().is_some_and(|state| state.lock().is_sending())
    }

    /// Resolves when the release has left the process, after at most 1 s (C2).
    pub fn sent(&self) -> impl Future<Output = ()> + use<> {
        self.take_releasing().written()
    }

    /// Like [`Held::sent`], but blocks the thread.
    pub fn wait_sent(&self) {
        self.take_releasing().wait();
    }

    pub(crate) fn take_releasing(&self) -> Releasing {
        self.state.get().map(|state| std::mem::take(&mut state.lock().releasing)).unwrap_or_default()
    }

    /// See [`LockGuard::publish`]. Calls [`Held::confirm_step`] first.
    pub fn publish(&self, value: String) -> impl Future<Output = Result<(), Error>> + use<> {
        let confirmed = self.has_grace.then(|| self.confirm_step());
        let published = self.call(|guard| async move { publish(&guard, value).await }.boxed());
        async move {
            OptionFuture::from(confirmed).await.transpose()?;
            published.await
        }
    }

    /// See [`lock_client::Run::succeeded`]. Calls [`Held::confirm_end`] first.
    pub fn succeeded(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        let (before, after) = self.has_grace.then(|| (self.confirm_end(), self.wait_until_valid())).unzip();
        let reported = self.call(|guard| async move { report_success(&guard).await }.boxed());
        async move {
            OptionFuture::from(before).await.transpose()?;
            reported.await?;
            // The reply can arrive before the reply to the renewal, without which the release cannot leave the process.
            OptionFuture::from(after).await;
            Ok(())
        }
    }

    /// Reports that the job has failed. This returns no error, because the caller already has the job's error to
    /// return. If the report does not arrive, the run counts as lost.
    pub fn failed(&self) -> impl Future<Output = ()> + use<> {
        self.call(|guard| async move { report_failure(&guard).await }.boxed()).map(drop)
    }

    /// Resolves when the lock is lost or released.
    pub fn lost(&self) -> impl Future<Output = ()> + use<> {
        self.call_within_hold(|guard| async move { guard.lost().map(Ok).await }).map(drop)
    }

    /// Like [`Held::call`], but also fails when the maximum hold time expires.
    fn call_within_hold<F, W>(&self, start: F) -> impl Future<Output = Result<(), Error>> + use<F, W>
    where
        F: FnOnce(Arc<Hold>) -> W,
        W: Future<Output = Result<(), lock_client::Loss>> + Send + 'static,
    {
        let timer = self.state.get().and_then(|state| Some(Arc::clone(&state.lock().expiry.as_ref()?.1)));
        let limit = timer.zip(self.deadline);
        let error = self.loss_error_factory();
        self.call(|guard| {
            let wait = start(guard).map(|waited| waited.map_err(Loss::from));
            let limited = async move {
                let Some((timer, deadline)) = limit else { return wait.await };
                let waited = timer.within(deadline.saturating_duration_since(Instant::now()), wait).await;
                waited.unwrap_or(Err(Loss::MaxHold))
            };
            limited.map(|waited| waited.map_err(error)).boxed()
        })
    }

    /// Runs a future that uses the guard. It fails if the lock is lost or is released in the meantime.
    fn call<F>(&self, start: F) -> impl Future<Output = Result<(), Error>> + use<F>
    where
        F: FnOnce(Arc<Hold>) -> BoxFuture<'static, Result<(), Error>>,
    {
        let call = Arc::new(Mutex::new(Call { future: Err(Loss::Forked), waker: Waker::noop().clone() }));
        if let Some(state) = self.state.get() {
            let mut state = state.lock();
            call.lock().future = match self.loss_in(&state) {
                Some(loss) => Err(loss),
                None => state.guard.clone().map(start),
            };
            state.calls.retain(|call| call.strong_count() > 0);
            state.calls.push(Arc::downgrade(&call));
        }
        let error = self.loss_error_factory();
        poll_fn(move |context| {
            let mut call = call.lock();
            call.waker.clone_from(context.waker());
            match &mut call.future {
                Ok(future) => future.poll_unpin(context),
                Err(loss) => Poll::Ready(Err(error(*loss))),
            }
        })
    }
}

impl State {
    /// Returns `None` for a permit, which stays held regardless.
    fn keep_for_section(&mut self) -> Option<&RunningSection> {
        let guard = self.guard.as_ref().ok()?.lock()?;
        Some(self.running_section.get_or_insert_with(|| RunningSection::begin(guard)))
    }

    fn end_section(&mut self) {
        self.running_section = None;
        if std::mem::take(&mut self.is_section) {
            self.sections.end();
        }
    }

    /// Forgets a finished write, which would otherwise keep a closed client's descriptors open.
    fn is_sending(&mut self) -> bool {
        let is_done = self.releasing.is_done();
        if is_done {
            self.releasing = Releasing::default();
        }
        !is_done
    }

    /// Ends the acquisition, if it has not ended already.
    fn release(&mut self, loss: Loss) {
        if let Some(guard) = self.take_guard(loss) {
            // After a loss, the next acquisition needs a higher token than the one that may still be writing.
            self.releasing = guard.finish(loss == Loss::Released);
        }
        self.end_section();
    }

    /// Only the first call has an effect.
    fn report(&mut self, outcome: Outcome) {
        if let Some(mut record) = self.record.take() {
            record.outcome = outcome;
        }
    }

    /// Invalidates the lock, and stops everything that refers to its guard. Returns `None` if the acquisition has
    /// already ended.
    fn take_guard(&mut self, loss: Loss) -> Option<Hold> {
        let loss = self.guard.as_ref().err().copied().unwrap_or(loss);
        let guard = std::mem::replace(&mut self.guard, Err(loss)).ok()?;
        if self.record.is_some() {
            self.report(match loss {
                Loss::Transferred => Outcome::Transferred,
                Loss::Released if guard.loss().is_none() => Outcome::Released,
                _ => Outcome::Lost,
            });
        }
        for call in self.calls.drain(..).filter_map(|call| call.upgrade()) {
            let mut call = call.lock();
            call.future = Err(loss);
            call.waker.wake_by_ref();
        }
        if let Some((expiry, _)) = &self.expiry {
            expiry.abort();
        }
        self.running_section = None;
        Arc::into_inner(guard)
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.release(Loss::Released);
    }
}
