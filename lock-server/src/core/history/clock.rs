//! Maps ops to the wall-clock time at which they were executed.
//!
//! A recent op gets the time of the first sample after it, and an older op gets its service time plus an offset.
//! Service time stands still during outages, so each outage starts a new segment with its own offset.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::Moment;

/// Maximum number of samples. They reach back further than the highest threshold, which is an hour.
const SAMPLES_MAX: usize = 1 << 16;
/// Maximum number of segments. The start of anything older than all of them is estimated.
const SEGMENTS_MAX: usize = 256;
/// Maximum error within a segment. Service time advances in steps of up to a second.
const TOLERANCE_MS: u64 = 1500;

/// A run of consecutive ops with about the same offset. Members persist segments, so the fields must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Segment {
    /// The op just before the segment's first op.
    after_op: u64,
    last_op: u64,
    /// Wall-clock time minus service time.
    offset_ms: i64,
}

/// The ops after `after_op`, up to `last_op`, were executed shortly before `at_ms`.
#[derive(Clone, Copy, Debug)]
struct Sample {
    after_op: u64,
    last_op: u64,
    at_ms: u64,
}

#[derive(Debug)]
pub(super) struct Clock {
    samples: VecDeque<Sample>,
    pub(super) segments: Vec<Segment>,
}

/// Wall-clock time minus service time.
pub(super) fn offset_ms(moment: Moment, now_ms: u64) -> i64 {
    now_ms.wrapping_sub(moment.service_us / 1000).cast_signed()
}

impl Clock {
    /// Creates a clock from the segments saved by an earlier process.
    pub(super) fn new(segments: Vec<Segment>) -> Clock {
        Clock { samples: VecDeque::new(), segments }
    }

    /// Records that the ops after `after_op`, up to `now.op`, have just been executed. The range may be empty.
    pub(super) fn advance(&mut self, after_op: u64, now: Moment, now_ms: u64) {
        // Op numbers go backwards if the cluster was recreated, and time goes backwards if the clock was set.
        if self.segments.last().is_some_and(|last| last.last_op > after_op) {
            self.segments.clear();
        }
        if self.samples.back().is_some_and(|last| last.at_ms > now_ms) {
            self.samples.clear();
        }

        let has_no_new_op = self.segments.last().is_some_and(|last| last.last_op == now.op);
        if has_no_new_op {
            return;
        }

        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(Sample { after_op, last_op: now.op, at_ms: now_ms });
        self.add_segment(Segment { after_op, last_op: now.op, offset_ms: offset_ms(now, now_ms) });
    }

    /// Extends the last segment if the new one follows it directly with about the same offset. Otherwise appends it.
    fn add_segment(&mut self, new: Segment) {
        if let Some(last) = self.segments.last_mut()
            && last.last_op == new.after_op
            && last.offset_ms.abs_diff(new.offset_ms) <= TOLERANCE_MS
        {
            last.last_op = new.last_op;
        } else {
            self.segments.push(new);
        }
        if self.segments.len() > SEGMENTS_MAX {
            self.segments.remove(0);
        }
    }

    /// Returns the time of an op, and whether it is an estimate. An estimate assumes that service time did not stand
    /// still between the op and the next segment. `None` for an op after the last sample.
    pub(super) fn time_of(&self, Moment { op, service_us }: Moment) -> Option<(u64, bool)> {
        let sample = self.samples.get(self.samples.partition_point(|sample| sample.last_op < op));
        if let Some(sample) = sample.filter(|sample| sample.after_op < op) {
            return Some((sample.at_ms, false));
        }
        let segment = self.segments.get(self.segments.partition_point(|segment| segment.last_op < op))?;
        Some(((service_us / 1000).saturating_add_signed(segment.offset_ms), op <= segment.after_op))
    }

    /// The last op that could have been executed by this time.
    pub(super) fn last_op_by(&self, time_ms: u64) -> u64 {
        match self.samples.get(self.samples.partition_point(|sample| sample.at_ms <= time_ms)) {
            Some(later) => later.after_op,
            None => self.segments.last().map_or(0, |last| last.last_op),
        }
    }
}
