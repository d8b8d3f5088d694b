//! Restores the log and state of a member that has lost its memory, from its mirror (S14). This
//! happens before the member takes part in anything.
//!
//! The mirror supplies a copy only of the memory that the member asks for, and only to the incarnation that its view
//! lists. It copies the snapshot and the log at the same instant, so they are consistent. The member uses the copy only
//! if it is complete. `crate::core::ring::mirror_wait` decides what happens after a failure.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tarpc::client;
use wire::{Endpoint, Expected, Hello, Role, Tls};

use crate::core::limits::{CHUNK_MAX_BYTES, MESSAGE_MAX_BYTES, SNAPSHOT_MAX_BYTES};
use crate::shell::net::link::{MemberServiceClient, far_deadline};
use crate::{ClusterId, Entry, Identity, MemoryId, Mirror, SnapshotImage, View, Viewstamp};

/// Delay between attempts.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Timeout for each round trip of the first attempt. It doubles with each further unanswered attempt, up to the
/// maximum.
const CALL_TIMEOUT_MIN: Duration = Duration::from_secs(2);
const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(8);

/// A request for part of a copy. `Begin` comes first.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum CopyRequest {
    /// Makes a copy of what this memory holds now.
    Begin(MemoryId),
    /// Asks for the snapshot's bytes from an offset onwards.
    Snapshot {
        /// The offset in bytes.
        offset: u64,
    },
    /// Asks for entries.
    Entries {
        /// The index of the first entry, from 0.
        first: u64,
    },
}

/// The answer to a [`CopyRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum CopyAnswer {
    /// There is no such copy. Contains a one-line reason.
    Refused(String),
    /// The mirror cannot answer now.
    Later,
    /// The mirror has made the copy. Contains its size.
    Begun {
        /// The last view that the mirror has entered.
        view: View,
        /// The snapshot's last entry, size in bytes, and digest.
        snapshot: Option<(Viewstamp, u64, u64)>,
        /// Number of entries after the snapshot.
        entries: u64,
    },
    /// A piece of the snapshot, at most [`CHUNK_MAX_BYTES`] long.
    Snapshot(#[serde(with = "crate::core::byte_strings::one")] Vec<u8>),
    /// Some entries, at most [`MESSAGE_MAX_BYTES`] long, but at least one if there is any.
    Entries(Vec<Arc<Entry>>),
}

/// A copy of the log and state.
#[derive(Debug)]
pub(crate) struct LogCopy {
    pub(crate) view: View,
    pub(crate) snapshot: Option<Arc<SnapshotImage>>,
    pub(crate) entries: Vec<Arc<Entry>>,
}

/// The copy as it was received.
#[derive(Debug, Default)]
pub(crate) struct ReceivedCopy {
    pub(crate) view: Option<View>,
    pub(crate) snapshot: Option<Arc<SnapshotImage>>,
    pub(crate) entries: Vec<Entry>,
}

/// The copy that a connection is sending.
pub(crate) type OutgoingCopy = Mutex<Option<LogCopy>>;

impl LogCopy {
    /// Describes the copy.
    pub(crate) fn describe(&self) -> CopyAnswer {
        let image = self.snapshot.as_ref();
        CopyAnswer::Begun {
            view: self.view.clone(),
            snapshot: image.map(|image| (image.viewstamp, image.size_bytes(), image.digest())),
            entries: self.entries.len() as u64,
        }
    }

    /// Returns a part of the copy.
    pub(crate) fn piece(&self, request: CopyRequest) -> CopyAnswer {
        match request {
            CopyRequest::Begin(_) => self.describe(),
            CopyRequest::Snapshot { offset } => {
                let bytes = self.snapshot.iter().flat_map(|image| image.from(offset)).flatten();
                CopyAnswer::Snapshot(bytes.copied().take(CHUNK_MAX_BYTES).collect())
            }
            CopyRequest::Entries { first } => {
                let first = usize::try_from(first).map_or(self.entries.len(), |first| first.min(self.entries.len()));
                let mut bytes = 0;
                let fit = self.entries[first..].iter().take_while(|entry| {
                    let is_first = bytes == 0;
                    bytes += entry.size_bytes();
                    is_first || bytes <= MESSAGE_MAX_BYTES
                });
                CopyAnswer::Entries(fit.cloned().collect())
            }
        }
    }
}

/// Asks a member's mirror for its copy.
pub(crate) struct Fetcher {
    own: (Identity, ClusterId),
    pub(crate) mirror: Mirror,
    endpoints: Vec<Endpoint>,
    tls: Option<Tls>,
    timeout: Duration,
    pub(crate) started_at: Instant,
    logged_problem: String,
}

/// The result of a request for a copy.
pub(crate) enum FetchResult {
    Copy(ReceivedCopy),
    Refused,
    /// The next request may succeed.
    Silent,
}

impl Fetcher {
    pub(crate) fn new(own: (Identity, ClusterId), mirror: Mirror, endpoints: Vec<Endpoint>, tls: Option<Tls>) -> Self {
        let timeout = CALL_TIMEOUT_MIN;
        let began = Instant::now();
        Fetcher { own, mirror, endpoints, tls, timeout, started_at: began, logged_problem: String::new() }
    }

    /// Tries each of the mirror's addresses once.
    pub(crate) async fn fetch(&mut self) -> FetchResult {
        let mirror = self.mirror.member.0;
        let mut problem = "the mirror's address is unknown".to_owned();
        for endpoint in &self.endpoints {
            let result = attempt(self.own, self.mirror, endpoint, self.tls.as_ref(), self.timeout).await;
            let elapsed_ms = self.started_at.elapsed().as_secs_f64() * 1e3;
            match result {
                Ok(copied) => {
                    let snapshot_bytes = copied.snapshot.as_ref().map_or(0, |image| image.size_bytes());
                    let entries = copied.entries.len();
                    let line = "the log and state were restored from the mirror";
                    tracing::info!(mirror, snapshot_bytes, entries, elapsed_ms, "{line}");
                    return FetchResult::Copy(copied);
                }
                Err(Failure::Refused(why)) => {
                    tracing::warn!(
                        mirror,
                        error = why,
                        elapsed_ms,
                        "cannot restore the log and state from the mirror; waiting to copy them from the other members"
                    );
                    return FetchResult::Refused;
                }
                Err(Failure::Broken(why)) => problem = why,
                Err(Failure::Timeout) => {
                    problem = format!("no response within {}", wire::readable(self.timeout));
                    self.timeout = CALL_TIMEOUT_MAX.min(2 * self.timeout);
                }
            }
        }
        if problem != self.logged_problem {
            tracing::warn!(mirror, error = problem, "cannot fetch this member's log from its mirror; retrying");
            self.logged_problem = problem;
        }
        FetchResult::Silent
    }

    /// Asks at least once, and retries a silent mirror for up to `limit`. Blocks the calling thread.
    pub(crate) fn fetch_within(&mut self, limit: Duration) -> FetchResult {
        let fetched = run_on_own_thread(async {
            loop {
                match self.fetch().await {
                    FetchResult::Silent if self.started_at.elapsed() < limit => tokio::time::sleep(RETRY_DELAY).await,
                    fetched => return Ok(fetched),
                }
            }
        });
        fetched
            .inspect_err(|error| tracing::warn!(error, "cannot fetch this member's log from its mirror; retrying"))
            .unwrap_or(FetchResult::Silent)
    }
}

/// Runs a future on its own thread and runtime, because the caller's runtime may be blocked waiting for the result.
/// Does not wait for other threads that the future has started, such as a name lookup.
fn run_on_own_thread<T: Send>(work: impl Future<Output = Result<T, String>> + Send) -> Result<T, String> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        let result = runtime.block_on(work);
        runtime.shutdown_background();
        result
    };
    let result = std::thread::scope(|scope| scope.spawn(run).join());
    result.unwrap_or_else(|_| Err("the attempt failed an assertion; this is a bug, please report it".into()))
}

/// Why an attempt failed.
enum Failure {
    /// The mirror refused it.
    Refused(String),
    /// The next attempt may succeed.
    Broken(String),
    /// The mirror did not answer in time.
    Timeout,
}

async fn attempt(
    (own, cluster): (Identity, ClusterId),
    mirror: Mirror,
    endpoint: &Endpoint,
    tls: Option<&Tls>,
    timeout: Duration,
) -> Result<ReceivedCopy, Failure> {
    let hello = Hello { role: Role::Peer, cluster: cluster.0, sender: own.member.0, secret: own.incarnation.0 };
    let tls = tls.map(|tls| (tls, Expected::Member(mirror.member.0)));
    let dialled = wire::dial(tls, endpoint, &hello, timeout).await;
    let (connection, _, found) = dialled.map_err(|error| match error {
        wire::DialError::Timeout(_) => Failure::Timeout,
        error => Failure::Broken(error.to_string()),
    })?;
    if found != mirror.member.0 {
        return Err(Failure::Broken(format!("a different member ({found}) is listening at {endpoint}")));
    }
    let new = MemberServiceClient::new(client::Config::default(), wire::transport(connection));
    let source = Source { client: new.client, timeout };
    tokio::select! {
        copied = source.copy(mirror.memory) => copied,
        _ = new.dispatch => Err(Failure::Broken("the connection broke".into())),
    }
}

fn invalid_answer() -> Failure {
    Failure::Broken("the mirror sent an invalid response".into())
}

/// A connection to the mirror, with the timeout for each call.
struct Source {
    client: MemberServiceClient,
    timeout: Duration,
}

impl Source {
    async fn ask(&self, request: CopyRequest) -> Result<CopyAnswer, Failure> {
        match tokio::time::timeout(self.timeout, self.client.copy(far_deadline(), request)).await {
            Ok(Ok(CopyAnswer::Refused(why))) => Err(Failure::Refused(why)),
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) => Err(Failure::Broken(error.to_string())),
            Err(_) => Err(Failure::Timeout),
        }
    }

    /// Asks the mirror to make a copy of this memory, and fetches it: first the snapshot, then the entries after it.
    async fn copy(&self, memory: MemoryId) -> Result<ReceivedCopy, Failure> {
        let begun = self.ask(CopyRequest::Begin(memory)).await?;
        let CopyAnswer::Begun { view, snapshot, entries: count } = begun else { return Err(invalid_answer()) };

        let snapshot = match snapshot {
            Some((viewstamp, size_bytes, digest)) => Some(self.fetch_snapshot(viewstamp, size_bytes, digest).await?),
            None => None,
        };
        let base = snapshot.as_ref().map_or(Viewstamp::default(), |image| image.viewstamp);
        let entries = self.fetch_entries(base, count, view.number).await?;
        Ok(ReceivedCopy { view: Some(view), snapshot, entries })
    }

    /// Fetches the snapshot piece by piece, and checks it against the size and digest that the mirror has announced.
    async fn fetch_snapshot(
        &self,
        viewstamp: Viewstamp,
        size_bytes: u64,
        digest: u64,
    ) -> Result<Arc<SnapshotImage>, Failure> {
        if size_bytes > SNAPSHOT_MAX_BYTES {
            let why = format!("the snapshot is {size_bytes} bytes, but the limit is {SNAPSHOT_MAX_BYTES}");
            return Err(Failure::Refused(why));
        }

        let mut image = SnapshotImage::new(viewstamp);
        while image.size_bytes() < size_bytes {
            let answer = self.ask(CopyRequest::Snapshot { offset: image.size_bytes() }).await?;
            let CopyAnswer::Snapshot(bytes) = answer else { return Err(invalid_answer()) };
            if bytes.is_empty() {
                return Err(invalid_answer()); // The loop would repeat the same request forever.
            }
            image.push(bytes);
        }

        if image.size_bytes() != size_bytes || image.digest() != digest {
            return Err(invalid_answer());
        }
        Ok(Arc::new(image))
    }

    /// Fetches the copy's `count` entries. They become this member's log, so they must follow `base` without a gap, and
    /// none may be from a later view than `last_view`, the last one that the mirror has entered.
    async fn fetch_entries(&self, base: Viewstamp, count: u64, last_view: u64) -> Result<Vec<Entry>, Failure> {
        let mut last = base;
        let mut entries = Vec::new();
        while (entries.len() as u64) < count {
            let answer = self.ask(CopyRequest::Entries { first: entries.len() as u64 }).await?;
            let CopyAnswer::Entries(more) = answer else { return Err(invalid_answer()) };
            if more.is_empty() {
                return Err(invalid_answer()); // The loop would repeat the same request forever.
            }

            for entry in more {
                if !entry.is_sound() || entry.previous != last || entry.viewstamp.view > last_view {
                    return Err(invalid_answer());
                }
                last = entry.viewstamp;
                entries.push(Arc::unwrap_or_clone(entry));
            }
        }
        Ok(entries)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    use futures::StreamExt;
    use tarpc::context;
    use tarpc::server::{BaseChannel, Channel};
    use wire::{Listener, Welcome};

    use super::*;
    use crate::shell::net::link::MemberService;
    use crate::{Incarnation, Kind, MemberId, Payload};

    /// A mirror with a snapshot that is too large. Counts the requests.
    #[derive(Clone, Default)]
    struct OversizedMirror(Arc<AtomicUsize>);

    impl MemberService for OversizedMirror {
        async fn serving_view(self, _: context::Context) -> Option<crate::View> {
            None
        }

        async fn retired(self, _: context::Context) {}

        async fn copy(self, _: context::Context, _: CopyRequest) -> CopyAnswer {
            self.0.fetch_add(1, Ordering::Relaxed);
            let snapshot = Some((Viewstamp { view: 1, op: 1 }, SNAPSHOT_MAX_BYTES + 1, 0));
            CopyAnswer::Begun { view: copy(Vec::new()).view, snapshot, entries: 0 }
        }
    }

    #[tokio::test]
    async fn a_snapshot_over_the_limit_is_not_fetched() {
        let listener = Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("a free port");
        let endpoint: Endpoint = listener.address().expect("it has one").to_string().parse().expect("an address");
        let giant = OversizedMirror::default();
        let serving = async {
            let mut connection = listener.accept().await.expect("a connection");
            connection.read_hello().await.expect("a hello");
            connection.welcome(&Welcome::Accepted { cluster: 1, member: 2 }).await.expect("written");
            let channel = BaseChannel::with_defaults(wire::transport(connection));
            channel.execute(giant.clone().serve()).for_each(|call| call).await;
            std::future::pending().await
        };
        let own = Identity { member: MemberId(1), incarnation: Incarnation(1) };
        let mirror = Mirror { member: MemberId(2), memory: MemoryId(1) };
        let failure = tokio::select! {
            copied = attempt((own, ClusterId(1)), mirror, &endpoint, None, CALL_TIMEOUT_MAX) => copied.err(),
            never = serving => never,
        };
        let Some(Failure::Refused(why)) = failure else { panic!("not refused") };
        assert!(why.contains(&(SNAPSHOT_MAX_BYTES + 1).to_string()), "{why}");
        assert_eq!(giant.0.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn the_copy_does_not_wait_for_other_threads() {
        let (release, held) = mpsc::channel();
        let result = run_on_own_thread(async {
            drop(tokio::task::spawn_blocking(move || held.recv_timeout(CALL_TIMEOUT_MIN)));
            Ok(1)
        });
        assert_eq!(result, Ok(1));
        release.send(()).expect("it still waits there");
    }

    fn entry(op: u64, bytes: usize) -> Arc<Entry> {
        let at = |op| Viewstamp { view: 1, op };
        Arc::new(Entry { viewstamp: at(op), previous: at(op - 1), payload: Payload::Batch(vec![vec![0; bytes]]) })
    }

    fn copy(entries: Vec<Arc<Entry>>) -> LogCopy {
        let slot = crate::Slot {
            member: MemberId(1),
            incarnation: crate::Incarnation(1),
            address: String::new(),
            kind: Kind::Replica,
            state: crate::SlotState::InSync,
        };
        let view = View { number: 1, parent: 0, cluster: ClusterId(1), primary: MemberId(1), slots: vec![slot] };
        let state = vec![7; CHUNK_MAX_BYTES + 3];
        let image = SnapshotImage::of(Viewstamp { view: 1, op: 1 }, &state[..]);
        LogCopy { view, snapshot: Some(Arc::new(image)), entries }
    }

    fn count(answer: CopyAnswer) -> usize {
        match answer {
            CopyAnswer::Snapshot(bytes) => bytes.len(),
            CopyAnswer::Entries(entries) => entries.len(),
            other => panic!("no piece: {other:?}"),
        }
    }

    #[test]
    fn the_pieces_of_a_copy_have_a_maximum_size() {
        let copy = copy(vec![entry(2, 10), entry(3, 2 * MESSAGE_MAX_BYTES), entry(4, 10)]);
        let snapshot = |offset| count(copy.piece(CopyRequest::Snapshot { offset }));
        assert_eq!([0, CHUNK_MAX_BYTES as u64, 1 << 40].map(snapshot), [CHUNK_MAX_BYTES, 3, 0]);
        let entries = |first| count(copy.piece(CopyRequest::Entries { first }));
        assert_eq!([0, 1, 2, 3, u64::MAX].map(entries), [1, 1, 1, 0, 0]);
    }
}
