//! Reservations: locks and permits that a name holds for a term, without a process (L41 to L44).
//!
//! The calls have no request numbers. Each of them is safe to repeat instead, because a take finds its reservation
//! by the holder, and the other calls name an id that is never reused.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::range::out_of_range;
use crate::{FencingToken, IDENTITY_MAX_BYTES, LockName, PermitSize, Resource, SessionId};

/// Shortest term.
pub const TERM_MIN: Duration = Duration::from_secs(1);
/// Longest term that ends.
pub const TERM_MAX: Duration = Duration::from_secs(366 * 24 * 3600);
/// Longest promise, and so the longest time for which a promise delays an operator.
pub const PROMISE_MAX: Duration = Duration::from_secs(15 * 60);
/// Longest name of a holder.
pub const HOLDER_MAX_BYTES: usize = 128;
/// Longest note.
pub const NOTE_MAX_BYTES: usize = 512;
/// Begins the client name under which other listings show a reservation, as in "reserved by alice: release test".
pub const RESERVED_BY: &str = "reserved by ";
/// Begins the cluster's refusal of a repeated take with another weight.
pub const OTHER_WEIGHT: &str = "this holder has reserved the weight";

/// A call that enters the log. Variants are only added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReservationCall {
    /// Makes a reservation, or lengthens the one that the holder has. Answer: any but `Found` and `Recorded`.
    Take(Box<Take>),
    /// Lengthens a reservation and asks for a promise. Answer: `Reserved`, `Gone` or `LimitReached`.
    Extend {
        /// See [`Reservation::id`].
        id: SessionId,
        /// Least remaining time.
        term: Term,
    },
    /// Ends a reservation. Answer: `Found`, with the reservation if this call has ended it.
    Free {
        /// See [`Reservation::id`].
        id: SessionId,
    },
    /// Reads a holder's reservations of the lock and of the semaphore with this name. Answer: `Found`.
    Find {
        /// Name of the lock or semaphore.
        name: LockName,
        /// See [`Take::holder`].
        holder: String,
    },
    /// Lets the later exclusive acquires of a session borrow the holder's reserved locks. Answer: `Recorded`.
    Borrow {
        /// The borrower.
        session: SessionId,
        /// See [`Take::holder`].
        holder: String,
    },
}

/// A request for a reservation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Take {
    /// The locks of which the holder wants one, in the order of preference.
    pub names: Vec<LockName>,
    /// If set, the only name is that of a semaphore.
    pub permit: Option<PermitSize>,
    /// A label. Callers with the same identity and label are one holder.
    pub holder: String,
    /// Text for people. It can be empty.
    pub note: String,
    /// Least remaining time.
    pub term: Term,
    /// Whether the caller wants [`Reserved::promise_ms`].
    pub wants_promise: bool,
    /// Whether the take replaces another holder's reservation.
    pub take_over: TakeOver,
    /// Host of the caller, for people.
    pub host: String,
    /// Process id of the caller, for people.
    pub pid: u32,
    /// The session in which the caller waits. Its grant becomes the reservation.
    pub session: Option<SessionId>,
}

/// The time for which a reservation lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Term {
    /// From [`TERM_MIN`] to [`TERM_MAX`], in ms.
    Ms(u64),
    /// Until a call ends the reservation.
    Forever,
}

/// What a take does about another holder's reservation of its lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TakeOver {
    /// It leaves the reservation alone.
    Never,
    /// It replaces the reservation if that is neither promised nor borrowed.
    AfterPromise,
    /// It replaces the reservation if that is not borrowed.
    Now,
}

/// The answer to a [`ReservationCall`]. Variants are only added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReservationAnswer {
    /// The holder has the reservation.
    Reserved(Box<Reserved>),
    /// Others hold the lock or all permits. A lock in use can be a cached one, which only an acquire revokes.
    InUse {
        /// Whether each of the locks is reserved, so that only a wait can obtain it.
        is_reserved: bool,
    },
    /// The reservation has ended. To a take: another call of the holder has got and freed it during the wait.
    Gone,
    /// A quota or a limit of the cluster has refused the take. The text names it.
    LimitReached(String),
    /// The reservations that the call has found.
    Found(Vec<Reservation>),
    /// The session is a borrower.
    Recorded,
}

/// The result of a take or an extension.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reserved {
    /// The reservation after the call.
    pub reservation: Reservation,
    /// False if the holder had the reservation before the call.
    pub is_new: bool,
    /// Time from the sending of the call during which no other holder gets the lock, ms (L42). `None` if the caller
    /// has not asked for it, if the lock is borrowed, or if a take-over waits.
    pub promise_ms: Option<u64>,
    /// The reservation that this call has taken over.
    pub replaced: Option<Reservation>,
}

/// A reservation. Its times are service time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// Number of the reservation. Other listings show it as the session of the holder.
    pub id: SessionId,
    /// Name of the lock or semaphore.
    pub name: LockName,
    /// Limit and weight of the permit. `None` for a lock.
    pub permit: Option<PermitSize>,
    /// Slot of the permit. `None` for a lock.
    pub slot: Option<u32>,
    /// See [`Take::holder`].
    pub holder: String,
    /// Identity of the certificate that has made the reservation. Empty without TLS.
    pub identity: String,
    /// The note of the first take.
    pub note: String,
    /// The present fencing token. `None` while the lock is borrowed.
    pub token: Option<FencingToken>,
    /// The session that has borrowed the lock.
    pub borrower: Option<SessionId>,
    /// Time since the first take, ms.
    pub since_ms: u64,
    /// Rest of the term, ms. `None` if the term has no end.
    pub left_ms: Option<u64>,
    /// Time for which promises still delay an operator, ms.
    pub promised_ms: u64,
    /// Whether an operator has ended the reservation. It then lasts only for its promises.
    pub is_forced: bool,
}

impl ReservationCall {
    /// Checks the limits of the call.
    ///
    /// # Errors
    /// One line that names the wrong part.
    pub fn check(&self) -> Result<(), String> {
        match self {
            ReservationCall::Take(take) => take.check(),
            ReservationCall::Extend { term, .. } => term.check(),
            ReservationCall::Free { .. } => Ok(()),
            ReservationCall::Find { holder, .. } | ReservationCall::Borrow { holder, .. } => check_holder(holder),
        }
    }
}

impl Take {
    /// A take without a note, a promise or a session.
    pub fn new(names: Vec<LockName>, holder: impl Into<String>, term: Term) -> Take {
        Take {
            names,
            permit: None,
            holder: holder.into(),
            note: String::new(),
            term,
            wants_promise: false,
            take_over: TakeOver::Never,
            host: String::new(),
            pid: 0,
            session: None,
        }
    }

    /// The lock or semaphore that one of the names means.
    pub fn resource(&self, name: &LockName) -> Resource {
        if self.permit.is_some() { Resource::Semaphore(name.clone()) } else { Resource::Lock(name.clone()) }
    }

    /// See [`ReservationCall::check`].
    ///
    /// # Errors
    /// One line that names the wrong part.
    pub fn check(&self) -> Result<(), String> {
        check_holder(&self.holder)?;
        check_size("the note", &self.note, NOTE_MAX_BYTES)?;
        check_size("the host name", &self.host, IDENTITY_MAX_BYTES)?;
        match (self.names.len(), self.permit, self.take_over) {
            (1, None, _) | (1, _, TakeOver::Never) | (1.., None, TakeOver::Never) => self.term.check(),
            _ => Err("a reservation needs at least one name, and exactly one for a permit or a takeover".into()),
        }
    }
}

impl Term {
    /// A term that ends.
    ///
    /// # Errors
    /// One line with the allowed range.
    pub fn new(time: Duration) -> Result<Term, String> {
        let term = Term::Ms(u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX));
        term.check().map(|()| term)
    }

    /// The length, or [`Duration::MAX`] for a term without an end.
    pub fn duration(self) -> Duration {
        if let Term::Ms(ms) = self { Duration::from_millis(ms) } else { Duration::MAX }
    }

    fn check(self) -> Result<(), String> {
        if self == Term::Forever || (TERM_MIN..=TERM_MAX).contains(&self.duration()) {
            return Ok(());
        }
        Err(out_of_range("a reservation's duration", self.duration(), TERM_MIN, TERM_MAX))
    }
}

/// Refuses a holder that an unset variable or a stray line end would produce.
///
/// # Errors
/// One line with the cause.
pub fn check_holder(holder: &str) -> Result<(), String> {
    check_size("the holder", holder, HOLDER_MAX_BYTES)?;
    match holder.chars().find(|character| character.is_control()) {
        _ if holder.is_empty() => Err("the holder must not be empty".into()),
        Some(control) => Err(format!("the holder must not contain the control character U+{:04X}", u32::from(control))),
        None if holder.trim() != holder => Err("the holder must not start or end with a space".into()),
        None => Ok(()),
    }
}

fn check_size(what: &str, text: &str, most_bytes: usize) -> Result<(), String> {
    match text.len() <= most_bytes {
        true => Ok(()),
        false => Err(format!("{what} must be at most {most_bytes} bytes long, not {}", text.len())),
    }
}
