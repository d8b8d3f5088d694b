//! The service's copy of the cluster's lists, which the web page searches and sorts.
//!
//! The cluster can only list by name, so the service watches all locks and semaphores in its scope, though only while
//! the page is in use. Everything else is read on demand. Searches run on their own threads, so that they do not delay
//! callers.
//!
//! If the locks change faster than the service can keep up with, it reads the whole list every few seconds instead, and
//! the page misses some changes.

mod history;
mod holders;
mod index;
mod job_list;
mod refreshed;
mod search;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all, try_join_all};
use lock_client::{Mark, Operator, QueryError, Resource, SemaphoreEvent, SessionEntry, WatchEvent};
use serde_json::{Value, json};
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

use self::holders::{HolderFacts, ShownLocks};
use self::index::Index;
use self::job_list::JobList;
use self::refreshed::{Latest, Refreshed};
use crate::cluster::Cluster;
use crate::requests::{List, Search};
use crate::scope::{Prefixes, Scope};
use crate::sessions::Refusal;

/// The service drops its copy after this long without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a search waits for the initial load. After that, it only covers resources that have waiters.
const LOAD_WAIT: Duration = Duration::from_millis(500);
/// How often such a request checks whether the load has finished.
const LOAD_POLL: Duration = Duration::from_millis(20);
/// Minimum interval between reads of a whole list.
const READ_PAUSE_MIN: Duration = Duration::from_secs(1);
/// Additional time between reads, per row, to limit the load on the primary.
const READ_PAUSE_PER_ROW: Duration = Duration::from_micros(30);
/// Maximum number of changes per second that the service follows. Above this rate, it periodically reads the whole list
/// instead.
const CHANGES_PER_SECOND_MAX: u32 = 5000;

pub(crate) struct Survey {
    cluster: Arc<Cluster>,
    scope: Arc<Scope>,
    started: Instant,
    index: Arc<Mutex<Index>>,
    /// Why the locks under a prefix are missing or stale, and since when, as a [`Survey::now_ms`].
    problems: parking_lot::Mutex<BTreeMap<String, (Refusal, u64)>>,
    used: Notify,
    holders: Refreshed<HolderFacts>,
    shown: Arc<ShownLocks>,
    sessions: Cached<SessionEntry>,
    marks: Cached<Mark>,
    jobs: JobList,
}

impl Survey {
    pub(crate) fn start(cluster: Arc<Cluster>, scope: Arc<Scope>) -> Arc<Self> {
        let survey = Arc::new(Survey {
            cluster,
            scope,
            started: Instant::now(),
            index: Arc::default(),
            problems: parking_lot::Mutex::default(),
            used: Notify::new(),
            holders: Refreshed::default(),
            shown: Arc::default(),
            sessions: Cached(Mutex::default()),
            jobs: JobList::default(),
            marks: Cached(Mutex::default()),
        });
        drop(tokio::spawn(Arc::clone(&survey).follow_while_used()));
        survey
    }

    /// Returns one page of the rows that match a search. Fetches the list first, and then searches on another thread.
    pub(crate) async fn search(&self, search: Search) -> Result<Value, Refusal> {
        // This starts the watches that fill the index, or keeps them running.
        self.used.notify_one();
        let prefixes = self.scope.prefixes().await;

        let searched = match search.list {
            List::Locks => self.spawn_lock_search(&prefixes, search).await?,
            List::Sessions => {
                let sessions = self.sessions.get(self.cluster.reader()?.sessions()).await?;
                spawn_blocking(move || sessions.search(|rows| search::sessions(rows, &search)))
            }
            List::Jobs => spawn_blocking(self.jobs.prepare(self.cluster.reader()?, prefixes, search).await?),
            List::Marks => {
                let reader = self.cluster.reader()?;
                // These requests are sent only if the cached list is outdated.
                let parts = try_join_all(prefixes.iter().map(|prefix| reader.marks(prefix)));
                let marks = self.marks.get(async { Ok(parts.await?.into_iter().flatten().collect()) }).await?;
                spawn_blocking(move || marks.search(|rows| search::marks(rows, &search)))
            }
        };
        searched.await.map_err(|_| {
            Refusal::Unavailable(
                "internal error: the search failed; retry, and please report this bug with the service's log"
                    .to_owned(),
            )
        })
    }

    /// Starts a search of the locks and semaphores. The result is `partial` if it only covers those with waiters, and
    /// `stale` if the service currently cannot update its copy. A quiet watch proves nothing about the cluster, so
    /// `updated_ms` is the time at which the holders' details were last read.
    async fn spawn_lock_search(&self, prefixes: &Prefixes, search: Search) -> Result<JoinHandle<Value>, Refusal> {
        // Do this first, because `loaded` keeps the watches from updating the index.
        let reader = self.cluster.reader();
        let scope = Arc::clone(prefixes);
        let shown = Arc::clone(&self.shown);
        let read = async move { HolderFacts::read(&reader?, &scope, &shown).await };
        let Latest { copy: facts, updated_ms, problem } = self.holders.get(read).await;
        let loaded = self.lock_when_loaded(prefixes).await?;
        let is_partial = loaded.is_none();
        let is_stale = self.problem().is_some() || problem.is_some() || facts.is_none();
        let index = match loaded {
            Some(index) => index,
            None => self.index_of_queues(prefixes).await?,
        };

        // Ages stop growing while the watches fail, because nobody knows whether those holds have continued.
        let failing_since_ms = self.problems.lock().values().map(|(_, since_ms)| *since_ms).max();
        let now_ms = match failing_since_ms {
            Some(since_ms) if !is_partial => since_ms,
            _ => self.now_ms(),
        };
        let cluster = Arc::clone(&self.cluster);
        let shown = Arc::clone(&self.shown);
        Ok(spawn_blocking(move || {
            let mut found =
                index.search(&search, now_ms, &facts.unwrap_or_default(), &shown, |session| cluster.is_caller(session));
            found["updated_ms"] = json!(updated_ms);
            found["stale"] = json!(is_stale);
            found["partial"] = json!(is_partial);
            found
        }))
    }

    /// Returns a temporary index of the locks and semaphores that have waiters, which the cluster lists quickly.
    async fn index_of_queues(&self, prefixes: &[String]) -> Result<OwnedMutexGuard<Index>, Refusal> {
        let graph = self.cluster.reader()?.wait_graph_among(prefixes).await?;
        // The mutex is only there to give it the same type as the shared index.
        Ok(Arc::new(Mutex::new(Index::from_queues(graph.queues(), self.now_ms()))).lock_owned().await)
    }

    /// The recent changes to a lock or semaphore.
    pub(crate) async fn changes(&self, resource: &Resource) -> Result<Value, Refusal> {
        self.used.notify_one();
        let loaded = self.lock_when_loaded(&self.scope.prefixes_if_in_scope(resource.name().as_str()).await?).await?;
        let index = loaded.ok_or_else(|| {
            Refusal::Unavailable("the service is still loading the locks; retry in a few seconds".to_owned())
        })?;
        Ok(index.history.of(resource, self.now_ms()))
    }

    /// Makes the next search read the marks again.
    pub(crate) async fn forget_marks(&self) {
        self.jobs.forget();
        self.marks.0.lock().await.take();
    }

    fn problem(&self) -> Option<Refusal> {
        self.problems.lock().values().next().map(|(problem, _)| problem.clone())
    }

    fn set_problem(&self, prefix: &str, problem: Option<Refusal>) {
        let mut problems = self.problems.lock();
        let since_ms = problems.remove(prefix).map_or_else(|| self.now_ms(), |(_, since_ms)| since_ms);
        if let Some(problem) = problem {
            problems.insert(prefix.to_owned(), (problem, since_ms));
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Waits until all prefixes are loaded into the index, and locks it. Returns `None` if that takes longer than
    /// [`LOAD_WAIT`].
    async fn lock_when_loaded(&self, prefixes: &[String]) -> Result<Option<OwnedMutexGuard<Index>>, Refusal> {
        let end = Instant::now() + LOAD_WAIT;
        loop {
            let index = Arc::clone(&self.index).lock_owned().await;
            if index.is_loaded(prefixes) {
                return Ok(Some(index));
            }
            drop(index);

            // If there is no connection or a read has failed, tell the caller why right away.
            self.cluster.reader()?;
            if let Some(problem) = self.problem() {
                return Err(problem);
            }
            if Instant::now() >= end {
                return Ok(None);
            }
            sleep(LOAD_POLL).await;
        }
    }

    /// Keeps the index up to date, starting with the first request. Drops all copies when the scope changes, or after
    /// [`IDLE_TIMEOUT`] without a request.
    async fn follow_while_used(self: Arc<Self>) {
        loop {
            self.used.notified().await;
            let prefixes = self.scope.prefixes().await;
            let followers =
                prefixes.iter().map(|prefix| join(self.follow_locks(prefix), self.follow_semaphores(prefix)));
            tokio::select! {
                _ = join_all(followers) => {}
                () = self.scope.changed(&prefixes) => self.used.notify_one(),
                () = async { while timeout(IDLE_TIMEOUT, self.used.notified()).await.is_ok() {} } => {}
            }
            *self.index.lock().await = Index::default();
            self.problems.lock().clear();
            self.holders.forget();
            self.sessions.0.lock().await.take();
            self.forget_marks().await;
        }
    }

    async fn follow_locks(&self, prefix: &str) {
        loop {
            let reader = self.cluster.wait_for_reader().await;
            // Members running the first version don't support watches, and a watch can also be rejected by a quota.
            if self.watch_locks(&reader, prefix).await.is_err() {
                let problem = match reader.locks(prefix).await {
                    Ok(locks) => {
                        self.index.lock().await.set_locks(prefix, locks.into_iter().map(Into::into), self.now_ms());
                        None
                    }
                    Err(error) => Some(error.into()),
                };
                self.set_problem(prefix, problem);
            }
            let rows = self.index.lock().await.len();
            sleep(read_pause(rows)).await;
        }
    }

    /// Returns when changes arrive too fast.
    async fn watch_locks(&self, reader: &Operator, prefix: &str) -> Result<(), QueryError> {
        let mut watch = reader.watch(prefix);
        let mut rate = Rate::new();
        while rate.allows_one_more() {
            let event = watch.next().await?;
            let is_silent = event == WatchEvent::Silent;
            let problem = is_silent.then(|| Refusal::Unavailable("the cluster is not responding".to_owned()));
            self.set_problem(prefix, problem);
            match event {
                WatchEvent::State(state) => {
                    self.index.lock().await.set_locks(prefix, state.locks.into_values(), self.now_ms())
                }
                WatchEvent::Change(event) => self.index.lock().await.on_lock(event, self.now_ms()),
                _ => {}
            }
        }
        Ok(())
    }

    /// A cluster that rejects both the watch and the listing either has no semaphores, or does not list its locks
    /// either.
    async fn follow_semaphores(&self, prefix: &str) {
        loop {
            let reader = self.cluster.wait_for_reader().await;
            let mut watch = reader.watch_semaphores(prefix);
            let mut rate = Rate::new();
            while rate.allows_one_more() {
                match watch.next().await {
                    Ok(SemaphoreEvent::State { semaphores, .. }) => {
                        self.index.lock().await.set_semaphores(prefix, semaphores, self.now_ms());
                    }
                    Ok(SemaphoreEvent::Change(event)) => self.index.lock().await.on_permit(event, self.now_ms()),
                    Ok(_) => {}
                    Err(_) => {
                        let semaphores = reader.semaphores(prefix).await.unwrap_or_default();
                        self.index.lock().await.set_semaphores(prefix, semaphores, self.now_ms());
                        break;
                    }
                }
            }
            let rows = self.index.lock().await.len();
            sleep(read_pause(rows)).await;
        }
    }
}

fn read_pause(rows: usize) -> Duration {
    READ_PAUSE_MIN + READ_PAUSE_PER_ROW * u32::try_from(rows).unwrap_or(u32::MAX)
}

/// Counts the changes in the current second.
struct Rate {
    since: Instant,
    changes: u32,
}

impl Rate {
    fn new() -> Self {
        Rate { since: Instant::now(), changes: 0 }
    }

    fn allows_one_more(&mut self) -> bool {
        if self.since.elapsed() >= Duration::from_secs(1) {
            *self = Rate::new();
        }
        self.changes += 1;
        self.changes <= CHANGES_PER_SECOND_MAX
    }
}

/// A cached list and its expiry time. One read serves all requests.
struct Cached<T>(Mutex<Option<(Instant, Arc<Reading<T>>)>>);

struct Reading<T> {
    rows: Vec<T>,
    /// When the read started, in ms since 1970.
    began_ms: u64,
}

impl<T> Reading<T> {
    /// Runs a search, and adds the rows' timestamp to the result.
    fn search(&self, search: impl FnOnce(&[T]) -> Value) -> Value {
        let mut found = search(&self.rows);
        found["updated_ms"] = json!(self.began_ms);
        found
    }
}

impl<T> Cached<T> {
    async fn get(&self, read: impl Future<Output = Result<Vec<T>, QueryError>>) -> Result<Arc<Reading<T>>, QueryError> {
        let mut cached = self.0.lock().await;
        if let Some((_, reading)) = cached.as_ref().filter(|(until, _)| Instant::now() < *until) {
            return Ok(Arc::clone(reading));
        }
        let began_ms = crate::jobs::now_ms();
        let reading = Arc::new(Reading { rows: read.await?, began_ms });
        *cached = Some((Instant::now() + read_pause(reading.rows.len()), Arc::clone(&reading)));
        Ok(reading)
    }
}
