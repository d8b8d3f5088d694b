//! Reservations: locks and permits that a named holder keeps for a duration, without a running process (L41 to L44).
//!
//! These calls have no request numbers. Instead, each is safe to repeat: a take looks up its reservation by holder, and
//! the other calls refer to an id that is never reused.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::range::out_of_range;
use crate::{FencingToken, IDENTITY_MAX_BYTES, LockName, PermitSize, Resource, SessionId};

/// Minimum duration of a reservation.
pub const TERM_MIN: Duration = Duration::from_secs(1);
/// Maximum finite duration of a reservation.
pub const TERM_MAX: Duration = Duration::from_secs(366 * 24 * 3600);
/// Maximum guaranteed validity, which is also the longest that a guarantee can delay an operator.
pub const PROMISE_MAX: Duration = Duration::from_secs(15 * 60);
/// Maximum length of a holder's name.
pub const HOLDER_MAX_BYTES: usize = 128;
/// Maximum length of a note.
pub const NOTE_MAX_BYTES: usize = 512;
/// Prefix of the client name that other listings show for a reservation, as in "reserved by alice: release test".
pub const RESERVED_BY: &str = "reserved by ";
/// Prefix of the message with which the cluster rejects a repeated take that has a different weight.
pub const OTHER_WEIGHT: &str = "this holder has reserved the weight";

/// A reservation call, which goes through the log. New variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReservationCall {
    /// Creates a reservation, or extends the holder's existing one. Answer: anything but `Found` or `Recorded`.
    Take(Box<Take>),
    /// Extends a reservation and requests a guaranteed validity. Answer: `Reserved`, `Gone` or `LimitReached`.
    Extend {
        /// See [`Reservation::id`].
        id: SessionId,
        /// Minimum remaining time.
        term: Term,
    },
    /// Frees a reservation. Answer: `Found`, which includes the reservation if this call freed it.
    Free {
        /// See [`Reservation::id`].
        id: SessionId,
    },
    /// Reads a holder's reservations of the lock and the semaphore with this name. Answer: `Found`.
    Find {
        /// Name of the lock or semaphore.
        name: LockName,
        /// See [`Take::holder`].
        holder: String,
    },
    /// Lets a session's later exclusive acquires borrow the holder's reserved locks. Answer: `Recorded`.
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
    /// Candidate locks, in order of preference. The holder wants any one of them.
    pub names: Vec<LockName>,
    /// If set, `names` holds a single name, which refers to a semaphore.
    pub permit: Option<PermitSize>,
    /// A label. Callers with the same identity and label count as the same holder.
    pub holder: String,
    /// Human-readable note, which may be empty.
    pub note: String,
    /// Minimum remaining time.
    pub term: Term,
    /// Whether the caller wants [`Reserved::promise_ms`].
    pub wants_promise: bool,
    /// Whether the take replaces another holder's reservation.
    pub take_over: TakeOver,
    /// The caller's host name, for display.
    pub host: String,
    /// The caller's process id, for display.
    pub pid: u32,
    /// The session in which the caller is waiting. Its grant becomes the reservation.
    pub session: Option<SessionId>,
}

/// How long a reservation lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Term {
    /// From [`TERM_MIN`] to [`TERM_MAX`], in ms.
    Ms(u64),
    /// Until it is explicitly ended.
    Forever,
}

/// What a take does if another holder has reserved the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TakeOver {
    /// Leaves that reservation alone.
    Never,
    /// Replaces that reservation, unless it is still guaranteed or is borrowed.
    AfterPromise,
    /// Replaces that reservation, unless it is borrowed.
    Now,
}

/// The answer to a [`ReservationCall`]. New variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReservationAnswer {
    /// The holder has the reservation.
    Reserved(Box<Reserved>),
    /// Others hold the lock or all the permits. The lock may merely be cached, but only an acquire revokes it.
    InUse {
        /// Whether all of the locks are reserved, so that waiting is the only way to get one.
        is_reserved: bool,
    },
    /// The reservation has ended. For a take, this means that another call by the same holder obtained and freed it
    /// during the wait.
    Gone,
    /// The take was rejected because of a quota or a cluster limit. The message says which.
    LimitReached(String),
    /// The reservations that were found.
    Found(Vec<Reservation>),
    /// The session is now a borrower.
    Recorded,
}

/// The result of a take or an extension.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reserved {
    /// The reservation after the call.
    pub reservation: Reservation,
    /// False if the holder already had the reservation.
    pub is_new: bool,
    /// How long no other holder can get the lock, in ms from when the call was sent (L42). `None` if the caller did not
    /// ask for it, the lock is borrowed, or a take-over is pending.
    pub promise_ms: Option<u64>,
    /// The reservation that this call took over.
    pub replaced: Option<Reservation>,
}

/// A reservation. All times are in service time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// Id of the reservation. Other listings show it as the holder's session.
    pub id: SessionId,
    /// Name of the lock or semaphore.
    pub name: LockName,
    /// Limit and weight of the permit. `None` for a lock.
    pub permit: Option<PermitSize>,
    /// Slot of the permit. `None` for a lock.
    pub slot: Option<u32>,
    /// See [`Take::holder`].
    pub holder: String,
    /// Identity in the certificate that made the reservation. Empty without TLS.
    pub identity: String,
    /// The note from the first take.
    pub note: String,
    /// The current fencing token. `None` while the lock is borrowed.
    pub token: Option<FencingToken>,
    /// The session that has borrowed the lock.
    pub borrower: Option<SessionId>,
    /// Time since the first take, in ms.
    pub since_ms: u64,
    /// Remaining duration, in ms. `None` if the reservation never expires.
    pub left_ms: Option<u64>,
    /// Remaining guaranteed validity, for which an operator would have to wait, in ms.
    pub promised_ms: u64,
    /// Whether an operator has ended the reservation, in which case it only lasts until its guaranteed validity runs
    /// out.
    pub is_forced: bool,
}

impl ReservationCall {
    /// Checks that the call's arguments are within their limits.
    ///
    /// # Errors
    /// Fails with a one-line message that identifies the invalid argument.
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
    /// Creates a take without a note, a guaranteed validity or a session.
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

    /// The lock or semaphore that one of the names refers to.
    pub fn resource(&self, name: &LockName) -> Resource {
        if self.permit.is_some() { Resource::Semaphore(name.clone()) } else { Resource::Lock(name.clone()) }
    }

    /// See [`ReservationCall::check`].
    ///
    /// # Errors
    /// Fails with a one-line message that identifies the invalid field.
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
    /// Creates a finite duration.
    ///
    /// # Errors
    /// Fails with a one-line message that gives the allowed range.
    pub fn new(time: Duration) -> Result<Term, String> {
        let term = Term::Ms(u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX));
        term.check().map(|()| term)
    }

    /// The duration, or [`Duration::MAX`] if it is unlimited.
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

/// Rejects the kind of holder name that an unset variable or a stray newline would produce.
///
/// # Errors
/// Fails with a one-line message that gives the cause.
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
    if text.len() > most_bytes {
        return Err(format!("{what} must be at most {most_bytes} bytes long, not {}", text.len()));
    }
    Ok(())
}
