//! Damaged logs: supplying entries to a member that has lost some, and repairing this member's own store while it runs.
//!
//! # Why it is safe
//!
//! - *Any member may supply entries.* Two logs that share a viewstamp are identical up to it, so a log that holds the
//!   viewstamp at the end of a gap also holds the lost entries, committed or not.
//! - *A primary does not count the requester when it reports that it is serving*, so a member abandons its damaged
//!   store only if a majority is serving without it.
//! - *A running member has its log and snapshot in memory*, so it can rewrite damaged parts, and no promise is in
//!   doubt. If the damaged part of the log has already been released, or was skipped at startup, the next snapshot
//!   frees its space.

use std::sync::Arc;

use super::Replica;
use super::roles::Role;
use crate::core::limits::MESSAGE_MAX_BYTES;
use crate::{Damage, Entry, MemberId, Message, Micros, Output, Record, StateMachine, Viewstamp};

impl<M: StateMachine> Replica<M> {
    /// Answers a member that has lost the entries between two viewstamps.
    pub(super) fn on_fetch_lost(
        &mut self,
        now: Micros,
        from: MemberId,
        after: Viewstamp,
        upto: Option<Viewstamp>,
        out: &mut Output,
    ) {
        if self.view().is_none() {
            return;
        }
        if upto.is_some() && self.log.needs_skipped_for(after) {
            out.needs_skipped = true;
            return;
        }
        let (previous, entries) =
            upto.and_then(|upto| self.entries_for_gap(after, upto)).unwrap_or((after, Vec::new()));
        let serves = self.serves_without(now, from);
        self.send(from, Message::Kept { upto, previous, entries, serves }, out);
        // The sender may know only an old view, so send it the latest one to show which members it can ask.
        self.send_last_view(from, out);
    }

    /// The first entries for a gap from `after` to `upto` in another log. They start earlier if the logs differ before
    /// the gap. Returns `None` if this log does not hold `upto`.
    fn entries_for_gap(&self, after: Viewstamp, upto: Viewstamp) -> Option<(Viewstamp, Vec<Arc<Entry>>)> {
        if !self.log.contains(upto) {
            return None;
        }
        let previous = if self.log.contains(after) { after } else { self.log.floor(after)? };
        let mut entries = self.log.after(previous, self.cap_to_log_size(MESSAGE_MAX_BYTES));
        entries.retain(|entry| entry.viewstamp <= upto);
        Some((previous, entries))
    }

    /// Whether this member is the active primary, and is in contact with a majority that excludes `member`.
    fn serves_without(&self, now: Micros, member: MemberId) -> bool {
        let (Some(view), Role::Primary(primary)) = (self.view(), &self.role) else { return false };
        let suspect = self.settings.timing.suspect;
        let others = view.in_sync().filter(|slot| slot.member != member && slot.member != self.identity.member);
        let in_contact = others.filter(|slot| primary.has_heard(slot.member, now, suspect)).count();
        primary.is_serving && 1 + in_contact >= view.majority()
    }

    /// Rewrites a damaged part of the log or the snapshot.
    pub(super) fn on_damaged(&mut self, damage: Damage, out: &mut Output) {
        match damage {
            // The next snapshot frees the damaged part. Skipped entries need not wait for it, because the disk may have
            // no room for one, and the store cannot repair later entries while they remain.
            Damage::Log { op } if !self.log.can_rewrite(op) => {
                if self.log.has_skipped() {
                    self.release_covered(out);
                }
                self.request_snapshot();
            }
            Damage::Log { op } => {
                let entries = self.log.from(op);
                let bytes: usize = entries.iter().map(|entry| entry.size_bytes()).sum();
                if self.log.bytes() + bytes > self.settings.log_capacity_bytes / 2 {
                    // The log has no room for a second copy of the entries. The next snapshot
                    // repairs it.
                    self.request_snapshot();
                } else if !entries.is_empty() {
                    self.log.add_dead(bytes as u64);
                    self.persist(Record::Repair { entries }, out);
                }
            }
            // A snapshot that is under way replaces the damaged one.
            Damage::Snapshot if !self.snapshots.is_under_way() => {
                if let Some(image) = self.snapshots.newest() {
                    let image = Arc::clone(image);
                    self.persist(Record::Snapshot { image, release: 0 }, out);
                }
            }
            Damage::Snapshot => {}
        }
    }
}
