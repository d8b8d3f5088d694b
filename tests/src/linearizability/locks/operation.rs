//! Lock operations, their answers, and a file format with one JSON object per line.
//!
//! The `check-history` binary and `tests/porcupine` read this format. All times come from the same clock.
//!
//! ```json
//! {"lock":"a","session":1,"action":{"acquire":{"mode":"exclusive"}},"called":0,"returned":[1,{"granted":{"token":5}}]}
//! ```
//!
//! An unknown result is written as `null`. The end of a session has `"action":"expire"` and no `lock`.
//!
//! A history also has one line for each guard's latest guarantee (`promise`), each permit, each job start, and each
//! successful transfer and claim, where `from` is the sender's token:
//!
//! ```json
//! {"lock":"a","promise":{"session":1,"token":5,"mode":"exclusive","until":90,"dropped":null}}
//! {"semaphore":"s","permit":{"session":1,"limit":3,"weight":1,"token":5,"slot":0,"called":0,"returned":1,"until":90}}
//! {"job":"report","start":{"session":1,"from_ms":0,"until_ms":3600000}}
//! {"lock":"a","transfer":{"from":5,"until":90}}
//! {"lock":"a","claim":{"from":5,"called":20,"token":8}}
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, BufRead, Write};

use lock_protocol::Mode;
use serde::{Deserialize, Serialize};

use super::permits::HeldPermit;
use super::promises::Guarantee;
use super::starts::Start;
use super::transfers::{Claim, Transfer};

/// An operation on a lock, or on a session with all its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Acquire the lock, with or without waiting. Answers: `Granted`, `Busy`, `Withdrawn`.
    Acquire {
        /// Exclusive or shared.
        mode: Mode,
    },
    /// Release the grant. For a user, drop the guard. Answers: `Done`, `NotHeld`.
    Release {
        /// Token of the grant.
        token: u64,
    },
    /// Change an exclusive grant into a shared one. Answers: `Done`, `NotHeld`.
    Downgrade {
        /// Token of the grant.
        token: u64,
    },
    /// The session ends. Called when its client stopped relying on it. Answer: `Done`, once the session had certainly
    /// ended.
    Expire,
    /// An operator ends a grant. The holder's guards become invalid first, unless `now`. Answers:
    /// `Done`, `NotHeld`.
    ForceRelease {
        /// Token of the grant.
        token: u64,
        /// Do not wait for the holder, whose guards may appear valid for a while longer.
        now: bool,
    },
    /// Read the holders. Answer: `Holders`.
    Inspect,
}

/// Answer to an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    /// The lock was granted.
    Granted {
        /// Token of the grant.
        token: u64,
    },
    /// Another session holds it. Nothing changed.
    Busy,
    /// The lock was not granted, because of a timeout, cancellation or rejection, and will not be granted later.
    Withdrawn,
    /// Done.
    Done,
    /// No such grant exists. Nothing changed.
    NotHeld,
    /// Holders as (session, token, mode).
    Holders(Vec<(u64, u64, Mode)>),
}

/// One operation. All times in a history come from the same clock or counter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The session, or 0 for an operator that has none.
    pub session: u64,
    /// What was asked for.
    pub action: Action,
    /// Time of the call.
    pub called: u64,
    /// The return time and the answer, or `None` if the outcome is unknown. An operation that returns at the same time
    /// as another is called counts as concurrent with it.
    pub returned: Option<(u64, Answer)>,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Operation { session, action, called, returned } = self;
        match returned {
            Some((returned, answer)) => write!(f, "{called}..{returned} session {session} {action:?} = {answer:?}"),
            None => write!(f, "{called}.. session {session} {action:?} = unknown"),
        }
    }
}

/// An operation line in a history file.
#[derive(Debug, Serialize, Deserialize)]
struct Line {
    /// `None` for the end of a session, which applies to all its locks.
    #[serde(skip_serializing_if = "Option::is_none")]
    lock: Option<String>,
    #[serde(flatten)]
    operation: Operation,
}

/// A guarantee line in a history file.
#[derive(Debug, Serialize, Deserialize)]
struct GuaranteeLine {
    lock: String,
    #[serde(rename = "promise")]
    guarantee: Guarantee,
}

/// A permit line in a history file.
#[derive(Debug, Serialize, Deserialize)]
struct PermitLine {
    semaphore: String,
    permit: HeldPermit,
}

/// A job start line in a history file.
#[derive(Debug, Serialize, Deserialize)]
struct StartLine {
    job: String,
    start: Start,
}

/// A transfer line in a history file.
#[derive(Debug, Serialize, Deserialize)]
struct TransferLine {
    lock: String,
    transfer: Transfer,
}

/// A claim line in a history file.
#[derive(Debug, Serialize, Deserialize)]
struct ClaimLine {
    lock: String,
    claim: Claim,
}

/// Why a file is not a valid history.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// The file cannot be read.
    #[error("cannot be read: {0}")]
    Io(#[from] io::Error),
    /// A line is malformed.
    #[error("line {line}: {reason}")]
    Line {
        /// Line number, starting at 1.
        line: usize,
        /// What is wrong with the line.
        reason: String,
    },
}

/// Operations and guarantees by lock, permits by semaphore, and starts by job, in no particular order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    locks: BTreeMap<String, Vec<Operation>>,
    /// The operations that end sessions.
    ends: Vec<Operation>,
    guarantees: BTreeMap<String, Vec<Guarantee>>,
    pub(super) transfers: BTreeMap<String, Vec<Transfer>>,
    pub(super) claims: BTreeMap<String, Vec<Claim>>,
    pub(super) permits: BTreeMap<String, Vec<HeldPermit>>,
    pub(super) starts: BTreeMap<String, Vec<Start>>,
}

impl History {
    /// Adds an operation on a lock.
    ///
    /// # Panics
    /// Panics if the operation returned before it was called, or if it is the end of a session.
    pub fn add(&mut self, lock: impl Into<String>, operation: Operation) {
        if let Err(reason) = self.try_add(Some(lock.into()), operation) {
            panic!("{reason}");
        }
    }

    /// Adds the end of a session. Its client stopped relying on it at `called`, and it had certainly ended by
    /// `returned`.
    ///
    /// # Panics
    /// See [`History::add`].
    pub fn add_end(&mut self, session: u64, called: u64, returned: Option<u64>) {
        let returned = returned.map(|returned| (returned, Answer::Done));
        if let Err(reason) = self.try_add(None, Operation { session, action: Action::Expire, called, returned }) {
            panic!("{reason}");
        }
    }

    /// Adds a guard's guarantee.
    pub fn add_guarantee(&mut self, lock: impl Into<String>, guarantee: Guarantee) {
        self.guarantees.entry(lock.into()).or_default().push(guarantee);
    }

    /// Adds a lock transfer.
    pub fn add_transfer(&mut self, lock: impl Into<String>, transfer: Transfer) {
        self.transfers.entry(lock.into()).or_default().push(transfer);
    }

    /// Adds a claim of a transferred lock.
    pub fn add_claim(&mut self, lock: impl Into<String>, claim: Claim) {
        self.claims.entry(lock.into()).or_default().push(claim);
    }

    /// Adds a semaphore permit.
    pub fn add_permit(&mut self, semaphore: impl Into<String>, permit: HeldPermit) {
        self.permits.entry(semaphore.into()).or_default().push(permit);
    }

    /// Adds a start of a run-once job.
    pub fn add_start(&mut self, job: impl Into<String>, start: Start) {
        self.starts.entry(job.into()).or_default().push(start);
    }

    /// The guarantees given by a lock's guards.
    pub fn guarantees(&self, lock: &str) -> &[Guarantee] {
        self.guarantees.get(lock).map_or(&[], Vec::as_slice)
    }

    fn try_add(&mut self, lock: Option<String>, operation: Operation) -> Result<(), String> {
        if operation.returned.as_ref().is_some_and(|(returned, _)| *returned < operation.called) {
            return Err(format!("it returned before it was called: {operation}"));
        }
        match (lock, operation.action) {
            (None, Action::Expire) => self.ends.push(operation),
            (Some(lock), action) if action != Action::Expire => self.locks.entry(lock).or_default().push(operation),
            _ => return Err(format!("a session ends, and all else is done to a lock: {operation}")),
        }
        Ok(())
    }

    /// Adds another history whose times come from the same clock.
    pub fn merge(&mut self, other: History) {
        for (lock, operations) in other.locks {
            self.locks.entry(lock).or_default().extend(operations);
        }
        for (lock, guarantees) in other.guarantees {
            self.guarantees.entry(lock).or_default().extend(guarantees);
        }
        for (semaphore, permits) in other.permits {
            self.permits.entry(semaphore).or_default().extend(permits);
        }
        for (job, starts) in other.starts {
            self.starts.entry(job).or_default().extend(starts);
        }
        for (lock, transfer) in named_items(&other.transfers) {
            self.add_transfer(lock, transfer);
        }
        for (lock, claim) in named_items(&other.claims) {
            self.add_claim(lock, claim);
        }
        self.ends.extend(other.ends);
    }

    /// Number of operations. The end of a session, a permit and a start each count as one.
    pub fn len(&self) -> usize {
        let others = self.permits.values().map(Vec::len).chain(self.starts.values().map(Vec::len));
        self.locks.values().map(Vec::len).chain(others).sum::<usize>() + self.ends.len()
    }

    /// Whether the history is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Each lock with its operations and the ends of its sessions.
    pub fn locks(&self) -> impl Iterator<Item = (&str, Vec<&Operation>)> {
        self.locks.iter().map(|(name, operations)| {
            let sessions: BTreeSet<u64> = operations.iter().map(|operation| operation.session).collect();
            let ends = self.ends.iter().filter(|end| sessions.contains(&end.session));
            (name.as_str(), operations.iter().chain(ends).collect())
        })
    }

    /// Writes one operation, guarantee, transfer, claim, permit or start per line.
    ///
    /// # Errors
    /// Fails if a write fails.
    pub fn write(&self, to: &mut impl Write) -> io::Result<()> {
        let on_locks = self.locks.iter().flat_map(|(name, all)| all.iter().map(move |one| (Some(name), one)));
        for (lock, operation) in on_locks.chain(self.ends.iter().map(|end| (None, end))) {
            write_line(to, &Line { lock: lock.cloned(), operation: operation.clone() })?;
        }
        named_items(&self.guarantees)
            .try_for_each(|(lock, guarantee)| write_line(to, &GuaranteeLine { lock, guarantee }))?;
        named_items(&self.permits)
            .try_for_each(|(semaphore, permit)| write_line(to, &PermitLine { semaphore, permit }))?;
        named_items(&self.starts).try_for_each(|(job, start)| write_line(to, &StartLine { job, start }))?;
        named_items(&self.transfers)
            .try_for_each(|(lock, transfer)| write_line(to, &TransferLine { lock, transfer }))?;
        named_items(&self.claims).try_for_each(|(lock, claim)| write_line(to, &ClaimLine { lock, claim }))?;
        to.flush()
    }

    /// Reads what [`History::write`] wrote. Histories from several processes may be concatenated.
    ///
    /// # Errors
    /// See [`FormatError`].
    pub fn read(from: impl BufRead) -> Result<History, FormatError> {
        let mut history = History::default();
        for (at, text) in from.lines().enumerate() {
            let wrong = |reason: String| FormatError::Line { line: at + 1, reason };
            let malformed = |error: serde_json::Error| wrong(error.to_string());
            let value: serde_json::Value = serde_json::from_str(&text?).map_err(malformed)?;
            if value.get("promise").is_some() {
                let line: GuaranteeLine = serde_json::from_value(value).map_err(malformed)?;
                history.add_guarantee(line.lock, line.guarantee);
            } else if value.get("transfer").is_some() {
                let line: TransferLine = serde_json::from_value(value).map_err(malformed)?;
                history.add_transfer(line.lock, line.transfer);
            } else if value.get("claim").is_some() {
                let line: ClaimLine = serde_json::from_value(value).map_err(malformed)?;
                history.add_claim(line.lock, line.claim);
            } else if value.get("permit").is_some() {
                let line: PermitLine = serde_json::from_value(value).map_err(malformed)?;
                history.add_permit(line.semaphore, line.permit);
            } else if value.get("start").is_some() {
                let line: StartLine = serde_json::from_value(value).map_err(malformed)?;
                history.add_start(line.job, line.start);
            } else {
                let line: Line = serde_json::from_value(value).map_err(malformed)?;
                history.try_add(line.lock, line.operation).map_err(wrong)?;
            }
        }
        Ok(history)
    }
}

/// Each item with its name.
fn named_items<T: Copy>(by_name: &BTreeMap<String, Vec<T>>) -> impl Iterator<Item = (String, T)> {
    by_name.iter().flat_map(|(name, all)| all.iter().map(move |one| (name.clone(), *one)))
}

fn write_line(to: &mut impl Write, line: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *to, line)?;
    to.write_all(b"\n")
}
