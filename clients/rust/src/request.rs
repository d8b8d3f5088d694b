//! What an application can acquire: a lock, a lock set, a permit or a parked lock.
//!
//! Options go into the request rather than a builder that `lock` returns, so that `let _guard = client.lock(name)`
//! takes the lock in a blocking client, as it would for a `Mutex`.

use std::time::Duration;

use lock_client::{Mode, Ticket, TicketError};

use crate::guard::{Form, Guard, GuardSet, Guards};

/// Anything that [`Client::lock`](crate::Client::lock) can acquire: the name of an exclusive lock, a [`Lock`], a
/// [`LockSet`], a [`Semaphore`] or a [`Claim`].
pub trait Request {
    /// A [`GuardSet`] for a lock set, and otherwise a [`Guard`].
    type Guard<F: Form>: Guards<F>;

    #[doc(hidden)]
    fn plan(&self) -> Plan<'_>;
}

/// A type-erased request. Other crates cannot name it, so they cannot implement [`Request`].
#[allow(unreachable_pub, reason = "it is in the signature of a hidden method")]
#[derive(Clone, Copy, Debug)]
pub struct Plan<'a> {
    pub(crate) what: Target<'a>,
    pub(crate) options: RequestOptions,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Target<'a> {
    Lock(&'a str, Mode),
    /// Each name, and whether its mode is shared.
    Set(&'a [(String, bool)]),
    Claim(&'a Claim),
    Permit {
        name: &'a str,
        limit: u32,
        weight: u32,
    },
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RequestOptions {
    pub(crate) timeout: Option<Duration>,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) cache: Option<bool>,
    pub(crate) grace: Duration,
    pub(crate) allows_no_table: bool,
}

/// A warning that [`Lock::allow`] can suppress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Warning {
    /// A [fenced closure](crate::sql) did not use any table in its transaction.
    NoTable,
}

macro_rules! options_of_a_use {
    () => {
        /// Limits the wait, including the search for a primary. Zero means a try-acquire. Default: no limit.
        #[must_use]
        pub fn timeout(mut self, timeout: Duration) -> Self {
            self.options.timeout = Some(timeout);
            self
        }

        /// Sets the maximum hold time, after which the guard is invalid. The client releases the lock a tenth of the
        /// lease later, even if your code hangs. Zero is invalid. Default: no limit.
        #[must_use]
        pub fn max_hold(mut self, max_hold: Duration) -> Self {
            self.options.max_hold = Some(max_hold);
            self
        }

        /// Sets a grace period, from 1 s to 24 hours, for which the acquisition survives an outage after the lease runs
        /// out. Meanwhile, the guard is invalid and [`Guard::confirm`] waits. A disconnected client cannot tell whether
        /// another holder has taken over, so confirm or fence each step of your work. Default: none.
        #[must_use]
        pub fn outage_grace(mut self, grace: Duration) -> Self {
            self.options.grace = grace;
            self
        }

        /// Suppresses a warning that this acquisition causes on purpose, even in a strict client.
        #[must_use]
        pub fn allow(mut self, warning: Warning) -> Self {
            self.options.allows_no_table |= warning == Warning::NoTable;
            self
        }
    };
}

/// A request for a single lock, with options.
///
/// ```
/// # use std::time::Duration;
/// let rates = plumeria::Lock::shared("rates").timeout(Duration::from_secs(5));
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Lock<N = String> {
    name: N,
    mode: Mode,
    options: RequestOptions,
}

impl<N: AsRef<str>> Lock<N> {
    /// Requests an exclusive lock.
    pub fn new(name: N) -> Self {
        Lock { name, mode: Mode::Exclusive, options: RequestOptions::default() }
    }

    /// Requests a shared lock, which allows any number of shared holders at once.
    pub fn shared(name: N) -> Self {
        Lock { mode: Mode::Shared, ..Lock::new(name) }
    }

    options_of_a_use!();

    /// Overrides [`Builder::cache`](crate::Builder::cache) for this acquisition.
    #[must_use]
    pub fn cache(mut self, cache: bool) -> Self {
        self.options.cache = Some(cache);
        self
    }

    /// Adds a ticket from [`Guard::transfer`]. If the ticket is still valid, the request claims the lock ahead of all
    /// waiters. Otherwise, it waits as usual, so a job queue can retry the job. [`Guard::is_claimed`] tells you which
    /// happened.
    ///
    /// The acquire call fails if the ticket is corrupt, or was issued for another lock or cluster name.
    #[must_use]
    pub fn ticket(self, ticket: impl AsRef<str>) -> Claim {
        Claim {
            fallback: Some((self.name.as_ref().to_owned(), self.mode)),
            options: self.options,
            ..Claim::new(ticket)
        }
    }
}

/// Up to 64 locks that are acquired atomically, so their order cannot cause a deadlock. A name listed twice gets the
/// stronger mode.
///
/// ```
/// let transfer = plumeria::LockSet::new(["accounts/7", "accounts/3"]).and_shared("rates");
/// ```
#[derive(Clone, Debug)]
pub struct LockSet {
    names: Vec<(String, bool)>,
    options: RequestOptions,
}

impl LockSet {
    /// Requests a set of exclusive locks.
    pub fn new(names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        LockSet {
            names: names.into_iter().map(|name| (name.into(), false)).collect(),
            options: RequestOptions::default(),
        }
    }

    /// Requests a set of shared locks.
    pub fn shared(names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        LockSet {
            names: names.into_iter().map(|name| (name.into(), true)).collect(),
            options: RequestOptions::default(),
        }
    }

    /// Adds a shared lock.
    #[must_use]
    pub fn and_shared(mut self, name: impl Into<String>) -> Self {
        self.names.push((name.into(), true));
        self
    }

    options_of_a_use!();

    /// Overrides [`Builder::cache`](crate::Builder::cache) for this acquisition.
    #[must_use]
    pub fn cache(mut self, cache: bool) -> Self {
        self.options.cache = Some(cache);
        self
    }
}

/// A request for a semaphore permit. Permits are never cached. Semaphores and locks have separate namespaces.
#[derive(Clone, Copy, Debug)]
pub struct Semaphore<N = String> {
    name: N,
    limit: u32,
    weight: u32,
    options: RequestOptions,
}

impl<N: AsRef<str>> Semaphore<N> {
    /// Requests a permit. The combined weight of all permits cannot exceed `limit`.
    pub fn new(name: N, limit: u32) -> Self {
        Semaphore { name, limit, weight: 1, options: RequestOptions::default() }
    }

    /// Sets how many units the permit takes up. Default: 1.
    #[must_use]
    pub fn weight(mut self, weight: u32) -> Self {
        self.weight = weight;
        self
    }

    options_of_a_use!();
}

/// A request for a parked lock; see [`Lock::ticket`] and [`Client::claim`](crate::Client::claim).
#[derive(Clone, Debug)]
pub struct Claim {
    pub(crate) ticket: Result<Ticket, TicketError>,
    /// The lock to wait for if the ticket is spent.
    pub(crate) fallback: Option<(String, Mode)>,
    options: RequestOptions,
}

impl Claim {
    /// Creates a claim, ignoring whitespace around the ticket. If the ticket is corrupt, the acquire call fails.
    pub fn new(ticket: impl AsRef<str>) -> Self {
        Claim { ticket: ticket.as_ref().parse(), fallback: None, options: RequestOptions::default() }
    }

    options_of_a_use!();
}

impl Request for Claim {
    type Guard<F: Form> = Guard<F>;

    fn plan(&self) -> Plan<'_> {
        Plan { what: Target::Claim(self), options: self.options }
    }
}

impl Request for str {
    type Guard<F: Form> = Guard<F>;

    #[inline]
    fn plan(&self) -> Plan<'_> {
        Plan {
            what: Target::Lock(self, Mode::Exclusive),
            options: RequestOptions {
                timeout: None,
                max_hold: None,
                cache: None,
                grace: Duration::ZERO,
                allows_no_table: false,
            },
        }
    }
}

impl Request for String {
    type Guard<F: Form> = Guard<F>;

    #[inline]
    fn plan(&self) -> Plan<'_> {
        self.as_str().plan()
    }
}

impl<N: AsRef<str>> Request for Lock<N> {
    type Guard<F: Form> = Guard<F>;

    fn plan(&self) -> Plan<'_> {
        Plan { what: Target::Lock(self.name.as_ref(), self.mode), options: self.options }
    }
}

impl Request for LockSet {
    type Guard<F: Form> = GuardSet<F>;

    fn plan(&self) -> Plan<'_> {
        Plan { what: Target::Set(&self.names), options: self.options }
    }
}

impl<N: AsRef<str>> Request for Semaphore<N> {
    type Guard<F: Form> = Guard<F>;

    fn plan(&self) -> Plan<'_> {
        Plan {
            what: Target::Permit { name: self.name.as_ref(), limit: self.limit, weight: self.weight },
            options: self.options,
        }
    }
}

impl<R: Request + ?Sized> Request for &R {
    type Guard<F: Form> = R::Guard<F>;

    fn plan(&self) -> Plan<'_> {
        (**self).plan()
    }
}
