//! Paces uploads to the measured speed of the link to the bucket.
//!
//! Kernel and proxy buffers absorb a whole extent at once, so a slow upload looks like a hung one. We therefore start
//! only as many uploads as the link can finish soon, and include that time in their timeout.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Target time for the link to finish all uploads in flight.
const TARGET_DRAIN_TIME: Duration = Duration::from_secs(2);
/// Bytes that are always allowed in flight. Two extents keep the link busy while one is waiting for its response.
const WINDOW_MIN_BYTES: f64 = (2 << 20) as f64;
/// Assumed speed before the first upload and after a failure, in bytes per second.
const DEFAULT_RATE: f64 = (256 << 10) as f64;
/// Factor by which an upload may be slower than expected.
const TOLERANCE: f64 = 3.0;
/// Upper bound on [`Uplink::drain_time`].
const DRAIN_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Uplink {
    state: Mutex<State>,
    /// Uploads start in call order, because the log needs the oldest extent first.
    queue: tokio::sync::Mutex<()>,
    ended: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Total size of the uploads in flight.
    running_bytes: u64,
    /// Total size of all successful uploads.
    confirmed_bytes: u64,
    /// The link's speed during the last upload, in bytes per second, if that upload succeeded.
    bytes_per_second: Option<f64>,
}

/// One upload attempt, which occupies the link until it is dropped.
pub(super) struct Upload<'a> {
    uplink: &'a Uplink,
    bytes: u64,
    started_at: Instant,
    /// The value of [`State::confirmed_bytes`] when the attempt started.
    confirmed_bytes_at_start: u64,
}

impl Uplink {
    /// Waits until the link has room for another upload.
    pub(super) async fn admit(&self, bytes: u64) -> Upload<'_> {
        let _first = self.queue.lock().await;
        while self.state.lock().is_full() {
            self.ended.notified().await;
        }
        let mut state = self.state.lock();
        state.running_bytes += bytes;
        Upload { uplink: self, bytes, started_at: Instant::now(), confirmed_bytes_at_start: state.confirmed_bytes }
    }

    /// Whether the last upload succeeded.
    pub(super) fn last_upload_succeeded(&self) -> bool {
        self.state.lock().bytes_per_second.is_some()
    }

    /// Upper bound on how long the uploads in flight should take to leave all buffers.
    pub(super) fn drain_time(&self) -> Duration {
        let state = self.state.lock();
        let seconds = TOLERANCE * state.running_bytes as f64 / state.bytes_per_second.unwrap_or(DEFAULT_RATE);
        Duration::from_secs_f64(seconds.min(DRAIN_MAX.as_secs_f64()))
    }
}

impl State {
    fn is_full(&self) -> bool {
        self.running_bytes as f64
            >= WINDOW_MIN_BYTES.max(self.bytes_per_second.unwrap_or(DEFAULT_RATE) * TARGET_DRAIN_TIME.as_secs_f64())
    }
}

impl Upload<'_> {
    /// Updates the link's speed with the result of this attempt.
    pub(super) fn end(self, has_succeeded: bool) {
        let mut state = self.uplink.state.lock();
        state.confirmed_bytes += if has_succeeded { self.bytes } else { 0 };
        let bytes = state.confirmed_bytes - self.confirmed_bytes_at_start;
        state.bytes_per_second = has_succeeded.then(|| bytes as f64 / self.started_at.elapsed().as_secs_f64());
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        self.uplink.state.lock().running_bytes -= self.bytes;
        self.uplink.ended.notify_one();
    }
}
