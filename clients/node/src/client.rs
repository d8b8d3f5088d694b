//! The client, the locks it holds, and its shutdown.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::task::Context;
use std::thread;
use std::time::{Duration, Instant};

use futures::{FutureExt, TryFutureExt};
use lock_client::blocking::thread_waker;
use lock_client::{LockName, PermitSize, Ticket};
use napi_derive::napi;
use plumeria::binding::{self, Error, ErrorKind, Held, Job, PendingRevocation, Purpose, Request, Wait, Watch};

use crate::errors::{Code, to_js_error};
use crate::operations::{Operations, Pending};
use crate::rows::{Change, Decision, Ending, Grant, LockState, Loss, Observed, Revoked, SemaphoreState, SessionEvent};
use crate::settings::{Arguments, Schedule, from_ms, outage_grace, to_ms};
use crate::table::{Key, Table};

/// How long to wait for the cluster when the thread or process exits. After that, the locks are left to expire with
/// their lease.
const CONFIRM_MAX: Duration = Duration::from_secs(2);

#[napi]
pub struct Client {
    client: binding::Client,
    has_revoke_hook: bool,
    pending: Pending,
    held: Table<Held>,
    watches: Table<Watch>,
    /// The lock for which the revoke hook runs.
    revocation: Rc<RefCell<Option<PendingRevocation>>>,
}

#[napi]
impl Client {
    #[napi(constructor)]
    pub fn new(operations: &Operations, arguments: Arguments) -> napi::Result<Self, Code> {
        Ok(Client {
            has_revoke_hook: arguments.has_revoke_hook,
            client: binding::Client::new(arguments.settings().map_err(to_js_error)?),
            pending: operations.pending.clone(),
            held: Table::new(),
            watches: Table::new(),
            revocation: Rc::default(),
        })
    }

    #[napi]
    pub fn connect(&self) -> Key {
        self.pending.start(self.client.connect())
    }

    #[napi]
    pub fn state(&self) -> &'static str {
        self.client.state().as_str()
    }

    /// Resolves to the next session event, or null once the client is closed.
    #[napi]
    pub fn next_event(&self) -> Key {
        self.pending.start(self.client.events().next().map(|event| Ok(event.map(SessionEvent::from))))
    }

    /// Resolves to true when an event is ready for the listener, or false once the client is closed.
    #[napi]
    pub fn until_observed(&self) -> Key {
        self.pending.start(self.client.observed().ready().map(|ready| Ok(ready.is_some())))
    }

    #[napi]
    pub fn take_observed(&self) -> Vec<Observed> {
        self.client.observed().take_all().into_iter().filter_map(Observed::of).collect()
    }

    /// The name and kind of each holder, or of each waiter.
    #[napi]
    pub fn current_uses(&self, is_granted: bool) -> Vec<(String, &'static str)> {
        let uses = self.client.current_uses().all().into_iter().filter(|it| it.is_granted == is_granted);
        uses.map(|it| (it.name.to_string(), it.kind.as_str())).collect()
    }

    /// Returns a session event that has already happened, without waiting.
    #[napi]
    pub fn take_event(&self) -> Option<SessionEvent> {
        self.client.events().try_next().map(Into::into)
    }

    /// Acquires a cached, free lock, stores it under `key`, and returns its token. An invalid name is left for
    /// `acquire` to report. JavaScript chooses the key, because returning two numbers would need an array.
    #[napi]
    pub fn acquire_cached(
        &self,
        key: Key,
        name: String,
        is_shared: bool,
        cache: Option<bool>,
        purpose: u32,
    ) -> Option<f64> {
        let request = Request { locks: vec![Request::lock(&name, is_shared).ok()?], cache, max_hold: None };
        let held = self.client.acquire_cached(&request, purpose_of(purpose))?;
        let token = held.peek_token() as f64;
        self.held.insert(key, held);
        Some(token)
    }

    /// A timeout of 0 makes this a try-acquire.
    #[napi]
    #[allow(clippy::too_many_arguments, reason = "an object would slow down each acquire")]
    pub fn acquire(
        &self,
        names: Vec<(String, bool)>,
        timeout_ms: Option<f64>,
        cache: Option<bool>,
        max_hold_ms: Option<f64>,
        grace_ms: Option<f64>,
        purpose: u32,
        ticket: Option<String>,
    ) -> napi::Result<Key, Code> {
        self.try_start(|| {
            let ticket = ticket.map(|text| text.parse()).transpose().map_err(Error::invalid)?;
            let request = Request { locks: Request::set(&names)?, cache, max_hold: from_ms(max_hold_ms)? };
            let table = self.held.clone();
            let keep =
                move |locks: Vec<Held>| locks.into_iter().map(|held| Grant::keep(held, &table)).collect::<Vec<_>>();
            let client = self.client.with_grace(outage_grace(grace_ms)?);
            Ok(client.acquire(request, ticket, purpose_of(purpose), Wait::of(from_ms(timeout_ms)?)).map_ok(keep))
        })
    }

    /// Returns the name of the ticket's lock.
    #[napi]
    pub fn name_in(&self, ticket: String) -> napi::Result<String, Code> {
        Ok(ticket.parse::<Ticket>().map_err(Error::invalid).map_err(to_js_error)?.name().to_string())
    }

    #[napi]
    pub fn claim(
        &self,
        ticket: String,
        timeout_ms: Option<f64>,
        max_hold_ms: Option<f64>,
        grace_ms: Option<f64>,
        purpose: u32,
    ) -> napi::Result<Key, Code> {
        self.try_start(|| {
            let ticket = ticket.parse().map_err(Error::invalid)?;
            let table = self.held.clone();
            let client = self.client.with_grace(outage_grace(grace_ms)?);
            let claimed =
                client.claim(ticket, from_ms(max_hold_ms)?, purpose_of(purpose), Wait::of(from_ms(timeout_ms)?));
            Ok(claimed.map_ok(move |lock| Grant::keep(lock, &table)))
        })
    }

    #[napi]
    pub fn cancel_ticket(&self, ticket: String) -> napi::Result<Key, Code> {
        let client = self.client.with_grace(Duration::ZERO);
        self.try_start(|| Ok(client.cancel_ticket(ticket.parse().map_err(Error::invalid)?)))
    }

    /// Ends the acquisition, unless it throws. Resolves to the ticket.
    #[napi]
    pub fn transfer(&self, key: Key, within_ms: f64) -> napi::Result<Key, Code> {
        self.try_start(|| self.with_held(key, |held| held.transfer(from_ms(Some(within_ms))?.unwrap_or_default())))
    }

    #[napi]
    pub fn acquire_permit(
        &self,
        name: String,
        limit: u32,
        weight: u32,
        timeout_ms: Option<f64>,
        max_hold_ms: Option<f64>,
        grace_ms: Option<f64>,
    ) -> napi::Result<Key, Code> {
        self.try_start(|| {
            let name = LockName::new(name).map_err(Error::invalid)?;
            let size = PermitSize::new(limit, weight).map_err(Error::invalid)?;
            let table = self.held.clone();
            let client = self.client.with_grace(outage_grace(grace_ms)?);
            let acquired = client.acquire_permit(name, size, from_ms(max_hold_ms)?, Wait::of(from_ms(timeout_ms)?));
            Ok(acquired.map_ok(move |permit| Grant::keep(permit, &table)))
        })
    }

    #[napi]
    pub fn run_once(
        &self,
        name: String,
        schedule: Schedule,
        retry: bool,
        max_hold_ms: Option<f64>,
        grace_ms: Option<f64>,
        purpose: u32,
    ) -> napi::Result<Key, Code> {
        self.try_start(|| {
            let name = LockName::new(name).map_err(Error::invalid)?;
            let table = self.held.clone();
            let is_regular = schedule.period.is_some();
            let job = Job { name, period: schedule.period()?, retry, max_hold: from_ms(max_hold_ms)? };
            let turn = self.client.with_grace(outage_grace(grace_ms)?).run_once(job, purpose_of(purpose), is_regular);
            Ok(turn.map_ok(move |turn| Decision::keep(turn, &table)))
        })
    }

    #[napi]
    pub fn failed(&self, key: Key) -> napi::Result<Key, Code> {
        self.try_start(|| self.with_held(key, |held| Ok(held.failed().map(Ok))))
    }

    #[napi]
    pub fn succeeded(&self, key: Key) -> napi::Result<Key, Code> {
        self.try_start(|| self.with_held(key, |held| Ok(held.succeeded())))
    }

    /// Records that the application has read the token.
    #[napi]
    pub fn token_was_read(&self, key: Key) {
        self.held.with(key, |held| held.token());
    }

    /// Ends a grant whose token was read after its acquisition had ended. Returns false if another acquisition is using
    /// the grant.
    #[napi]
    pub fn end_grant(&self, name: String, token: f64) -> bool {
        self.client.end_grant(&name, token as u64)
    }

    /// Whether a callback that lost this lock is still running.
    #[napi]
    pub fn has_stale_section(&self, name: String) -> bool {
        LockName::new(name).is_ok_and(|name| self.client.has_stale_section(&name))
    }

    /// Returns why the lock is lost, or null if it is valid or suspended.
    #[napi]
    pub fn loss(&self, key: Key) -> Option<Loss> {
        self.with_held(key, |held| check_not_lost(held)).err().map(Into::into)
    }

    /// Returns why the lock is invalid, or null. Call this only when the application asks, because the answer then
    /// counts as seen.
    #[napi]
    pub fn check(&self, key: Key) -> Option<Loss> {
        self.with_held(key, |held| if held.is_valid() { Ok(()) } else { Err(held.loss()) }).err().map(Into::into)
    }

    /// Returns whether the library would have to wait to confirm a step. Throws if the confirmation would fail.
    #[napi]
    pub fn must_wait(&self, key: Key) -> napi::Result<bool, Code> {
        self.with_held(key, |held| Ok(held.confirm_step().now_or_never().transpose()?.is_none())).map_err(to_js_error)
    }

    /// The values of `confirmation` are defined in `lib/native.d.ts`.
    #[napi]
    pub fn confirm(&self, key: Key, confirmation: u32, is_in_transaction: bool) -> napi::Result<Key, Code> {
        let start = |held: &mut Held| {
            let confirmed = match confirmation {
                0 => held.confirm().boxed(),
                1 => held.confirm_step().boxed(),
                _ => held.confirm_end().boxed(),
            };
            if !is_in_transaction {
                return Ok(confirmed);
            }
            let result = confirmed.now_or_never().ok_or_else(|| Error::in_transaction(held.name()))?;
            Ok(std::future::ready(result).boxed())
        };
        self.try_start(|| self.with_held(key, start))
    }

    /// Makes closing the client wait until this lock is released. Returns the same as `loss`.
    #[napi]
    pub fn begin_section(&self, key: Key) -> Option<Loss> {
        self.with_held(key, |held| if held.begin_section() { check_not_lost(held) } else { Err(held.loss()) })
            .err()
            .map(Into::into)
    }

    /// Undoes `begin_section`.
    #[napi]
    pub fn end_section(&self, key: Key) {
        self.held.with(key, |held| held.end_section());
    }

    #[napi]
    pub fn valid_for(&self, key: Key) -> f64 {
        self.held.with(key, |held| to_ms(held.valid_for())).unwrap_or_default()
    }

    /// Frees the lock. Returns null if it was valid and a critical section has nothing to wait for.
    #[napi]
    pub fn release(&self, key: Key, is_section: bool) -> Option<Ending> {
        let held = self.held.remove(key)?;
        let loss = held.release().err().map(Loss::from);
        // A critical section ends only after its release has left the process (C2).
        let must_wait = is_section && held.is_sending();
        let sent = if must_wait { Some(self.pending.start(held.sent().map(Ok))) } else { None };
        if loss.is_none() && sent.is_none() {
            return None;
        }
        Some(Ending { loss, sent })
    }

    #[napi]
    pub fn publish(&self, key: Key, value: String) -> napi::Result<Key, Code> {
        self.try_start(|| self.with_held(key, |held| Ok(held.publish(value))))
    }

    /// The operation finishes when the lock is lost or released.
    #[napi]
    pub fn lost(&self, key: Key) -> Key {
        let lost = self.held.with(key, |held| held.lost());
        self.pending.start(futures::future::OptionFuture::from(lost).map(|_| Ok(())))
    }

    #[napi]
    pub fn holds_locks(&self) -> bool {
        !self.held.is_empty()
    }

    #[napi]
    pub fn inspect(&self, name: String) -> napi::Result<Key, Code> {
        self.try_start(|| Ok(self.client.inspect(LockName::new(name).map_err(Error::invalid)?).map_ok(LockState::from)))
    }

    #[napi]
    pub fn inspect_semaphore(&self, name: String) -> napi::Result<Key, Code> {
        self.try_start(|| {
            let name = LockName::new(name).map_err(Error::invalid)?;
            Ok(self.client.inspect_semaphore(name).map_ok(SemaphoreState::from))
        })
    }

    /// Returns the key of the watch.
    #[napi]
    pub fn watch(&self, name: String, is_prefix: bool) -> napi::Result<Key, Code> {
        Ok(self.watches.add(self.client.watch(name, is_prefix).map_err(to_js_error)?))
    }

    #[napi]
    pub fn next_change(&self, key: Key) -> napi::Result<Key, Code> {
        let next = self.watches.with(key, |watch| watch.next().map_ok(Change::from));
        self.try_start(|| next.ok_or_else(|| Error::new(ErrorKind::Closed, "the watch is closed")))
    }

    #[napi]
    pub fn end_watch(&self, key: Key) {
        self.watches.remove(key);
    }

    /// Resolves to the next lock that needs the revoke hook, or null once the client is closed.
    #[napi]
    pub fn next_revocation(&self) -> Key {
        let next = self.client.revocations().next();
        let running = Rc::clone(&self.revocation);
        self.pending.start(async move {
            let Some(pending) = next.await else { return Ok(None) };
            Ok(Some(Revoked::from(&running.borrow_mut().insert(pending).revocation)))
        })
    }

    #[napi]
    pub fn revocation_valid_for(&self) -> f64 {
        self.revocation.borrow().as_ref().map_or(0.0, |pending| to_ms(pending.revocation.valid_for()))
    }

    #[napi]
    pub fn end_revocation(&self, has_succeeded: bool) {
        let Some(pending) = self.revocation.take() else { return };
        if has_succeeded {
            pending.finish();
        }
    }

    #[napi]
    pub fn close(&self) -> Key {
        self.pending.start(self.client.close())
    }

    /// Ends the session as if it had expired, for use in application tests.
    #[napi]
    pub fn lose_locks(&self) -> Key {
        self.pending.start(self.client.lose_locks())
    }

    /// Runs the revoke hook and ends the session. A later call opens a new session.
    #[napi]
    pub fn end_session(&self) -> Key {
        self.pending.start(self.client.end_session(true))
    }

    /// Ends the session without the event loop, once no more JavaScript will run. Unfinished work (a held lock, or a
    /// hook that cannot run) counts as a crash and starts the lock delay.
    #[napi]
    pub fn exit(&self) {
        let is_finished = self.held.is_empty() && !self.has_revoke_hook;
        let mut ending = pin!(self.client.end_session(is_finished));
        let waker = thread_waker();
        let deadline = Instant::now() + CONFIRM_MAX;
        while ending.poll_unpin(&mut Context::from_waker(&waker)).is_pending()
            && let Some(left) = deadline.checked_duration_since(Instant::now())
        {
            // Ending the session waits for these, but they must be kept until the first poll has stopped all new grants
            // and releases.
            self.held.clear();
            self.revocation.take();
            thread::park_timeout(left);
        }
    }
}

impl Client {
    fn try_start<T, F>(&self, make: impl FnOnce() -> Result<F, Error>) -> napi::Result<Key, Code>
    where
        T: napi::bindgen_prelude::ToNapiValue + 'static,
        F: Future<Output = Result<T, Error>> + 'static,
    {
        Ok(self.pending.start(make().map_err(to_js_error)?))
    }

    fn with_held<T>(&self, key: Key, use_it: impl FnOnce(&mut Held) -> Result<T, Error>) -> Result<T, Error> {
        self.held.with(key, use_it).unwrap_or_else(|| Err(released_error()))
    }
}

/// Node drops the client when its worker thread exits. `Worker.terminate` runs no JavaScript on the way out.
impl Drop for Client {
    fn drop(&mut self) {
        self.exit();
    }
}

/// The numbers are defined in `lib/native.d.ts`.
fn purpose_of(number: u32) -> Purpose {
    match number {
        0 => Purpose::Guard,
        3 => Purpose::MaybeNestedSection,
        _ => Purpose::section(number == 2),
    }
}

fn check_not_lost(held: &Held) -> Result<(), Error> {
    if held.is_lost() { Err(held.loss()) } else { Ok(()) }
}

fn released_error() -> Error {
    Error::new(ErrorKind::Lost, "the lock was released")
}
