//! Access rules: what each client may do to which locks.
//!
//! The rules live in their own TOML file, because a member reloads them while it runs:
//!
//! ```toml
//! [[rule]]
//! client = "indexer-7"            # a DNS name or URI in the client's certificate, or "*" for all
//! prefix = "index/"               # beginning of the locks' names; without it, all locks
//! may = ["acquire", "list"]       # also reserve, force-release; without a prefix, members, promote, backup
//! quota = { sessions = 100 }      # also lock-entries, watches, marks; for all prefixes together
//! ```
//!
//! With a file, anything that no rule allows is rejected. The member that receives a request decides this before
//! creating an op, so members with different files still execute the same ops. Releasing, cancelling, renewing or
//! ending a session, and upgrading a held lock are always allowed. If a changed file is invalid or allows nothing, the
//! old rules stay in effect.
//!
//! Without a file, the [`built_in`] rules apply. Without TLS, clients have no names, so everything is allowed.
//!
//! # Identities
//!
//! A certificate has the permissions of all its names, but its usage is charged to just one of them, its identity: the
//! name with the first quota in the file, or else the name with the first rule, its lowest URI, or its lowest DNS name,
//! in that order. Hosts with a common name therefore share its quota, and adding a name without a quota does not evade
//! one. The quota for `"*"` gives each identity the limits that its own quota leaves out.

pub(crate) mod built_in;
mod rules;

use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use lock_protocol::phrases::NO_RULE;
use lock_protocol::reservation::Reservation;
use lock_protocol::{Command, LockName, MemberChange, Outcome, Query, Quota, Refusal, Request};
use parking_lot::{Mutex, RwLock};
use serde::Deserialize;
use wire::input::quoted;

use self::rules::{Rule, Rules};
use super::owners::CertificateNames;

/// An action that a rule can allow. New variants are only appended, because fingerprints include their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Action {
    /// Acquire locks and permits, publish values, and set marks.
    Acquire,
    /// Query or watch the holders and waiters of locks and semaphores, and list marks.
    List,
    /// Forcibly release grants and permits, and delete marks.
    ForceRelease,
    /// Add, remove and replace members.
    Members,
    /// Make another member primary.
    Promote,
    /// Fetch the whole state, including session secrets.
    Backup,
    /// Create and extend reservations, which also requires `Acquire`.
    Reserve,
}

/// The rules in effect. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Access(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    rules: RwLock<Rules>,
    /// Hash of the rules.
    generation: AtomicU64,
    /// State of the file at the last attempt to read it, successful or not.
    last_read: Mutex<FileStamp>,
    is_rejected: AtomicBool,
}

/// A file's last content or permission change (s, ns), inode and size. `None` if it cannot be examined.
type FileStamp = Option<(i64, i64, u64, u64)>;

/// A client, identified by the names in its certificate.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// `None` without TLS.
    names: Option<CertificateNames>,
    /// `None` without a rules file.
    access: Option<Access>,
    /// Whether the built-in rules apply and prevent this client from managing the cluster.
    is_unprivileged: bool,
}

impl Access {
    /// Reads the file. One that allows nothing counts as rejected, but still applies because there are no earlier
    /// rules.
    ///
    /// # Errors
    /// Fails with a one-line message that gives the location and the cause.
    pub(crate) fn read(path: &Path) -> Result<Access, String> {
        let last_read = Mutex::new(stamp(path));
        let rules = Rules::read(path)?;
        let generation = hash(&rules).into();
        let is_rejected = rules.allows_nothing().into();
        Ok(Access(Arc::new(Inner {
            path: path.to_owned(),
            rules: RwLock::new(rules),
            generation,
            last_read,
            is_rejected,
        })))
    }

    /// A value that changes when the rules do.
    pub(crate) fn generation(&self) -> u64 {
        self.0.generation.load(Ordering::Acquire)
    }

    /// See [`lock_protocol::Level::rules_fingerprint`].
    pub(crate) fn fingerprint(access: Option<&Access>) -> String {
        access.map_or("none".into(), |access| format!("{:08x}", access.0.rules.read().fingerprint()))
    }

    /// The limits of an identity.
    pub(crate) fn quota(&self, identity: &str) -> Quota {
        self.0.rules.read().quota(identity)
    }

    /// One line for each rule that probably does not do what its author expects.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.0.rules.read().warnings()
    }

    /// Rejects a prefix containing `*`, which its author almost certainly meant as a wildcard. A member only warns
    /// about it, because the first version accepted such rules.
    pub(crate) fn check_prefixes(&self) -> Result<(), String> {
        for (number, Rule { prefix, .. }) in (1..).zip(&self.0.rules.read().rule) {
            if prefix.contains('*') {
                return Err(format!(
                    "{}: rule {number}: the prefix {} must not contain '*'; use only the start of the lock names, or \
                     omit 'prefix' to match all locks",
                    self.0.path.display(),
                    quoted(prefix)
                ));
            }
        }
        Ok(())
    }

    /// Whether the last attempt to read the file failed.
    pub(crate) fn is_rejected(&self) -> bool {
        self.0.is_rejected.load(Ordering::Relaxed)
    }

    /// Logs the warnings.
    pub(crate) fn log_warnings(&self) {
        for warning in self.warnings() {
            tracing::warn!(path = %self.0.path.display(), "{warning}");
        }
    }

    /// Reloads the file if it has changed.
    pub(crate) fn refresh(&self) {
        let changed = *self.0.last_read.lock() != stamp(&self.0.path);
        if changed {
            self.force_reload();
        }
    }

    /// Reloads the file, even if it has not changed.
    pub(crate) fn force_reload(&self) {
        let Inner { path, rules, generation, last_read, is_rejected } = &*self.0;
        // Take the stamp before reading the file, so that a change during the read triggers another reload.
        *last_read.lock() = stamp(path);
        let read = Rules::read(path).and_then(|read| {
            if read.allows_nothing() {
                Err(format!(
                    "{}: the file grants no permissions, so all clients would be refused; add at least one rule",
                    path.display()
                ))
            } else {
                Ok(read)
            }
        });
        is_rejected.store(read.is_err(), Ordering::Relaxed);
        match read {
            Ok(read) => {
                *rules.write() = read;
                generation.store(hash(&rules.read()), Ordering::Release);
                tracing::info!(path = %path.display(), "reloaded the access rules");
                self.log_warnings();
            }
            Err(problem) => {
                tracing::warn!(
                    error = problem,
                    "the new access rules are invalid; the previous rules stay in effect until you correct the file"
                );
            }
        }
    }
}

fn hash(rules: &Rules) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(rules)
}

fn stamp(path: &Path) -> FileStamp {
    let found = std::fs::metadata(path).ok()?;
    Some((found.ctime(), found.ctime_nsec(), found.ino(), found.size()))
}

impl Caller {
    pub(crate) fn new(names: Option<CertificateNames>, access: Option<Access>, cluster: &str) -> Self {
        let is_unprivileged =
            access.is_none() && names.as_ref().is_some_and(|names| !built_in::is_privileged(names.all(), cluster));
        Caller { names, access, is_unprivileged }
    }

    /// Whether the client may take over its own identity's reservations, but no others. That gives it no new power,
    /// because it could also release them. A rules file has no such permission.
    pub(crate) fn may_take_over_only_own(&self) -> bool {
        self.is_unprivileged
    }

    /// The denial of a take-over for a client that [takes over only its own](Caller::may_take_over_only_own).
    pub(crate) fn deny_foreign_take_over(&self, reservation: &Reservation) -> Refusal {
        let name = &reservation.name;
        let identity = quoted(&reservation.identity);
        Refusal::Denied(format!(
            "{NO_RULE} {self:#} to take over '{name}', whose reservation belongs to the identity {identity}; {}",
            built_in::denial_hint()
        ))
    }

    fn names(&self) -> &[String] {
        self.names.as_ref().map_or(&[], CertificateNames::all)
    }

    /// The name that the client's usage is charged to. Empty without TLS.
    pub(crate) fn identity(&self) -> String {
        match &self.access {
            _ if self.names.is_none() => String::new(),
            Some(access) => access.0.rules.read().identity(self.names()).into_owned(),
            None => Rules::default().identity(self.names()).into_owned(),
        }
    }

    /// The limits of the client's identity.
    pub(crate) fn quota(&self) -> Quota {
        let Some(access) = &self.access else { return Quota::default() };
        let rules = access.0.rules.read();
        rules.quota(&rules.identity(self.names()))
    }

    /// Returns each request's refusal, or `None` if it is allowed. A release is always allowed, but loses its requeue
    /// if that is not.
    pub(crate) fn restrict(&self, requests: &mut [Request]) -> Vec<Option<Outcome>> {
        let refusal = |name: &LockName| self.check(Action::Acquire, name.as_str()).err();
        let reason = |request: &mut Request| match &mut request.command {
            Command::Acquire { name, .. } | Command::AcquirePermit { name, .. } => refusal(name),
            Command::AcquireAll { set } => set.iter().find_map(|(name, _)| refusal(name)),
            Command::Release { name, requeue, .. } => {
                requeue.take_if(|_| refusal(name).is_some());
                None
            }
            Command::Cancel { .. }
            | Command::Downgrade { .. }
            | Command::Upgrade { .. }
            | Command::ReleasePermit { .. } => None,
        };
        requests.iter_mut().map(reason).map(|reason| Some(Outcome::Denied { reason: reason? })).collect()
    }

    /// Rejects a client that no rule allows to do anything. `action` describes its request.
    pub(crate) fn check_any_permission(&self, action: &str) -> Result<(), Refusal> {
        if self.access.as_ref().is_none_or(|access| access.0.rules.read().allows_anything(self.names())) {
            Ok(())
        } else {
            Err(Refusal::Denied(format!("{NO_RULE} {self:#} to {action}")))
        }
    }

    /// See [`lock_protocol::Level::listable_prefixes`].
    pub(crate) fn listable_prefixes(&self) -> Vec<String> {
        self.access.as_ref().map_or(vec![String::new()], |access| access.0.rules.read().listable_prefixes(self.names()))
    }

    pub(crate) fn may_query(&self, query: &Query) -> Result<(), Refusal> {
        let target = match query {
            Query::Locks { prefix, .. } => prefix.as_str(),
            Query::Inspect { name } | Query::Forced { name } => name.as_str(),
            Query::Kept { .. } => "",
        };
        self.authorize(Action::List, target)
    }

    pub(crate) fn may_change_members(&self, change: &MemberChange) -> Result<(), Refusal> {
        match change {
            MemberChange::Promote { .. } => self.authorize(Action::Promote, ""),
            MemberChange::Add { .. } | MemberChange::Remove { .. } | MemberChange::Replace { .. } => {
                self.authorize(Action::Members, "")
            }
        }
    }

    /// Every prefix in a request goes through this check, so it also limits their size.
    pub(crate) fn authorize(&self, action: Action, target: &str) -> Result<(), Refusal> {
        check_size("a prefix", target, LockName::MAX_BYTES)?;
        self.check(action, target).map_err(Refusal::Denied)
    }

    fn check(&self, action: Action, target: &str) -> Result<(), String> {
        let denial = || format!("{NO_RULE} {self:#} to {}", action.describe_on(target));
        if self.is_unprivileged && !built_in::is_allowed_for_all(action) {
            return Err(format!("{}; {}", denial(), built_in::denial_hint()));
        }
        if let Some(access) = &self.access
            && !access.0.rules.read().allows(self.names(), action, target)
        {
            return Err(denial());
        }
        Ok(())
    }
}

/// Rejects an oversized client string before it is stored, logged or quoted.
pub(super) fn check_size(what: &str, text: &str, most_bytes: usize) -> Result<(), Refusal> {
    if text.len() > most_bytes {
        return Err(Refusal::Invalid(format!("{what} must be at most {most_bytes} bytes long, not {}", text.len())));
    }
    Ok(())
}

/// The alternate form (`{:#}`) quotes the names, for use in a sentence. The plain form is for log fields.
impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.names() {
            [] if f.alternate() => f.write_str("a client without a DNS name or URI in its certificate"),
            [] => f.write_str("(unnamed)"),
            names if f.alternate() => write!(f, "the client '{}'", names.join("', '")),
            names => f.write_str(&names.join(",")),
        }
    }
}

impl Action {
    /// Describes the action on a target.
    fn describe_on(self, target: &str) -> String {
        match self {
            Action::Acquire => format!("acquire '{target}'"),
            Action::List if target.is_empty() => "list all locks; specify a prefix that you have access to".into(),
            Action::List => format!("list '{target}'"),
            Action::ForceRelease if target.is_empty() => "end sessions or force-release all names".into(),
            Action::ForceRelease => format!("force-release '{target}' or delete its mark"),
            Action::Reserve => format!("reserve '{target}'"),
            Action::Members => "initialise or upgrade the cluster, or change its members".into(),
            Action::Promote => "promote a member".into(),
            Action::Backup => "save a backup".into(),
        }
    }
}

#[cfg(test)]
mod tests;
