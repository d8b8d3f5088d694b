//! Collects finished uses from the machine several times a second, and gives them wall-clock times.
//!
//! A *use* is a hold, wait or run. An op gets the time of the first sample after it, which is only accurate while the
//! member executes ops at about the same time as the primary. Any other period is a *gap*, whose uses are not recorded.
//!
//! Service time is the replicated time in which leases are measured, and it stands still during an outage. For older
//! ops, the clock converts it to wall-clock time. A *segment* is a run of consecutive ops with about the same offset.

use lock_protocol::Resource;
use lock_protocol::history::{Ended, HistoryQuery, Kind, Selection};

use super::clock::{Clock, Segment, offset_ms};
use super::{DroppedRecords, HistoryEntry, Moment};
use crate::core::machine::Machine;

/// Sampling interval, and therefore the typical error of a timestamp.
pub(crate) const SAMPLE_INTERVAL_MS: u64 = 100;
/// Longest interval between samples that does not create a gap. A normal failover is shorter.
const PAUSE_MAX_MS: u64 = 5000;
/// A backup whose service time has gained this much on wall-clock time must be executing old ops.
const GAIN_MAX_MS: i64 = 3000;
/// How long a backup must keep pace after a gap before it resumes recording.
const SETTLE_MS: u64 = 2000;

/// What a member knows about its place in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ObservedRole {
    /// It is the active primary, so its ops are new.
    Primary,
    /// It has caught up since it started, and is in contact with an active primary.
    Backup,
    /// It may be missing ops.
    Behind,
}

/// The uses that ended in a span of time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Batch {
    pub(crate) start_ms: u64,
    pub(crate) end_ms: u64,
    pub(crate) entries: Vec<HistoryEntry>,
    pub(crate) dropped: DroppedRecords,
    /// The state that the next process needs for [`Sampler::new`], if it has changed.
    pub(crate) segments: Option<Vec<Segment>>,
}

#[derive(Clone, Copy, Debug)]
struct PreviousSample {
    op: u64,
    at_ms: u64,
    /// Largest offset between wall-clock time and service time since the last gap.
    offset_ms: i64,
    /// When a backup starts recording.
    records_from_ms: u64,
}

#[derive(Debug)]
pub(crate) struct Sampler {
    threshold_ms: u64,
    clock: Clock,
    previous: Option<PreviousSample>,
    /// Whether the machine has installed a snapshot since the previous sample.
    has_installed_snapshot: bool,
    /// Last time at which the machine was known to be up to date.
    up_to_date_ms: Option<u64>,
}

impl Sampler {
    pub(crate) fn new(machine: &mut Machine, threshold_ms: u64, segments: Vec<Segment>) -> Sampler {
        let mut sampler = Sampler {
            threshold_ms,
            clock: Clock::new(segments),
            previous: None,
            has_installed_snapshot: false,
            up_to_date_ms: None,
        };
        sampler.on_snapshot_installed(machine);
        sampler
    }

    /// Called after the machine has installed a snapshot.
    pub(crate) fn on_snapshot_installed(&mut self, machine: &mut Machine) {
        self.has_installed_snapshot = true;
        // The age of replayed ops is unknown. They produce no records, but still identify the blockers of waits.
        machine.record_history(u64::MAX);
    }

    /// Returns the uses since the previous sample. Returns an empty span when a gap ends, and `None`
    /// while the member cannot tell when ops happened.
    pub(crate) fn sample(&mut self, machine: &mut Machine, role: ObservedRole, now_ms: u64) -> Option<Batch> {
        let batch = if role == ObservedRole::Behind { None } else { self.take_batch(machine, role, now_ms) };

        // The machine has no clock, so the threshold for long uses is passed as a limit on the op at which they began.
        // The limit applies until the next sample, so it looks one interval ahead.
        let age_ms = self.threshold_ms.saturating_sub(SAMPLE_INTERVAL_MS);
        let is_known = self.up_to_date_ms.is_some_and(|current_ms| now_ms < current_ms + age_ms);
        machine.record_history(if is_known { self.clock.last_op_by(now_ms.saturating_sub(age_ms)) } else { u64::MAX });
        batch
    }

    /// [`Sampler::sample`] for a member that is not behind. During a gap, it still takes the finished uses from the
    /// machine, but discards them.
    fn take_batch(&mut self, machine: &mut Machine, role: ObservedRole, now_ms: u64) -> Option<Batch> {
        let (uses, dropped) = machine.take_history_entries();
        let now = machine.moment();
        let offset_ms = offset_ms(now, now_ms);
        let unbroken = self.previous_without_gap(offset_ms, now_ms);
        self.has_installed_snapshot = false;

        // `records_from_ms` is when the member starts recording. After a gap, a backup may still be executing old ops,
        // so it waits for `SETTLE_MS`. A primary does not need to wait, and neither does a backup at its first sample,
        // because it has just caught up.
        let records_from_ms = if role == ObservedRole::Primary || self.previous.is_none() {
            0
        } else if let Some(previous) = unbroken {
            previous.records_from_ms
        } else {
            now_ms + SETTLE_MS
        };
        // The offset is wall-clock time minus service time, so it falls while a backup executes old ops. Comparing with
        // its maximum also detects a fall that is spread over many samples.
        let greatest_offset_ms = unbroken.map_or(offset_ms, |previous| previous.offset_ms.max(offset_ms));
        self.previous =
            Some(PreviousSample { op: now.op, at_ms: now_ms, offset_ms: greatest_offset_ms, records_from_ms });
        if now_ms < records_from_ms {
            return None;
        }
        self.up_to_date_ms = Some(now_ms);

        match unbroken {
            // The member was also recording at the previous sample, so all ops since then are new.
            Some(previous) if previous.at_ms >= previous.records_from_ms => {
                // The ops after `previous.op` get the time `now_ms`.
                self.clock.advance(previous.op, now, now_ms);
                let uses = uses.into_iter().filter_map(|ended| self.with_timestamps(ended, now_ms)).collect();
                let segments = if now.op > previous.op { Some(self.clock.segments.clone()) } else { None };
                Some(Batch { start_ms: previous.at_ms, end_ms: now_ms, entries: uses, dropped, segments })
            }
            // A gap ends here. The times of its ops are unknown, so the clock skips them.
            _ => {
                self.clock.advance(now.op, now, now_ms);
                Some(Batch { start_ms: now_ms, end_ms: now_ms, ..Batch::default() })
            }
        }
    }

    /// Returns the previous sample, unless there has been a gap since. `offset_ms` is wall-clock time minus service
    /// time.
    fn previous_without_gap(&self, offset_ms: i64, now_ms: u64) -> Option<PreviousSample> {
        let previous = self.previous?;
        let was_clock_set_back = now_ms < previous.at_ms;
        let was_paused = now_ms.saturating_sub(previous.at_ms) > PAUSE_MAX_MS;
        let executes_old_ops = previous.offset_ms.saturating_sub(offset_ms) > GAIN_MAX_MS;
        if was_clock_set_back || was_paused || executes_old_ops || self.has_installed_snapshot {
            return None;
        }
        Some(previous)
    }

    /// Fills in the timestamps. Returns `None` for a use that is too short to record.
    fn with_timestamps(&self, mut one: HistoryEntry, end_ms: u64) -> Option<HistoryEntry> {
        let (start_ms, is_estimated) = self.clock.time_of(one.start)?;
        let record = &mut one.record;
        record.start_ms = start_ms.min(end_ms);
        record.is_start_estimated = is_estimated;
        record.end_ms = end_ms;
        let is_loss = record.kind == Kind::Hold && matches!(record.outcome, Ended::Lost | Ended::Forced);
        let is_long = record.duration_ms() + SAMPLE_INTERVAL_MS / 2 >= self.threshold_ms;
        (is_long || is_loss || record.kind == Kind::Run).then_some(one)
    }

    /// One slice of the ongoing uses that match the selection; see [`Machine::ongoing_history_entries`]. Their end time
    /// is when this member was last up to date.
    pub(crate) fn ongoing(
        &self,
        machine: &Machine,
        query: &HistoryQuery,
        after: Option<Resource>,
        selection: &Selection,
    ) -> (Vec<HistoryEntry>, Option<Resource>) {
        let Some(end_ms) = self.up_to_date_ms else { return (Vec::new(), None) };
        let wants = |kind, start: Moment| {
            self.clock.time_of(start).is_some_and(|(start_ms, _)| selection.wants(kind, start_ms, end_ms))
        };
        let (uses, next) = machine.ongoing_history_entries(query, after, &wants);
        (uses.into_iter().filter_map(|one| self.with_timestamps(one, end_ms)).collect(), next)
    }
}
