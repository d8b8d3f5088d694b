//! The acquisition of a lock, a permit or a lock set.

use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::time::Duration;

use futures::future::{select_all, try_join_all};
use futures::{FutureExt, TryFutureExt};
use lock_client::library::{LockId, RunningSection, is_transferred};
use lock_client::{LockGuard, LockName, Mode, Period, Releasing};

use crate::engine::{Held, Sessions, transfer};
use crate::sql::{Examination, is_in_transaction};
use crate::{Error, Loss};

/// Selects async or blocking methods for a guard: [`Async`] or [`Blocking`](crate::blocking::Blocking).
pub trait Form: Send + Sync + 'static {
    #[doc(hidden)]
    const BLOCKS: bool;
}

/// Marks the guards of the async [`Client`](crate::Client).
#[derive(Debug)]
pub enum Async {}

impl Form for Async {
    const BLOCKS: bool = false;
}

/// Holds a lock or permit until the guard is dropped or lost. Any thread or task can own it.
///
/// Dropping a blocking guard waits up to 1 s for the release to be sent, whereas dropping an async guard does not wait.
/// To find out whether the lock was lost, call `release` instead.
#[must_use = "the lock is released as soon as the guard is dropped"]
pub struct Guard<F: Form = Async> {
    /// `None` after the release, which consumes the guard.
    acquisition: Option<Acquisition>,
    /// Set if a critical section runs under a [`Acquisition::Plain`].
    section: Option<RunningSection>,
    pub(crate) examination: Examination,
    form: PhantomData<F>,
}

enum Acquisition {
    /// A lock with no maximum hold time, outage grace period or listener. It needs neither an allocation nor a mutex.
    Plain(LockGuard),
    Held(Box<Held>),
}

impl<F: Form> Guard<F> {
    #[inline]
    pub(crate) fn plain(guard: LockGuard, examination: Examination) -> Self {
        Guard { acquisition: Some(Acquisition::Plain(guard)), section: None, examination, form: PhantomData }
    }

    pub(crate) fn held(held: Held, examination: Examination) -> Self {
        Guard { acquisition: Some(Acquisition::Held(Box::new(held))), section: None, examination, form: PhantomData }
    }

    /// Converts a cached lock's guard into a critical section's guard. Returns `None` if a stale critical section may
    /// be in the way.
    #[inline]
    pub(crate) fn for_section(mut self, sessions: &Sessions) -> Option<Self> {
        let Some(Acquisition::Plain(guard)) = &self.acquisition else { return None };
        sessions.is_clear(guard.name(), self.section.insert(RunningSection::begin(guard))).then_some(self)
    }

    /// `None` unless a critical section runs under this lock.
    pub(crate) fn lock_id(&self) -> Option<LockId> {
        match self.acquisition() {
            Acquisition::Plain(_) => self.section.as_ref().map(RunningSection::lock_id),
            Acquisition::Held(held) => held.lock_id(),
        }
    }

    fn acquisition(&self) -> &Acquisition {
        self.acquisition.as_ref().expect("a released guard is not used")
    }

    /// Returns the name of the lock, semaphore or job.
    pub fn name(&self) -> &str {
        self.lock_name().as_str()
    }

    fn lock_name(&self) -> &LockName {
        match self.acquisition() {
            Acquisition::Plain(guard) => guard.name(),
            Acquisition::Held(held) => held.name(),
        }
    }

    /// Returns the fencing token. Send it to the resource with every read and write.
    ///
    /// A later exclusive acquisition gets a higher token, because reading the token makes the grant end with this
    /// acquisition. With explicit caching, a client's acquisitions share a token instead.
    pub fn token(&self) -> u64 {
        match self.acquisition() {
            Acquisition::Plain(guard) => guard.token().0,
            Acquisition::Held(held) => held.token(),
        }
    }

    /// Returns the mode in which the lock was acquired. A permit counts as shared.
    pub fn mode(&self) -> Mode {
        match self.acquisition() {
            Acquisition::Plain(guard) => guard.mode(),
            Acquisition::Held(held) => held.mode(),
        }
    }

    /// Returns whether the lock was claimed with a ticket, meaning that nobody else has held it since the transfer.
    pub fn is_claimed(&self) -> bool {
        matches!(self.acquisition(), Acquisition::Held(held) if held.is_claimed())
    }

    /// Returns a permit's slot: the lowest number, counting from 0, that no other permit of its semaphore was using.
    pub fn slot(&self) -> Option<u32> {
        if let Acquisition::Held(held) = self.acquisition() { held.slot() } else { None }
    }

    /// Returns the period, if this guard belongs to a job run.
    pub fn period(&self) -> Option<Period> {
        if let Acquisition::Held(held) = self.acquisition() { held.period() } else { None }
    }

    /// Returns whether the lock is still held. An invalid guard stays invalid unless it has a grace period. Once you
    /// have seen such a guard invalid, call `confirm`, or the acquisition will be reported as lost.
    ///
    /// The process can be paused between this check and its next write, so protect that write with [`Guard::token`].
    pub fn is_valid(&self) -> bool {
        match self.acquisition() {
            Acquisition::Plain(guard) => guard.is_valid(),
            Acquisition::Held(held) => held.is_valid(),
        }
    }

    /// Returns how long the guard stays valid even if the lease is not renewed, or zero if it is invalid. Use it as an
    /// upper bound for I/O timeouts.
    pub fn valid_for(&self) -> Duration {
        match self.acquisition() {
            Acquisition::Plain(guard) => guard.valid_for(),
            Acquisition::Held(held) => held.valid_for(),
        }
    }

    /// Like [`Guard::is_valid`], but returns a `Result` for use with `?`.
    ///
    /// # Errors
    /// Fails if the guard is invalid. [`Error::loss`] gives the cause.
    pub fn check(&self) -> Result<(), Error> {
        if self.is_valid() { Ok(()) } else { Err(self.loss()) }
    }

    fn loss(&self) -> Error {
        match self.acquisition() {
            Acquisition::Plain(guard) if is_transferred(guard) => Error::lost(guard.name(), false, Loss::Transferred),
            Acquisition::Plain(guard) => {
                let loss = guard.loss().map_or(Loss::Released, Loss::from);
                Error::lost(guard.name(), false, loss).with_last_rejection(guard.cluster().as_ref())
            }
            Acquisition::Held(held) => held.loss(),
        }
    }

    pub(crate) async fn until_lost(&self) -> Error {
        match self.acquisition() {
            Acquisition::Plain(guard) => guard.lost().await,
            Acquisition::Held(held) => held.lost().await,
        }
        let error = self.loss();
        // Work that is raced against a loss must keep running after it transfers the lock itself.
        if error.loss() == Some(Loss::Transferred) { std::future::pending().await } else { error }
    }

    /// Like [`Guard::check`], but for the library's own use: a suspension is not an error.
    fn check_not_lost(&self) -> Result<(), Error> {
        match self.acquisition() {
            Acquisition::Held(held) if !held.is_lost() => Ok(()),
            Acquisition::Held(held) => Err(held.loss()),
            Acquisition::Plain(_) => self.check(),
        }
    }

    /// The result of a release.
    #[inline]
    fn check_end(&self) -> Result<(), Error> {
        match self.acquisition() {
            Acquisition::Held(held) => held.check_end(),
            Acquisition::Plain(guard) if guard.is_valid() || is_transferred(guard) => Ok(()),
            Acquisition::Plain(_) => Err(self.loss()),
        }
    }

    pub(crate) fn is_suspended(&self) -> bool {
        matches!(self.acquisition(), Acquisition::Held(held) if held.is_suspended())
    }

    /// Confirms the guard using one of the [`Held`] methods.
    pub(crate) async fn confirm_with<W>(&self, confirm: impl FnOnce(&Held) -> W) -> Result<(), Error>
    where
        W: Future<Output = Result<(), Error>>,
    {
        match self.acquisition() {
            _ if self.is_suspended() && is_in_transaction() => Err(Error::in_transaction(self.lock_name())),
            Acquisition::Held(held) if held.has_grace() => confirm(held).await,
            _ => self.check(),
        }
    }

    pub(crate) async fn publish_value(&self, value: &str) -> Result<(), Error> {
        self.confirm_with(Held::confirm_step).await?;
        let published = match self.acquisition() {
            Acquisition::Plain(guard) => guard.publish(value).await.map_err(Error::from),
            Acquisition::Held(held) => held.publish(value.to_owned()).await,
        };
        published.map_err(|error| self.prefer_loss_error(error))
    }

    pub(crate) async fn park_lock(&self, within: Duration) -> Result<String, Error> {
        self.confirm_with(Held::confirm_step).await?;
        match self.acquisition() {
            Acquisition::Plain(guard) => transfer(guard, within).await,
            Acquisition::Held(held) => held.transfer(within)?.await,
        }
    }

    /// Records the outcome of a run.
    pub(crate) async fn end_run(&self, has_succeeded: bool) -> Result<(), Error> {
        let Acquisition::Held(held) = self.acquisition() else { return Ok(()) };
        if !has_succeeded {
            held.failed().await;
            return Ok(());
        }
        self.confirm_with(Held::confirm_end).await?;
        held.succeeded().await.map_err(|error| self.prefer_loss_error(error))
    }

    /// Prefers the error for the loss, because it includes the cause.
    fn prefer_loss_error(&self, error: Error) -> Error {
        self.check_not_lost().err().unwrap_or_else(|| error.with_name_prefix(self.lock_name()))
    }

    #[inline]
    fn finish(&mut self) -> Releasing {
        self.section = None;
        match self.acquisition.take() {
            Some(Acquisition::Plain(guard)) => guard.finish(),
            Some(Acquisition::Held(held)) => {
                drop(held.release());
                held.take_releasing()
            }
            None => Releasing::default(),
        }
    }
}

impl Guard {
    /// Waits while the guard is suspended; see [`Lock::outage_grace`](crate::Lock::outage_grace). If the guard is
    /// valid, returns immediately without sending a request.
    ///
    /// # Errors
    /// Fails if the guard is lost, or if the call would wait inside a fenced transaction.
    pub async fn confirm(&self) -> Result<(), Error> {
        self.confirm_all().await
    }

    /// Waits until the guard is lost, and returns the cause. Stop your work before dropping the guard.
    pub async fn lost(&self) -> Error {
        self.until_lost().await
    }

    /// Publishes a value of up to 1 KiB with the lock, such as a leader's address. The value disappears when this
    /// acquisition ends.
    ///
    /// # Errors
    /// Fails if the lock is lost, the value is too long, or no primary responds. Permits cannot have values.
    pub async fn publish(&self, value: impl AsRef<str>) -> Result<(), Error> {
        self.publish_value(value.as_ref()).await
    }

    /// Consumes the guard, runs the revoke hook, parks the lock, and returns a ticket for
    /// [`Client::claim`](crate::Client::claim). Unless it is claimed, the lock stays parked for `within` (1 ms to 1
    /// hour). It may also stay parked if you drop this future.
    ///
    /// # Errors
    /// Fails if the lock is lost or not exclusive, the cluster rejects the transfer, or no primary responds within the
    /// lease or 5 s, whichever is longer. If the error carries a [ticket](Error::ticket), the lock may be parked;
    /// otherwise, the client releases it.
    pub async fn transfer(self, within: Duration) -> Result<String, Error> {
        self.park_lock(within).await
    }

    /// Like [`Guard::transfer`], but for the borrowed guard in a critical section or fenced transaction. The guard
    /// becomes invalid but not lost, so the critical section and its transaction can still succeed.
    ///
    /// # Errors
    /// See [`Guard::transfer`]. The guard stays valid if the lock is not exclusive, or `within` is out of range.
    pub async fn park(&self, within: Duration) -> Result<String, Error> {
        self.park_lock(within).await
    }

    /// Releases the lock, and waits up to 1 s for the release to be sent.
    ///
    /// # Errors
    /// Fails if the guard was already invalid.
    pub async fn release(self) -> Result<(), Error> {
        Guards::release(self).await
    }
}

impl<F: Form> Drop for Guard<F> {
    #[inline]
    fn drop(&mut self) {
        let releasing = self.finish();
        if F::BLOCKS && !releasing.is_done() {
            releasing.wait();
        }
    }
}

/// Omits the token, because reading a token ends its grant.
impl<F: Form> fmt::Debug for Guard<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard").field("name", &self.name()).field("mode", &self.mode()).finish_non_exhaustive()
    }
}

/// The guards of a [`LockSet`](crate::LockSet), as a slice sorted by name.
#[must_use = "the locks are released as soon as the set is dropped"]
pub struct GuardSet<F: Form = Async>(Vec<Guard<F>>);

impl<F: Form> GuardSet<F> {
    /// Returns the guard for the named lock.
    pub fn get(&self, name: &str) -> Option<&Guard<F>> {
        self.iter().find(|guard| guard.name() == name)
    }

    /// Returns whether all locks are still held.
    pub fn is_valid(&self) -> bool {
        self.iter().all(Guard::is_valid)
    }

    /// Returns the shortest [`Guard::valid_for`] in the set.
    pub fn valid_for(&self) -> Duration {
        self.iter().map(Guard::valid_for).min().unwrap_or_default()
    }

    /// See [`Guard::check`].
    ///
    /// # Errors
    /// Fails if any of the guards is invalid.
    pub fn check(&self) -> Result<(), Error> {
        self.iter().try_for_each(Guard::check)
    }

    pub(crate) async fn until_lost(&self) -> Error {
        select_all(self.iter().map(|guard| guard.until_lost().boxed())).await.0
    }
}

impl GuardSet {
    /// See [`Guard::confirm`].
    ///
    /// # Errors
    /// Fails if any of the guards is lost, or if the call would wait inside a fenced transaction.
    pub async fn confirm(&self) -> Result<(), Error> {
        self.confirm_all().await
    }

    /// Waits until any guard is lost, and returns the cause.
    pub async fn lost(&self) -> Error {
        self.until_lost().await
    }

    /// See [`Guard::release`].
    ///
    /// # Errors
    /// Fails if any of the guards was already invalid.
    pub async fn release(self) -> Result<(), Error> {
        Guards::release(self).await
    }
}

impl<F: Form> Deref for GuardSet<F> {
    type Target = [Guard<F>];

    fn deref(&self) -> &[Guard<F>] {
        &self.0
    }
}

impl<F: Form> Drop for GuardSet<F> {
    fn drop(&mut self) {
        if F::BLOCKS {
            for releasing in self.finish_all() {
                releasing.wait();
            }
        }
    }
}

impl<F: Form> fmt::Debug for GuardSet<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// What a guard and a set of guards have in common. Other crates cannot name it.
#[allow(unreachable_pub, reason = "it is the bound of an associated type")]
pub trait Guards<F: Form>: Sized + Send + Sync {
    fn of_one(guard: Guard<F>) -> Self;

    fn of_all(guards: Vec<Guard<F>>) -> Self;

    fn guards(&self) -> &[Guard<F>];

    /// Releases all locks before returning, so that their waits overlap.
    fn finish_all(&mut self) -> impl Iterator<Item = Releasing> + Send;

    fn release(mut self) -> impl Future<Output = Result<(), Error>> + Send {
        async move {
            let checked = self.guards().iter().try_for_each(Guard::check_end);
            for releasing in self.finish_all().filter(|releasing| !releasing.is_done()) {
                Box::pin(releasing.written()).await;
            }
            checked
        }
    }

    /// For blocking guards, which wait when they are dropped.
    fn release_blocking(self) -> Result<(), Error> {
        self.guards().iter().try_for_each(Guard::check_end)
    }

    /// A confirmation requested by the application.
    fn confirm_all(&self) -> impl Future<Output = Result<(), Error>> + Send {
        try_join_all(self.guards().iter().map(|guard| guard.confirm_with(Held::confirm))).map_ok(drop)
    }

    /// The confirmation at the end of a critical section.
    fn confirm_end(&self) -> impl Future<Output = Result<(), Error>> + Send {
        try_join_all(self.guards().iter().map(|guard| guard.confirm_with(Held::confirm_end))).map_ok(drop)
    }
}

impl<F: Form> Guards<F> for Guard<F> {
    fn of_one(guard: Guard<F>) -> Self {
        guard
    }

    fn of_all(mut guards: Vec<Guard<F>>) -> Self {
        guards.pop().expect("a request has a lock")
    }

    fn guards(&self) -> &[Guard<F>] {
        std::slice::from_ref(self)
    }

    fn finish_all(&mut self) -> impl Iterator<Item = Releasing> + Send {
        std::iter::once(self.finish())
    }
}

impl<F: Form> Guards<F> for GuardSet<F> {
    fn of_one(guard: Guard<F>) -> Self {
        GuardSet(vec![guard])
    }

    fn of_all(guards: Vec<Guard<F>>) -> Self {
        GuardSet(guards)
    }

    fn guards(&self) -> &[Guard<F>] {
        &self.0
    }

    fn finish_all(&mut self) -> impl Iterator<Item = Releasing> + Send {
        self.0.iter_mut().map(Guard::finish).collect::<Vec<_>>().into_iter()
    }
}
