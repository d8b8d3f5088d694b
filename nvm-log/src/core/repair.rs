//! Repairs a damaged log, from another member or from memory.
//!
//! A crash during a repair leaves either the damaged log or the repaired one. The repair is appended at the tail, where
//! no frame links to it, and once it is durable, a single control record adds a bridge to it. Until that record is
//! durable, the damage and all intact frames after it are unchanged.

use crate::core::control::BRIDGES_MAX;
use crate::core::layout::LINE;
use crate::core::log_reader::LogEnd;
use crate::medium::Medium;
use crate::{Error, Frame, Store};

/// Damage that an open store has detected but that has not been repaired yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Damage {
    /// First op that may be missing.
    pub(crate) first_op: u64,
    /// Last op of the log, as far as it is known.
    pub(crate) last_op: u64,
    /// Position of the first damaged frame. `None` if the damage was found while opening the store, in which case it
    /// starts after the last frame in the log buffer's index.
    pub(crate) position: Option<u64>,
}

impl Damage {
    pub(crate) fn found(ending: &LogEnd) -> Option<Damage> {
        let LogEnd::Corrupt(ranges, last_op) = ending else { return None };
        let first_op = ranges.first().map(|range| *range.start())?;
        Some(Damage { first_op, last_op: *last_op, position: None })
    }
}

impl<M: Medium> Store<M> {
    /// Replaces the log from the first damaged op onwards with these frames, which contain the missing ops and all
    /// later ones. The result is durable on return, and a crash before then leaves the damaged log unchanged. An empty
    /// `suffix` truncates the log before the damage.
    ///
    /// # Errors
    /// - [`Error::OutOfRange`]: there is no damage, or the frames begin after its first op, or
    ///   before the log.
    /// - [`Error::NotContiguous`]: the frames have a gap, or do not follow the log by op and view. In the second case,
    ///   earlier ops are stale too, so retry from an earlier op.
    /// - [`Error::Full`]: the log buffer has no room for the repair. Install a snapshot instead.
    ///
    /// None of these errors changes the log.
    pub fn repair(&mut self, suffix: &[Frame]) -> Result<(), Error> {
        self.check()?;
        let (damage, keep, need_bytes) = self.check_repair(suffix)?;
        self.ensure_write_limit(need_bytes)?;

        let position = damage.position.unwrap_or(self.log.tail());
        let bridge = self.log.bridge_to_tail(position, keep);
        let appended = self.append_repair(keep, suffix);
        self.poison_on_io(appended)?;

        // The new bridge also bypasses all bridges that begin at or after its start.
        self.record.bridges.retain(|older| older.from < bridge.from);
        self.record.bridges.push(bridge);
        self.damage = None;
        self.control_pending = true;
        self.flush()
    }

    fn append_repair(&mut self, keep: u64, suffix: &[Frame]) -> Result<(), Error> {
        if self.log.last().1 > keep {
            self.log.truncate_after(&mut self.media.store, keep)?;
        }
        suffix.iter().try_for_each(|frame| self.log.append(&mut self.media.store, frame))
    }

    /// Checks that `suffix` can replace the damaged part of the log, failing with the same errors as [`Store::repair`].
    /// Returns the damage, the last op to keep, and the bytes that the repair needs.
    fn check_repair(&self, suffix: &[Frame]) -> Result<(Damage, u64, u64), Error> {
        let (_, op_before_log) = self.log.floor();
        let low = op_before_log + 1;
        let Some(damage) = self.current_damage() else {
            let op = suffix.first().map_or(0, |frame| frame.first_op);
            return Err(Error::OutOfRange { doing: "repair from", op, low, high: 0 });
        };

        // The repair must begin within the log, and must leave no damaged op before it.
        let first_op = suffix.first().map_or(damage.first_op, |frame| frame.first_op);
        let out_of_range = Error::OutOfRange { doing: "repair from", op: first_op, low, high: damage.first_op };
        if !(low..=damage.first_op).contains(&first_op) {
            return Err(out_of_range);
        }
        let keep = first_op - 1;
        let last_kept = self.log.viewstamp_at(keep).ok_or(out_of_range)?;

        let need_bytes = self.check_suffix(last_kept, suffix)?;
        let has_room_for_bridge = self.record.bridges.len() < BRIDGES_MAX;
        if need_bytes > self.log.free_bytes() || !has_room_for_bridge {
            return Err(Error::Full { need_bytes, free_bytes: self.log.free_bytes() });
        }
        Ok((damage, keep, need_bytes))
    }

    /// The unrepaired damage, with the first op that depends on the damaged frames. A truncation since the damage was
    /// found may have lowered that op.
    fn current_damage(&self) -> Option<Damage> {
        let mut damage = self.damage?;
        if let Some(position) = damage.position {
            damage.first_op = damage.first_op.min(self.log.last_op_unaffected_from(position) + 1);
        }
        Some(damage)
    }

    /// Checks that the frames are contiguous and follow the op whose view and number are `last`. Returns the bytes
    /// needed to append them.
    fn check_suffix(&self, mut last: (u64, u64), suffix: &[Frame]) -> Result<u64, Error> {
        // The repair may begin with a truncation, whose frame takes one cache line.
        let mut tail = self.log.tail() + LINE;
        for frame in suffix {
            let Frame { first_op, count, previous, .. } = *frame;
            let has_valid_count = count > 0 && first_op.checked_add(u64::from(count)).is_some();
            if !has_valid_count || previous != last || first_op != last.1 + 1 {
                return Err(Error::NotContiguous { first_op, count, previous_op: previous.1, last_op: last.1 });
            }
            tail += self.log.bytes_needed_at(tail, frame)?;
            last = (frame.view, frame.last_op());
        }
        Ok(tail - self.log.tail())
    }
}
