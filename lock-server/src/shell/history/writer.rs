//! The thread that writes the history.
//!
//! A *coverage line* states that the records before it include everything that ended in a *span* of time, and lists any
//! exceptions. It follows its records in the same file, so losing a file, or the end of one, also removes the claim
//! that the records are complete.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use crossbeam_channel::{Receiver, Sender};
use lock_protocol::history::{Outage, RecordJson};
use serde::Serialize;

use super::Counts;
use super::files::{self, Coverage, OutageLine};
use crate::core::history::{Batch, Budget, DroppedRecords, HistoryEntry, LastActive};

/// Maximum span of a coverage line. The gap left by a crash begins at most this much too early.
const IDLE_SPAN_MS: u64 = 60_000;
/// The same for a span in which uses have ended.
const BUSY_SPAN_MS: u64 = 10_000;

#[derive(Debug)]
pub(super) enum Message {
    Batch(Batch),
    Outage(Outage),
    LastActive(LastActive),
    /// Asks for the coverage that has not been written yet.
    GetCoverage(Sender<Option<Coverage>>),
    /// Writes that coverage, and then answers like `GetCoverage`.
    Finish(Sender<Option<Coverage>>),
}

pub(super) struct Writer {
    dir: PathBuf,
    history_bytes: u64,
    counts: Arc<Counts>,
    budget: Budget,
    started_at: Instant,
    /// The time span since the last coverage line.
    open_span: Option<Coverage>,
    /// The file with that span's records.
    path: Option<PathBuf>,
    /// When the next coverage line is due.
    due_ms: u64,
    is_failing: bool,
}

impl Writer {
    pub(super) fn new(dir: PathBuf, history_bytes: u64, counts: Arc<Counts>) -> Writer {
        let budget = Budget::new(history_bytes);
        let began = Instant::now();
        Writer {
            dir,
            history_bytes,
            counts,
            budget,
            started_at: began,
            open_span: None,
            path: None,
            due_ms: 0,
            is_failing: false,
        }
    }

    pub(super) fn run(mut self, messages: &Receiver<Message>) {
        for message in messages {
            match message {
                Message::Batch(batch) => self.write(batch),
                Message::Outage(outage) => self.write_outage(outage),
                Message::LastActive(served) => {
                    if let Err(error) = files::write_served(&self.dir, served) {
                        tracing::debug!(%error, "cannot record when the cluster was last active");
                    }
                }
                Message::GetCoverage(reply) => drop(reply.send(self.open_span.clone())),
                Message::Finish(reply) => {
                    self.close_span();
                    drop(reply.send(self.open_span.clone()));
                }
            }
        }
    }

    /// Appends a batch's records, and extends the open span to the end of the batch. Closes the span if that is due.
    pub(super) fn write(&mut self, batch: Batch) {
        let Batch { start_ms, end_ms, entries: uses, mut dropped, segments } = batch;

        // A batch needs a new span if it is this process's first, or does not begin where the previous one ended.
        // Extending the old span would claim that the records for the time in between are complete.
        let continues_span = self.open_span.as_ref().is_some_and(|open| open.end_ms == start_ms);
        if !continues_span {
            self.close_span();
            // A crash can leave a damaged line, which makes a query treat the next span in the file as incomplete. An
            // empty span is therefore written first, so that the damage counts against that one. `close_span` then
            // opens the real span at `start_ms`.
            self.open_span = Some(Coverage::at(start_ms));
            self.close_span();
        }

        // The budget limits the write rate, so that a flood of records does not push older ones out of the files.
        let (lines, records) = self.encode_within_budget(uses, &mut dropped);
        // A dropped record marks its whole span as incomplete. If the open span is still complete, closing it first
        // keeps that mark away from the earlier records.
        if !dropped.is_empty() && self.open_span.as_ref().is_some_and(|open| open.dropped.is_empty()) {
            self.close_span();
        }

        let mut has_failed = false;
        if records > 0 {
            has_failed = !self.append(&lines, start_ms);
        }
        let counter = if has_failed { &self.counts.failed } else { &self.counts.written };
        counter.fetch_add(records, Relaxed);
        self.counts.dropped.fetch_add(dropped.count, Relaxed);

        let open = self.open_span.get_or_insert_default();
        open.end_ms = end_ms;
        open.failed |= has_failed;
        open.dropped.merge(&dropped);
        if records + dropped.count > 0 {
            self.due_ms = self.due_ms.min(open.start_ms + BUSY_SPAN_MS);
        }
        if end_ms >= self.due_ms {
            self.close_span();
        }

        // The segments map ops to wall-clock times. After a restart, they give the ongoing uses their start times.
        if let Some(segments) = segments
            && let Err(error) = files::write_clock(&self.dir, &segments)
        {
            tracing::debug!(%error, "cannot save the history's timestamps, so start times may be inaccurate after a \
                 restart (locks are not affected)");
        }
    }

    /// Returns the lines for the uses that fit in the budget, and how many there are. Adds the others to `dropped`.
    fn encode_within_budget(&mut self, uses: Vec<HistoryEntry>, dropped: &mut DroppedRecords) -> (Vec<u8>, u64) {
        let now_us = u64::try_from(self.started_at.elapsed().as_micros()).unwrap_or_default();
        let mut lines = Vec::new();
        let mut records = 0;
        for one in uses {
            let name = one.record.resource.name().clone();
            let write = |one: HistoryEntry| {
                push_line(&mut lines, &RecordJson::with_identity(one.record, one.owner.to_string()))
            };
            let had_room = self.budget.spend(one, now_us, write);
            if had_room {
                records += 1;
            } else {
                dropped.add(name.as_str());
            }
        }
        (lines, records)
    }

    /// Outages need no budget, because each one takes at least a second.
    pub(super) fn write_outage(&mut self, outage: Outage) {
        let mut line = Vec::new();
        push_line(&mut line, &OutageLine { outage });
        let is_written = self.append(&line, outage.end_ms);
        let counter = if is_written { &self.counts.written } else { &self.counts.failed };
        counter.fetch_add(1, Relaxed);
    }

    /// Writes the coverage line, and opens the next span at its end. If that fails, the span stays open.
    pub(super) fn close_span(&mut self) {
        let Some(mut open) = self.open_span.take() else { return };
        // An operator may have deleted the file.
        open.failed |= self.path.as_ref().is_some_and(|path| !path.exists());
        let mut line = Vec::new();
        push_line(&mut line, &open);
        self.due_ms = open.end_ms + IDLE_SPAN_MS;
        if self.append(&line, open.start_ms) {
            open = Coverage::at(open.end_ms);
            self.path = None;
        }
        self.open_span = Some(open);
    }

    /// Returns whether the lines were written.
    fn append(&mut self, lines: &[u8], start_ms: u64) -> bool {
        let path = self.path.get_or_insert_with(|| files::choose_file(&self.dir, self.history_bytes, start_ms));
        let result = files::append(&self.dir, self.history_bytes, path, lines);
        match (std::mem::replace(&mut self.is_failing, result.is_err()), result) {
            (false, Err(error)) => {
                tracing::warn!(
                    %error,
                    "cannot write to {}, so history records are being dropped (locks are not \
                     affected); check the disk's free space and the file's permissions",
                    path.display()
                )
            }
            (true, Ok(())) => tracing::info!("history records are being written again"),
            _ => {}
        }
        !self.is_failing
    }
}

/// Returns the length of the line.
fn push_line(lines: &mut Vec<u8>, value: &impl Serialize) -> usize {
    let before = lines.len();
    serde_json::to_writer(&mut *lines, value).expect("plain data can be written to memory");
    lines.push(b'\n');
    lines.len() - before
}
