//! Resolves host names and caches their addresses.
//!
//! The system waits 5 s for a silent name server before trying the next one, which is long enough for a client to lose
//! its locks. So if an older answer is cached, a caller only waits briefly and then uses that answer, while the lookup
//! continues for the benefit of later callers. If the name server says that a name does not exist, its old addresses
//! are discarded.
//!
//! Each lookup runs on its own thread, because it cannot be cancelled and would delay the runtime's shutdown if it ran
//! on a runtime thread.
//!
//! A name may have several addresses. The table also remembers which of them answered last, and
//! which have failed.
//!
//! Each process has its own table, because a forked child would wait forever for its parent's lookups.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType, getaddrinfo};
use tokio::sync::watch;

use crate::per_process::{PerProcess, lock};

/// Timeout for the first answer about a name. The system tries the second name server after 5 s.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(12);
/// How long an answer is reused without another lookup, unless a dial fails.
const CACHE_TTL: Duration = Duration::from_secs(5);
/// Maximum number of cached names, and thus of concurrent lookups. A cluster has fewer members than this.
const NAMES_MAX: usize = 64;
/// How long a failed address is moved to the end of the dial order.
const FAILED_ADDRESS_PENALTY: Duration = Duration::from_secs(10);
/// Error kind for a temporary name server failure.
const TEMPORARY: io::ErrorKind = io::ErrorKind::ResourceBusy;

/// Returns this process's lookup table.
pub(crate) fn of_this_process() -> &'static Resolver {
    static HOSTS: PerProcess<Resolver> = PerProcess::new();
    HOSTS.get(|| Resolver::new(system_resolve))
}

/// Resolves `HOST:PORT`. The standard library does not report whether a failure is temporary.
fn system_resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = address.rsplit_once(':').ok_or(io::ErrorKind::InvalidInput)?;
    let hints = AddrInfoHints { socktype: SockType::Stream.into(), ..AddrInfoHints::default() };
    let found =
        getaddrinfo(Some(host.trim_matches(['[', ']'])), Some(port), Some(hints)).map_err(|error| {
            match error.kind() {
                LookupErrorKind::Again => io::Error::new(TEMPORARY, io::Error::from(error)),
                _ => error.into(),
            }
        })?;
    found.map(|info| Ok(info?.sockaddr)).collect()
}

/// Which of a name's addresses to dial first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DialOrder {
    /// The one that answered last.
    Same,
    /// The one after it.
    Next,
}

/// Resolves `HOST:PORT`, blocking until its addresses are known.
type Resolve = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

type Resolved = Result<Vec<SocketAddr>, Arc<io::Error>>;

pub(crate) struct Resolver {
    names: Arc<Mutex<BTreeMap<String, CachedName>>>,
    resolve: Arc<Resolve>,
}

struct CachedName {
    /// Addresses in the last successful answer.
    addresses: Vec<SocketAddr>,
    /// When that answer arrived. `None` after a dial to these addresses has failed.
    resolved_at: Option<Instant>,
    /// When the last lookup started.
    started_at: Instant,
    /// Result of the last lookup. The sender lives as long as the lookup's thread.
    result: watch::Receiver<Option<Resolved>>,
    dials: RecentDials,
}

/// Results of recent dials to a name.
#[derive(Default)]
struct RecentDials {
    /// Address that answered last.
    last_answered: Option<SocketAddr>,
    /// Addresses that failed within [`FAILED_ADDRESS_PENALTY`], with the time of the failure.
    failed_at: BTreeMap<SocketAddr, Instant>,
}

impl CachedName {
    fn is_fresh(&self) -> bool {
        self.resolved_at.is_some_and(|resolved_at| resolved_at.elapsed() < CACHE_TTL)
    }

    fn is_being_looked_up(&self) -> bool {
        self.result.has_changed().is_ok() && self.result.borrow().is_none()
    }
}

impl Resolver {
    pub(crate) fn new(resolve: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Resolver { names: Arc::default(), resolve: Arc::new(resolve) }
    }

    /// Returns the addresses of `HOST:PORT`.
    ///
    /// If older addresses are cached, returns them once the lookup has run for `timeout` or fails temporarily.
    /// Otherwise waits up to [`FIRST_ANSWER_MAX`].
    pub(crate) async fn find(&self, address: &str, timeout: Duration) -> io::Result<Vec<SocketAddr>> {
        // An IP address needs no lookup.
        if let Ok(address) = address.parse() {
            return Ok(vec![address]);
        }

        let (known, started_at, mut result) = {
            let mut names = lock(&self.names);
            let name = self.look_up(&mut names, address)?;
            if name.is_fresh() {
                return Ok(name.addresses.clone());
            }
            (name.addresses.clone(), name.started_at, name.result.clone())
        };

        // An earlier caller may have started the lookup, and the timeout counts from then.
        let timeout = if known.is_empty() { FIRST_ANSWER_MAX } else { timeout };
        let left = timeout.saturating_sub(started_at.elapsed());
        let result = match tokio::time::timeout(left, result.wait_for(Option::is_some)).await {
            Ok(Ok(result)) => result.clone(),
            // The timeout has passed, or the lookup thread exited without a result.
            _ => None,
        };

        match result {
            Some(Ok(addresses)) => Ok(addresses),
            // After a permanent error, such as a name that does not exist, the older addresses are invalid.
            Some(Err(error)) if known.is_empty() || !is_temporary(&error) => {
                // All callers of this lookup share the error, and `io::Error` cannot be cloned.
                Err(io::Error::new(error.kind(), error.to_string()))
            }
            None if known.is_empty() => Err(io::Error::new(io::ErrorKind::TimedOut, "the DNS lookup timed out")),
            Some(Err(_)) | None => {
                tracing::warn!(
                    address,
                    "the DNS lookup timed out; using the last known address (check the DNS server if this continues)"
                );
                Ok(known)
            }
        }
    }

    /// Returns the entry for a name, which is either fresh or being looked up.
    fn look_up<'a>(
        &self,
        names: &'a mut BTreeMap<String, CachedName>,
        address: &str,
    ) -> io::Result<&'a mut CachedName> {
        if !names.get(address).is_some_and(|name| name.is_fresh() || name.is_being_looked_up()) {
            make_room(names, address)?;
            let result = self.start(address)?;
            let (addresses, dials) = names.remove(address).map(|name| (name.addresses, name.dials)).unwrap_or_default();
            let name = CachedName { addresses, resolved_at: None, started_at: Instant::now(), result, dials };
            names.insert(address.to_owned(), name);
        }
        Ok(names.get_mut(address).expect("a missing name was added"))
    }

    /// Starts a lookup on its own thread.
    fn start(&self, address: &str) -> io::Result<watch::Receiver<Option<Resolved>>> {
        let (sender, receiver) = watch::channel(None);
        let names = Arc::clone(&self.names);
        let resolve = Arc::clone(&self.resolve);
        let address = address.to_owned();
        let work = move || {
            let result = resolve(&address).map_err(Arc::new);
            if let Some(name) = lock(&names).get_mut(&address) {
                match &result {
                    Ok(addresses) => (name.addresses, name.resolved_at) = (addresses.clone(), Some(Instant::now())),
                    Err(error) if is_temporary(error) => {}
                    Err(_) => name.addresses.clear(),
                }
            }
            sender.send_replace(Some(result));
        };
        std::thread::Builder::new().name("look-up".into()).spawn(work)?;
        Ok(receiver)
    }

    /// Sorts a name's addresses into dial order.
    pub(crate) fn sort_for_dialling(&self, name: &str, addresses: &mut [SocketAddr], turn: DialOrder) {
        let mut names = lock(&self.names);
        let Some(CachedName { dials, .. }) = names.get_mut(name) else { return };
        if let Some(index) = addresses.iter().position(|address| Some(*address) == dials.last_answered) {
            addresses.rotate_left(index + usize::from(turn == DialOrder::Next));
        }
        dials.failed_at.retain(|_, failed_at| failed_at.elapsed() < FAILED_ADDRESS_PENALTY);
        addresses.sort_by_key(|address| dials.failed_at.get(address).copied());
    }

    /// Records that a member answered at one of the name's addresses.
    pub(crate) fn on_answer(&self, name: &str, address: SocketAddr) {
        if let Some(CachedName { dials, .. }) = lock(&self.names).get_mut(name) {
            dials.last_answered = Some(address);
            dials.failed_at.remove(&address);
        }
    }

    /// Records that a dial to one of the name's addresses failed. The next dial resolves the name again.
    pub(crate) fn on_failure(&self, name: &str, address: SocketAddr) {
        if let Some(name) = lock(&self.names).get_mut(name) {
            name.resolved_at = None;
            name.dials.failed_at.insert(address, Instant::now());
        }
    }
}

/// Evicts the name with the oldest lookup if there is no room for another one.
fn make_room(names: &mut BTreeMap<String, CachedName>, address: &str) -> io::Result<()> {
    if names.len() < NAMES_MAX || names.contains_key(address) {
        return Ok(());
    }
    let idle = names.iter().filter(|(_, name)| !name.is_being_looked_up());
    let oldest = idle.min_by_key(|(_, name)| name.started_at).map(|(address, _)| address.clone());
    match oldest {
        Some(oldest) => drop(names.remove(&oldest)),
        None => {
            return Err(io::Error::other(format!(
                "too many DNS lookups are in progress ({NAMES_MAX}); check that the DNS server is responding"
            )));
        }
    }
    Ok(())
}

/// Returns whether a lookup failure is temporary.
fn is_temporary(error: &io::Error) -> bool {
    error.raw_os_error().is_some() || error.kind() == TEMPORARY
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    use super::*;

    /// A name server that answers when the test says so.
    pub(crate) struct NameServer {
        pub(crate) resolver: Resolver,
        pub(crate) queries: Arc<AtomicUsize>,
        to_answer: mpsc::Sender<Result<SocketAddr, io::ErrorKind>>,
    }

    pub(crate) const AT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 7101);
    const TIMEOUT: Duration = Duration::from_millis(100);

    impl NameServer {
        pub(crate) fn start() -> NameServer {
            let (to_answer, answers) = mpsc::channel();
            let answers = Mutex::new(answers);
            let asked = Arc::new(AtomicUsize::new(0));
            let count = Arc::clone(&asked);
            let look_ups = Resolver::new(move |_| {
                count.fetch_add(1, Ordering::Relaxed);
                let answer: Result<SocketAddr, io::ErrorKind> = lock(&answers).recv().map_err(io::Error::other)?;
                answer.map(|address| vec![address]).map_err(io::Error::from)
            });
            NameServer { resolver: look_ups, queries: asked, to_answer }
        }

        pub(crate) fn answers(&self, answer: Result<SocketAddr, io::ErrorKind>) {
            self.to_answer.send(answer).expect("it is asked");
        }

        fn query_count(&self) -> usize {
            self.queries.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn the_system_resolves_localhost_with_the_port() {
        assert!(system_resolve("localhost:7101").expect("a known name").contains(&AT));
    }

    #[tokio::test]
    async fn dials_share_a_lookup_until_one_of_them_fails() {
        let server = NameServer::start();
        server.answers(Ok(AT));
        let both = tokio::join!(server.resolver.find("host:1", TIMEOUT), server.resolver.find("host:1", TIMEOUT));
        assert_eq!((both.0.expect("an answer"), both.1.expect("an answer")), (vec![AT], vec![AT]));
        server.resolver.find("host:1", TIMEOUT).await.expect("known");
        assert_eq!(server.query_count(), 1);
        server.resolver.on_failure("host:1", AT);
        server.answers(Ok(AT));
        server.resolver.find("host:1", TIMEOUT).await.expect("an answer");
        assert_eq!(server.query_count(), 2);
        assert_eq!(server.resolver.find("127.0.0.1:7101", TIMEOUT).await.expect("no name"), [AT]);
        assert_eq!(server.query_count(), 2);
    }

    #[tokio::test]
    async fn old_addresses_are_used_if_the_name_server_fails_and_forgotten_if_the_name_is_gone() {
        let server = NameServer::start();
        server.answers(Ok(AT));
        server.resolver.find("host:1", TIMEOUT).await.expect("an answer");
        let gone = io::ErrorKind::Other;
        for (answer, found) in [(TEMPORARY, Some(vec![AT])), (gone, None), (gone, None)] {
            server.resolver.on_failure("host:1", AT);
            server.answers(Err(answer));
            assert_eq!(server.resolver.find("host:1", TIMEOUT).await.ok(), found, "{answer}");
        }
    }

    #[tokio::test]
    async fn the_number_of_names_and_threads_is_limited() {
        let server = NameServer::start();
        let Resolver { names, .. } = &server.resolver;
        let find = |number: usize| server.resolver.look_up(&mut lock(names), &number.to_string()).map(drop);
        for number in 0..NAMES_MAX {
            find(number).expect("there is room");
        }
        assert!(find(NAMES_MAX).is_err(), "all of them are being looked up");
        server.answers(Ok(AT));
        while find(NAMES_MAX).is_err() {
            tokio::task::yield_now().await;
        }
        assert_eq!(lock(names).len(), NAMES_MAX);
    }
}
