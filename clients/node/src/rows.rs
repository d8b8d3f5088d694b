//! Results as plain JavaScript objects. `index.d.ts` and `lib/native.d.ts` describe their fields.
//!
//! Tokens are numbers, because a cluster keeps them below 2^53.

use lock_client::{Mode, PermitEntry, Revocation, SemaphoreEntry, WatchedHolder, WatchedLock};
use napi::Either;
use napi_derive::napi;
use plumeria::binding::{Edit, Error, Event, Held, Turn, Update, listener};

use crate::errors::message;
use crate::table::{Key, Table};

#[napi(object, object_from_js = false)]
pub struct Grant {
    pub key: Key,
    pub name: String,
    pub mode: &'static str,
    pub token: f64,
    pub has_grace: bool,
    pub is_claimed: bool,
    pub slot: Option<u32>,
    pub period_start: Option<f64>,
    pub period_end: Option<f64>,
}

impl Grant {
    /// Keeps the lock in the table until JavaScript releases it.
    pub(crate) fn keep(held: Held, table: &Table<Held>) -> Self {
        let name = held.name().to_string();
        let mode = mode_name(held.mode());
        let token = held.peek_token() as f64;
        let slot = held.slot();
        let period_start = held.period().map(|period| period.from_ms() as f64);
        let period_end = held.period().map(|period| period.until_ms() as f64);
        let has_grace = held.has_grace();
        let is_claimed = held.is_claimed();
        Grant { has_grace, is_claimed, key: table.add(held), name, mode, token, slot, period_start, period_end }
    }
}

/// Why a lock is invalid.
#[napi(object, object_from_js = false)]
pub struct Loss {
    pub message: String,
    pub reason: Option<&'static str>,
}

impl From<Error> for Loss {
    fn from(error: Error) -> Self {
        Loss { message: message(&error), reason: error.loss().map(|loss| loss.as_str()) }
    }
}

/// What is left to do after a release.
#[napi(object, object_from_js = false)]
pub struct Ending {
    pub loss: Option<Loss>,
    /// The operation that finishes when the release has left the process.
    pub sent: Option<Key>,
}

/// A change in the session's state.
#[napi(object, object_from_js = false)]
pub struct SessionEvent {
    pub kind: &'static str,
    pub is_warning: bool,
    pub message: String,
}

/// An event for the listener, see `ListenerEvent` in index.d.ts. Times are in ms.
#[derive(Default)]
#[napi(object, object_from_js = false)]
pub struct Observed {
    #[napi(js_name = "type")]
    pub sort: &'static str,
    pub name: Option<String>,
    pub kind: Option<&'static str>,
    pub wait: Option<f64>,
    pub hold: Option<f64>,
    pub outcome: Option<&'static str>,
    pub change: Option<&'static str>,
}

impl Observed {
    pub(crate) fn of(event: listener::Event) -> Option<Self> {
        match event {
            listener::Event::Use(it) => Some(Observed {
                sort: "use",
                name: Some(it.name.to_string()),
                kind: Some(it.kind.as_str()),
                wait: Some(it.wait.as_secs_f64() * 1000.0),
                hold: Some(it.hold.as_secs_f64() * 1000.0),
                outcome: Some(it.outcome.as_str()),
                change: None,
            }),
            listener::Event::State(change) => {
                Some(Observed { sort: "state", change: Some(change.as_str()), ..Observed::default() })
            }
            _ => None,
        }
    }
}

impl From<Event> for SessionEvent {
    fn from(event: Event) -> Self {
        SessionEvent { kind: event.kind.as_str(), is_warning: event.kind.is_warning(), message: event.message }
    }
}

#[napi(object, object_from_js = false)]
pub struct Party {
    pub client: String,
    pub host: String,
    pub pid: u32,
}

#[napi(object, object_from_js = false, use_nullable = true)]
pub struct Decision {
    pub status: &'static str,
    pub grant: Option<Grant>,
    pub by: Option<Party>,
}

impl Decision {
    pub(crate) fn keep(turn: Turn, table: &Table<Held>) -> Self {
        match turn {
            Turn::Run(held) => Decision { status: "ran", grant: Some(Grant::keep(held, table)), by: None },
            Turn::Skip { status, by } => {
                Decision { status, grant: None, by: by.map(|(client, host, pid)| Party { client, host, pid }) }
            }
        }
    }
}

#[napi(object, object_from_js = false)]
pub struct Revoked {
    pub name: String,
    pub mode: &'static str,
    pub token: f64,
    pub keeps_shared: bool,
}

impl From<&Revocation> for Revoked {
    fn from(Revocation { name, token, from, to, .. }: &Revocation) -> Self {
        Revoked { name: name.to_string(), mode: mode_name(*from), token: token.0 as f64, keeps_shared: to.is_some() }
    }
}

#[napi(object, object_from_js = false, use_nullable = true)]
pub struct Holder {
    pub client: String,
    pub host: String,
    pub pid: u32,
    pub mode: &'static str,
    pub token: f64,
    pub value: Option<String>,
}

impl From<WatchedHolder> for Holder {
    fn from(WatchedHolder { holder, value }: WatchedHolder) -> Self {
        let lock_client::Holder { client, host, pid, token, .. } = holder;
        let value = value.map(|value| value.as_str().to_owned());
        Holder { client, host, pid, mode: mode_name(holder.mode), token: token.0 as f64, value }
    }
}

#[napi(object, object_from_js = false)]
pub struct Waiter {
    pub client: String,
    pub host: String,
    pub pid: u32,
    pub mode: &'static str,
}

impl From<lock_client::Waiter> for Waiter {
    fn from(waiter: lock_client::Waiter) -> Self {
        Waiter { client: waiter.client, host: waiter.host, pid: waiter.pid, mode: mode_name(waiter.mode) }
    }
}

#[napi(object, object_from_js = false, use_nullable = true)]
pub struct LockState {
    pub name: String,
    pub value: Option<String>,
    pub holders: Vec<Holder>,
    pub waiters: Vec<Waiter>,
}

impl From<WatchedLock> for LockState {
    fn from(lock: WatchedLock) -> Self {
        let holders: Vec<Holder> = lock.holders.into_iter().map(Into::into).collect();
        let value = holders.first().and_then(|holder| holder.value.clone());
        LockState {
            name: lock.name.to_string(),
            value,
            holders,
            waiters: lock.waiters.into_iter().map(Into::into).collect(),
        }
    }
}

#[napi(object, object_from_js = false, use_nullable = true)]
pub struct PermitState {
    pub client: String,
    pub host: String,
    pub pid: u32,
    pub weight: u32,
    pub token: f64,
    pub slot: Option<u32>,
}

impl From<PermitEntry> for PermitState {
    fn from(PermitEntry { client, host, pid, size, token, slot, .. }: PermitEntry) -> Self {
        PermitState { client, host, pid, weight: size.weight(), token: token.0 as f64, slot }
    }
}

#[napi(object, object_from_js = false)]
pub struct SemaphoreState {
    pub name: String,
    pub holders: Vec<PermitState>,
    pub waiters: Vec<PermitState>,
}

impl From<SemaphoreEntry> for SemaphoreState {
    fn from(semaphore: SemaphoreEntry) -> Self {
        SemaphoreState {
            name: semaphore.name.to_string(),
            holders: semaphore.holders.into_iter().map(Into::into).collect(),
            waiters: semaphore.waiters.into_iter().map(Into::into).collect(),
        }
    }
}

/// Removes or inserts one entry in a lock's list of holders or waiters.
#[napi(object, object_from_js = false)]
pub struct Splice {
    pub list: &'static str,
    pub at: u32,
    pub entry: Option<Either<Holder, Waiter>>,
}

impl Splice {
    fn from_edit<T>(
        list: &'static str,
        edit: Edit<T>,
        row: fn(T) -> Either<Holder, Waiter>,
    ) -> impl Iterator<Item = Self> {
        let removals = edit.remove.into_iter().map(|at| (at, None));
        let insertions = edit.insert.into_iter().map(move |(at, entry)| (at, Some(row(entry))));
        removals.chain(insertions).map(move |(at, entry)| Splice { list, at: at as u32, entry })
    }
}

#[derive(Default)]
#[napi(object, object_from_js = false)]
pub struct Change {
    pub kind: &'static str,
    pub locks: Option<Vec<LockState>>,
    pub name: Option<String>,
    pub splices: Option<Vec<Splice>>,
}

impl From<Update> for Change {
    fn from(update: Update) -> Self {
        match update {
            Update::State(locks) => {
                Change { kind: "state", locks: Some(locks.into_iter().map(Into::into).collect()), ..Change::default() }
            }
            Update::Change { kind, name, holders, waiters } => {
                let holders = Splice::from_edit("holders", holders, |holder| Either::A(holder.into()));
                let waiters = Splice::from_edit("waiters", waiters, |waiter| Either::B(waiter.into()));
                let splices = Some(holders.chain(waiters).collect());
                Change { kind, locks: None, name: Some(name.to_string()), splices }
            }
            Update::Silent => Change { kind: "silent", ..Change::default() },
            Update::Resumed => Change { kind: "resumed", ..Change::default() },
        }
    }
}

fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Shared => "shared",
        Mode::Exclusive => "exclusive",
    }
}
