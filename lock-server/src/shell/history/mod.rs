//! A member's history of holds, waits and runs. `docs/internals/protocol.md` explains the design.
//!
//! ```text
//!  machine ──uses──▶ sampler ──batches──▶ writer thread ──▶ files ──▶ query (blocking thread)
//! ```
//!
//! Why it never delays a commit: the replica only puts batches into a bounded queue, and drops them if the queue is
//! full. History files are never flushed.

mod files;
mod outages;
mod query;
#[cfg(test)]
mod tests;
mod writer;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use crossbeam_channel::{Sender, bounded};
use rsm::{Handle, Kind, SlotState};
use tokio::sync::Semaphore;
use tokio::time::MissedTickBehavior;

use crate::core::history::{ObservedRole, SAMPLE_INTERVAL_MS, Sampler};
use crate::core::machine::Machine;
use crate::shell::application::LockApplication;
use crate::shell::options::history::HistorySettings;
use files::Coverage;
pub(crate) use outages::OutageReporter;
pub(crate) use query::Answer;
use writer::{Message, Writer};

/// Maximum number of messages queued for the writer, about 6 s worth.
const MESSAGES_MAX: usize = 128;
/// Maximum number of concurrent queries. Further ones wait.
const QUERIES_MAX: usize = 2;
/// How long to wait for the writer, during a query and when the member stops.
const WRITER_TIMEOUT: Duration = Duration::from_secs(1);

/// The history state that a member's threads share.
#[derive(Debug)]
pub(crate) struct History {
    settings: HistorySettings,
    dir: PathBuf,
    writer: Sender<Message>,
    counts: Arc<Counts>,
    queries: Arc<Semaphore>,
}

/// Record counts since the process started.
#[derive(Debug, Default)]
struct Counts {
    written: AtomicU64,
    dropped: AtomicU64,
    failed: AtomicU64,
}

/// The part of the history that belongs to the replica.
#[derive(Debug)]
pub(crate) struct Recording {
    pub(crate) sampler: Sampler,
    history: Arc<History>,
}

impl History {
    /// Starts the writer, which creates no files until the member has joined a cluster, and stops when the returned
    /// value is dropped.
    pub(crate) fn start(data_dir: &Path, settings: HistorySettings) -> std::io::Result<Arc<History>> {
        let dir = data_dir.join("history");
        let counts = Arc::default();
        let (sender, messages) = bounded(MESSAGES_MAX);
        let writer = Writer::new(dir.clone(), settings.bytes, Arc::clone(&counts));
        std::thread::Builder::new().name("history".into()).spawn(move || writer.run(&messages))?;
        Ok(Arc::new(History { settings, dir, writer: sender, counts, queries: Arc::new(Semaphore::new(QUERIES_MAX)) }))
    }

    /// Makes the machine collect uses. `None` if the history is off.
    pub(crate) fn record(self: &Arc<Self>, machine: &mut Machine) -> Option<Recording> {
        self.settings.is_on().then(|| Recording {
            sampler: Sampler::new(machine, self.settings.threshold_ms, files::read_clock(&self.dir)),
            history: Arc::clone(self),
        })
    }

    /// Takes samples until the task is dropped, at which point the writer finishes its file.
    pub(crate) async fn keep_sampling(self: Arc<Self>, handle: Handle) {
        struct FinishOnDrop(Arc<History>);
        impl Drop for FinishOnDrop {
            fn drop(&mut self) {
                self.0.sync_with_writer(Message::Finish);
            }
        }
        let _finish = FinishOnDrop(self);
        let mut interval = tokio::time::interval(Duration::from_millis(SAMPLE_INTERVAL_MS));
        interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            interval.tick().await;
            sample(&handle).await;
        }
    }

    /// Record counts by result, for metrics.
    pub(crate) fn counts(&self) -> [(&'static str, u64); 3] {
        let Counts { written, dropped, failed } = &*self.counts;
        [("written", written), ("dropped", dropped), ("failed", failed)]
            .map(|(label, count)| (label, count.load(Ordering::Relaxed)))
    }

    /// Waits until the writer has handled all earlier batches. Returns the coverage that is not in a file yet.
    fn sync_with_writer(&self, message: fn(Sender<Option<Coverage>>) -> Message) -> Option<Coverage> {
        let (reply, answer) = bounded(1);
        self.writer.try_send(message(reply)).ok()?;
        answer.recv_timeout(WRITER_TIMEOUT).ok()?
    }
}

impl Recording {
    /// Passes the finished uses to the writer. Never blocks.
    pub(crate) fn sample(&mut self, machine: &mut Machine, role: ObservedRole) {
        let Some(batch) = self.sampler.sample(machine, role, now_ms()) else { return };
        let records = batch.entries.len() as u64 + batch.dropped.count;
        if self.history.writer.try_send(Message::Batch(batch)).is_err() {
            self.history.counts.failed.fetch_add(records, Ordering::Relaxed);
        }
    }
}

/// Lets the history and the outage detector sample the replica.
pub(crate) async fn sample(handle: &Handle) {
    let status = handle.status();
    let slot = status.view.as_ref().and_then(|view| view.slot(handle.member()));
    let is_in_sync = slot.is_some_and(|slot| slot.kind == Kind::Replica && slot.state == SlotState::InSync);
    let is_following = is_in_sync && status.serving && handle.has_caught_up() && status.executed_op >= status.commit_op;
    let is_in_contact = handle.is_in_contact();
    handle
        .visit(move |application: &mut LockApplication| application.sample_history(is_following, is_in_contact))
        .await;
}

fn now_ms() -> u64 {
    u64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}
