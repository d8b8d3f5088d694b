//! Normal operation: the primary appends entries, the members acknowledge them, and a majority
//! commits them.
//!
//! A *viewstamp* identifies an entry by its view and its last op. The *barrier* is the first entry of a view. The
//! *base* of a log is the viewstamp before its first entry. `log.floor(v)` is the log's highest viewstamp whose view
//! and op are not above those of `v`.
//!
//! The primary keeps a [`Progress`] for each other member, with the last viewstamps that were `sent`
//! and `acked`. A member answers with a *mismatch* if the entries do not continue its log. The primary
//! then tries again from an earlier viewstamp, the *probe*.
//!
//! The *suspect time* is how long a member can be silent before it is suspected to be down.
//!
//! A member computes an acknowledgement when data becomes durable, because one that was queued with the write could
//! outlive the view in which it was true. Uncommitted entries are limited to a fraction of the log, because a member
//! that was stopped could otherwise find more entries waiting than its log can hold.
//!
//! # Why it is safe
//!
//! - *An acknowledgement is true* (S3). A backup acknowledges its log only as far as it is durable and verified. The
//!   log is verified up to a viewstamp if an `Append` message in this view showed that it matches the primary's up to
//!   there. Entries above that viewstamp may be left over from an older view, and the primary must not count them.
//! - *A commit is final* (S3). [`advance_commit`](Replica::advance_commit) applies the commit rule. Acknowledgements
//!   from syncing members and learners do not count towards it.
//! - *Verified entries are never removed.* A backup removes entries only from the first one that
//!   differs from the primary's log. Executed entries are committed, so they cannot differ. If one
//!   does, the member stops.
//! - *Each op number is assigned once per view* (S8). Only this file assigns them, and only for a primary that entered
//!   the view in this run.

use std::sync::Arc;

use super::catch_up::is_snapshot_smaller;
use super::pace::Backoff;
use super::roles::{Command, Primary, Progress, Role};
use super::{Replica, rule};
use crate::core::limits::{
    BATCH_MAX_BYTES, BATCH_MAX_OPS, COMMAND_MAX_BYTES, MESSAGE_MAX_BYTES, WAITING_MAX_COMMANDS, WINDOW_ENTRIES,
};
use crate::{
    Entry, MemberId, Message, Micros, Output, Payload, Record, Rejection, StateMachine, Tag, Timing, Viewstamp,
};

/// Whether a log has room for client commands. A quarter of it is reserved for urgent commands, barriers, and whatever
/// arrives while a snapshot is being written.
pub(super) fn has_room(log_bytes: usize, capacity_bytes: usize) -> bool {
    log_bytes <= capacity_bytes / 4 * 3
}

impl<M: StateMachine> Replica<M> {
    /// Queues a command for the next entry, or rejects it. An urgent command is accepted even if the queue is full or
    /// the log has only its reserve left.
    pub(super) fn on_submit(&mut self, tag: Tag, command: Vec<u8>, urgent: bool, out: &mut Output) {
        let is_log_full = !self.has_room();
        let primary = match &mut self.role {
            Role::Primary(primary) if primary.is_serving => primary,
            _ => return out.answers.push((tag, Err(self.refusal()))),
        };

        let is_queue_full = primary.waiting.len() + primary.urgent.len() >= WAITING_MAX_COMMANDS;
        let is_overloaded = is_queue_full || is_log_full;
        if command.len() > COMMAND_MAX_BYTES || (is_overloaded && !urgent) {
            return out.answers.push((tag, Err(Rejection::Busy)));
        }

        let queue = if urgent { &mut primary.urgent } else { &mut primary.waiting };
        queue.push_back(Command { tag, bytes: command });
    }

    pub(super) fn has_room(&self) -> bool {
        has_room(self.log.bytes(), self.settings.log_capacity_bytes)
    }

    /// Whether the log has room for urgent commands. Its last eighth is reserved for barriers and
    /// truncations, and the other members would not accept more either.
    fn has_room_for_urgent(&self) -> bool {
        self.log.bytes() <= self.settings.log_capacity_bytes / 32 * 28
    }

    /// Whether more entries may be added without waiting for commits. Committed entries can be replaced by a snapshot,
    /// but all others must fit in the log.
    fn has_window_space(&self) -> bool {
        let uncommitted_bytes = self.log.bytes_between(self.log.commit().op, self.log.last().op);
        uncommitted_bytes <= self.settings.log_capacity_bytes as u64 / 4
    }

    /// Whether an entry from another member may be added to the log.
    ///
    /// An eighth of the capacity is reserved for truncations, this member's own barrier, and the gap at the end of the
    /// log buffer. Normally a snapshot frees space, but if nothing new is committed, as after a restart, there is no
    /// snapshot to take. The entry may then use part of the reserve, because it may be the barrier that allows the next
    /// commit.
    fn has_room_for(&self, entry: &Entry) -> bool {
        let used_bytes = self.log.bytes() + entry.size_bytes();
        let room_bytes = self.settings.log_capacity_bytes;
        let is_room_coming = self.snapshots.is_under_way() || self.log.commit() > self.snapshots.covered_upto();
        used_bytes <= room_bytes / 8 * 7 || (!is_room_coming && used_bytes <= room_bytes / 32 * 29)
    }

    /// Caps the size of a batch or message when the log is small, so that no log grows by much in one step.
    pub(super) fn cap_to_log_size(&self, bytes: usize) -> usize {
        bytes.min(self.settings.log_capacity_bytes / 16)
    }

    /// Batches the waiting commands into entries and sends them, until [`WINDOW_ENTRIES`] entries are uncommitted or
    /// the log has no room.
    pub(super) fn form_batches(&mut self, now: Micros, out: &mut Output) {
        let view = self.view_number();
        let batch_max_bytes = self.cap_to_log_size(BATCH_MAX_BYTES);
        let mut formed = false;
        loop {
            let in_flight = self.log.count_after(self.log.commit().op);
            let previous = self.log.last();
            // Ordinary commands wait while the log is nearly full, or while too many of its bytes are uncommitted.
            let only_urgent = !self.has_room() || !self.has_window_space();
            let has_reserve = self.has_room_for_urgent();
            let Role::Primary(primary) = &mut self.role else { return };
            if !primary.is_serving || in_flight >= WINDOW_ENTRIES || !has_reserve {
                break;
            }

            let commands = primary.take_batch(previous.op, batch_max_bytes, only_urgent);
            if commands.is_empty() {
                break;
            }
            if in_flight == 0 {
                // The wait for a commit starts here. The idle time before it must not count as a stall.
                primary.last_progress_at = now;
            }

            let viewstamp = Viewstamp { view, op: previous.op + commands.len() as u64 };
            self.append(Arc::new(Entry { viewstamp, previous, payload: Payload::Batch(commands) }), out);
            // Verified means matching the primary's log, so the primary's own entry is verified immediately.
            self.log.verify(viewstamp);
            formed = true;
        }
        if formed {
            self.send_appends(now, out);
        }
    }

    /// Sends each member the entries that it has not been sent yet, up to its limit of unacknowledged messages.
    pub(super) fn send_appends(&mut self, now: Micros, out: &mut Output) {
        let view = self.view_number();
        let commit = self.log.commit();
        let message_max_bytes = self.cap_to_log_size(MESSAGE_MAX_BYTES);
        let Role::Primary(primary) = &mut self.role else { return };
        if primary.barrier().is_none() {
            return; // This log is not yet the one from which the view starts (S4).
        }
        for (member, progress) in &mut primary.progress {
            let fetches_snapshot = now < progress.fetches_until;
            if fetches_snapshot {
                continue;
            }

            // If this log does not contain `sent`, the member needs a snapshot. `retransmit_appends` offers it.
            while progress.sent < self.log.last() && progress.has_room() && self.log.contains(progress.sent) {
                let previous = progress.sent;
                let entries = self.log.after(previous, message_max_bytes);
                let Some(last) = entries.last() else { break };
                let bytes = entries.iter().map(|entry| entry.size_bytes()).sum();
                progress.note_sent(now, last.viewstamp, bytes);

                // S2: the message waits until this member has durably entered the view.
                let message = Message::Append { view, previous, entries, commit };
                out.send.push(crate::Send { to: *member, after: self.records.entered(), message });
                if progress.probe.is_some() {
                    // The probe is only a guess at where the logs agree. If it is wrong, the member would reject all
                    // following messages too, so each call sends only one.
                    break;
                }
            }
        }
    }

    /// Resends entries that a member has not acknowledged in time. Offers a snapshot instead if this log lacks those
    /// entries, or if the snapshot is smaller.
    pub(super) fn retransmit_appends(&mut self, now: Micros, out: &mut Output) {
        let Timing { retransmit, suspect, .. } = self.settings.timing;
        let Role::Primary(primary) = &mut self.role else { return };
        // A new primary may first have to fetch a better log (S4). It adds its barrier only after that.
        if primary.barrier().is_none() {
            return;
        }

        let mut need_snapshot = Vec::new();
        for (member, progress) in &mut primary.progress {
            let is_up = progress.was_heard(now, suspect);
            if !is_up {
                // The backoff protects a slow member. A member that is down needs the entries as soon as it is back.
                progress.backoff = Backoff::default();
            }

            let has_everything = progress.acked >= self.log.last();
            let may_still_answer = now < progress.last_progress_at + progress.backoff.interval(retransmit);
            let fetches_snapshot = now < progress.fetches_until;
            if has_everything || may_still_answer || fetches_snapshot {
                continue;
            }

            progress.rewind(now);
            if self.log.needs_skipped_for(progress.sent) {
                out.needs_skipped = true;
                continue;
            }
            if is_up {
                // The interval doubles, so that duplicates do not saturate a slow link.
                progress.backoff.on_retransmitted();
            }
            if !self.log.contains(progress.sent)
                || is_snapshot_smaller(self.snapshots.newest(), &self.state, &self.log, progress.sent)
            {
                need_snapshot.push(*member);
            }
        }

        for member in need_snapshot {
            self.offer_snapshot(now, member, out);
        }
        self.send_appends(now, out);
    }

    /// Handles entries from the primary on a backup. Adds them after `previous`, executes the log up to `commit`, and
    /// acknowledges what is durable. Answers with a mismatch if this log lacks `previous`.
    pub(super) fn on_append(
        &mut self,
        now: Micros,
        from: MemberId,
        previous: Viewstamp,
        entries: Vec<Arc<Entry>>,
        commit: Viewstamp,
        out: &mut Output,
    ) {
        if !self.is_primary_of_view(from) || !matches!(self.role, Role::Backup(_)) {
            return;
        }
        self.hear_primary(now);

        // The ops up to this log's base are committed, and none has a later view than the base. If the primary has such
        // an op with a later view, the cluster has lost the committed one and reused its number.
        let base = self.log.base();
        let mut theirs = entries.iter().map(|entry| entry.viewstamp).chain([previous]);
        if let Some(conflicting) = theirs.find(|theirs| theirs.view > base.view && theirs.op <= base.op) {
            return self.fail_for_lost_entries(conflicting, out);
        }

        // A `previous` at or below the base is not a mismatch, because those entries are committed, so both logs agree
        // on them.
        if !self.log.contains(previous) && previous.op > base.op {
            let view = self.view_number();
            // The primary chooses its next probe from `have`. Without a floor, the logs may differ from the start.
            let have = self.log.floor(previous).unwrap_or_default();
            return self.send(from, Message::Mismatch { view, refused: previous, have }, out);
        }

        // Both logs agree up to `previous`. Given the checks above, clamping to this log's end is only a safeguard.
        self.log.verify(previous.min(self.log.last()));
        // First execute what this log already holds, so that a full log can take a snapshot before it grows.
        self.learn_commit(commit, out);

        let Some(reached) = self.take_entries(previous, &entries, out) else { return };
        self.log.verify(reached);
        self.learn_commit(commit, out);
        self.acknowledge(out);
    }

    /// Adds entries that follow a viewstamp in this log. It skips those that the log already holds, truncates the log
    /// at the first difference, and appends while there is room. The primary resends the rest.
    ///
    /// Returns the last viewstamp up to which the log matches the sender's, or `None` if the entries are not contiguous
    /// or contradict an executed entry.
    pub(super) fn take_entries(
        &mut self,
        previous: Viewstamp,
        entries: &[Arc<Entry>],
        out: &mut Output,
    ) -> Option<Viewstamp> {
        let mut reached = previous.min(self.log.last());
        let base = self.log.base();
        for entry in entries {
            if entry.viewstamp.op <= base.op {
                // A snapshot covers these ops. They are committed, so they are the same in both logs.
                reached = reached.max(base.min(entry.viewstamp));
                continue;
            }
            if !entry.is_sound() || !self.log.contains(entry.previous) || entry.viewstamp.view > self.view_number() {
                return None;
            }

            // Entries with the same viewstamp are the same (S8).
            let own_next = self.log.next(entry.previous).map(|next| next.viewstamp);
            if own_next != Some(entry.viewstamp) {
                if own_next.is_some() {
                    self.cut_after(entry.previous, entry.viewstamp, out)?;
                }
                if !self.has_room_for(entry) {
                    break;
                }
                self.append(Arc::clone(entry), out);
            }
            reached = entry.viewstamp;
        }
        Some(reached)
    }

    /// Removes the entries above a viewstamp, because the primary's log has different ones there. If any of them has
    /// been executed, stops the member instead and returns `None`.
    fn cut_after(&mut self, viewstamp: Viewstamp, conflicting: Viewstamp, out: &mut Output) -> Option<()> {
        if viewstamp.op < self.state.executed().op {
            self.fail_for_lost_entries(conflicting, out);
            return None;
        }
        self.log.truncate_after(viewstamp);
        self.persist(Record::TruncateAfter { op: viewstamp.op }, out);
        Some(())
    }

    fn fail_for_lost_entries(&self, conflicting: Viewstamp, out: &mut Output) {
        let line = format!(
            "committed entries are lost, probably because another member started from an older copy of its data; \
             check the data that the locks protect, keep this directory, and start this member with an empty one \
             (entry {conflicting} contradicts the entries executed up to {})",
            self.state.executed()
        );
        out.has_lost_entries = true;
        self.fail(line, out);
    }

    /// Acknowledges the log to the primary, if there is more to acknowledge than last time.
    pub(super) fn acknowledge(&mut self, out: &mut Output) {
        let promise = self.log.acknowledgeable();
        let Some(primary) = self.view().map(|view| view.primary) else { return };
        let Role::Backup(backup) = &mut self.role else { return };
        if promise > backup.acknowledged {
            self.send_ack(primary, out);
        }
    }

    pub(super) fn send_ack(&mut self, to: MemberId, out: &mut Output) {
        let view = self.view_number();
        let verified = self.log.acknowledgeable();
        self.assert_may_acknowledge(verified);
        if let Role::Backup(backup) = &mut self.role {
            backup.acknowledged = backup.acknowledged.max(verified);
        }
        let executed = if self.is_witness() { (0, 0) } else { self.state.last_hash().unwrap_or_default() };
        self.send(to, Message::Ack { view, verified, executed }, out);
    }

    /// Handles a member's acknowledgement of the log up to `verified`. If that is more than before, the primary commits
    /// and sends what it can. `executed` is the member's last executed op, with the hash of its state (S9).
    pub(super) fn on_ack(
        &mut self,
        now: Micros,
        from: MemberId,
        verified: Viewstamp,
        executed: (u64, u64),
        out: &mut Output,
    ) {
        let last = self.log.last();
        let view = self.view_number();
        let commit = self.log.commit();
        let Role::Primary(primary) = &mut self.role else { return };
        let Some(progress) = primary.progress.get_mut(&from) else { return };
        progress.heard_at = now;

        if verified > last {
            return; // Impossible in this view: only this member adds entries.
        }
        // A member begins a view with its executed entries counted as verified, without a comparison. This log can lack
        // them if the cluster has lost committed entries, for example after starting from an old copy of a data
        // directory.
        if let Some(nearest_own) = self.log.floor(verified)
            && nearest_own != verified
        {
            // This log has another entry in place of `verified`. The member stops when it receives that entry.
            let entries = self.log.next(nearest_own).into_iter().cloned().collect();
            return self.send(from, Message::Append { view, previous: nearest_own, entries, commit }, out);
        }

        if verified >= progress.acked {
            // `mismatches` counts mismatches that suggest that the member has lost acknowledged entries. It still has
            // these entries, so those mismatches were just late messages.
            progress.mismatches = 0;
        }
        if verified > progress.acked {
            progress.note_acknowledged(now, verified, last);
            // The member can hold more than it was sent, for example after it has installed a snapshot. Sending also
            // continues from `verified` if this log lacks `sent`, because no entry could follow that.
            if progress.sent < verified || !self.log.contains(progress.sent) {
                progress.sent = verified;
            }
            // If commits have to wait for a member that is catching up, its progress keeps the primary from stepping
            // down.
            self.note_syncing_progress(now, from);
            self.advance_commit(now, out);
            self.send_appends(now, out);
        } else if verified < progress.acked {
            // A restarted member must verify its log again before it can execute it. An empty `Append` verifies the log
            // up to `acked`. If the member has lost that part, it answers with a mismatch.
            let previous = progress.acked;
            self.send(from, Message::Append { view, previous, entries: Vec::new(), commit }, out);
        }
        self.compare_with_backup(now, from, executed);
    }

    /// The last viewstamp that a member has acknowledged in this view. For this member itself, the last
    /// viewstamp that it holds.
    pub(super) fn acknowledged_by(&self, member: MemberId) -> Viewstamp {
        if member == self.identity.member {
            return self.log.held();
        }
        let Role::Primary(primary) = &self.role else { return Viewstamp::default() };
        primary.progress.get(&member).map_or(Viewstamp::default(), |other| other.acked)
    }

    /// S3: commits what has been acknowledged in this view by in-sync members that form a majority of all voters.
    pub(super) fn advance_commit(&mut self, now: Micros, out: &mut Output) {
        let (Some(view), Role::Primary(primary)) = (self.view(), &self.role) else { return };
        let Some(barrier) = primary.barrier() else { return };
        let committed = rule::committed(view, barrier, |member| self.acknowledged_by(member));
        if let Some(committed) = committed
            && committed > self.log.commit()
        {
            self.assert_may_commit(view, barrier, committed);
            self.log.commit_upto(committed);
            if let Role::Primary(primary) = &mut self.role {
                primary.last_progress_at = now;
            }
            self.execute(out);
        }
    }

    /// Executes what the primary has committed, up to `commit`, but only the part that this member
    /// has verified (S9).
    pub(super) fn learn_commit(&mut self, commit: Viewstamp, out: &mut Output) {
        let upto = commit.min(self.log.verified());
        self.assert_may_execute(upto);
        self.execute_committed(upto, out);
    }

    /// Executes the log up to a committed viewstamp.
    pub(super) fn execute_committed(&mut self, known: Viewstamp, out: &mut Output) {
        if known > self.log.commit() && self.log.contains(known) {
            self.log.commit_upto(known);
            self.execute(out);
        }
    }
}

impl Primary {
    /// Takes the commands for the entry after `previous_op` from the queues, urgent ones first, and keeps each one's
    /// tag under its op number for the answer. The batch ends with the command that reaches `max_bytes`.
    fn take_batch(&mut self, previous_op: u64, max_bytes: usize, only_urgent: bool) -> Vec<Vec<u8>> {
        let mut commands = Vec::new();
        let mut bytes = 0;
        while commands.len() < BATCH_MAX_OPS && bytes < max_bytes {
            let queue = if only_urgent || !self.urgent.is_empty() { &mut self.urgent } else { &mut self.waiting };
            let Some(command) = queue.pop_front() else { break };
            bytes += command.bytes.len();
            self.tags.insert(previous_op + 1 + commands.len() as u64, command.tag);
            commands.push(command.bytes);
        }
        commands
    }
}

impl Progress {
    /// Records that the member was sent an `Append` message with entries up to `last`.
    fn note_sent(&mut self, now: Micros, last: Viewstamp, bytes: usize) {
        if self.outstanding.is_empty() {
            // The retransmission timer starts with the first unacknowledged message.
            self.last_progress_at = now;
        }
        self.sent = last;
        self.outstanding.push_back((last, bytes));
    }

    /// Records that the member has acknowledged more than before. `log_end` is the primary's last viewstamp.
    fn note_acknowledged(&mut self, now: Micros, verified: Viewstamp, log_end: Viewstamp) {
        self.acked = verified;
        self.lag.observe(now, verified.op, log_end.op);
        self.last_progress_at = now;
        self.backoff.on_answered();

        // The logs agree up to here. This ends the search for a shared viewstamp, and the pause for a snapshot.
        self.probe = None;
        self.fetches_until = 0;

        while self.outstanding.front().is_some_and(|(last, _)| *last <= verified) {
            self.outstanding.pop_front();
        }
    }

    /// Treats the unacknowledged messages as lost, so that their entries are sent again.
    fn rewind(&mut self, now: Micros) {
        self.last_progress_at = now;
        self.outstanding.clear();
        if self.acked == Viewstamp::default() {
            // Without an acknowledgement, the primary has only its last guess of where the logs agree.
            self.sent = self.probe.unwrap_or(self.start);
        } else {
            self.sent = self.acked;
        }
    }
}
