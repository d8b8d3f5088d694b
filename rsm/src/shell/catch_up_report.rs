//! Logs one line about how a member caught up after startup: what it had, what it fetched, and how long it took.
//!
//! A member has caught up when it is serving, is in sync, and has committed everything that the first healthy primary
//! had committed when this member first heard from it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::{Message, Record, Status};

/// What is recorded until the member has caught up.
pub(super) struct CatchUpReport {
    started_at: Instant,
    /// The last op in the log at startup.
    op_at_start: u64,
    /// The last committed op of the first healthy primary that this member heard from.
    target_op: Option<u64>,
    first_ack: Option<Duration>,
    installed_op: u64,
    installed_bytes: u64,
    appended_entries: u64,
    /// Shared with the handle.
    is_over: Arc<AtomicBool>,
}

impl CatchUpReport {
    /// For a member that started at `began` with a log that ends at this op.
    pub(super) fn new(began: Instant, had_op: u64, is_over: Arc<AtomicBool>) -> Self {
        CatchUpReport {
            started_at: began,
            op_at_start: had_op,
            target_op: None,
            first_ack: None,
            installed_op: 0,
            installed_bytes: 0,
            appended_entries: 0,
            is_over,
        }
    }

    pub(super) fn on_heard(&mut self, message: &Message) {
        // Before its barrier is committed, a primary may know less than this member has executed
        // before.
        if let Message::Heartbeat { commit, health, .. } = message
            && health.serving
        {
            self.target_op.get_or_insert(commit.op);
        }
    }

    pub(super) fn on_sent(&mut self, message: &Message) {
        if let Message::Ack { .. } = message {
            self.first_ack.get_or_insert_with(|| self.started_at.elapsed());
        }
    }

    pub(super) fn on_record(&mut self, record: &Record) {
        match record {
            Record::Append(_) => self.appended_entries += 1,
            Record::Install { image, .. } => {
                self.installed_op = image.viewstamp.op;
                self.installed_bytes = image.size_bytes();
            }
            _ => {}
        }
    }

    /// Logs the line once the member has caught up.
    pub(super) fn log_if_caught_up(&mut self, status: &Status) {
        if self.is_over.load(Ordering::Relaxed) || !self.has_caught_up(status) {
            return;
        }
        self.is_over.store(true, Ordering::Release);
        tracing::info!(
            member = status.identity.member.0,
            view = status.view.as_ref().map_or(0, |view| view.number),
            primary = status.is_primary,
            had_op = self.op_at_start,
            installed_op = self.installed_op,
            installed_bytes = self.installed_bytes,
            appended_entries = self.appended_entries,
            executed_op = status.executed_op,
            first_ack_ms = self.first_ack.map(milliseconds),
            elapsed_ms = milliseconds(self.started_at.elapsed()),
            "caught up",
        );
    }

    fn has_caught_up(&self, status: &Status) -> bool {
        let Some(view) = &status.view else { return false };
        let is_in_sync = view.is_in_sync(status.identity.member, status.identity.incarnation);
        // A primary hears from no other primary, but once it is serving, it has all committed entries (S4).
        let has_all = status.is_primary || self.target_op.is_some_and(|op| status.commit_op >= op);
        status.serving && is_in_sync && has_all
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
