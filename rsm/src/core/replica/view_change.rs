//! The start of a view: the new primary collects reports, fetches the chosen log and appends the
//! barrier.
//!
//! View changes have no thread of their own, because they are rare, short, and modify the same state as normal
//! operation.
//!
//! # Why it is safe (S4)
//!
//! Claim: among the reports of any majority of in-sync members of view k, one log holds every entry
//! that was committed in an earlier view.
//!
//! 1. *Entries committed in view k-1.* A majority acknowledged them in that view. The reporters are a majority too, so
//!    the two groups share a slot. The store in that slot is the same, because a new incarnation becomes in sync only
//!    after it holds everything (S7). It acknowledged the entry before it entered view k (S2), so its log still
//!    contains it.
//! 2. *Entries committed in an older view.* By the claim for k-1 they are part of the log from
//!    which view k-1 started. A member that became in sync later holds everything up to the barrier
//!    of k-1, and so has them too. If the number of voters changes, view k-1 has started (S12), and
//!    its barrier covers all older entries.
//! 3. *The log with the highest viewstamp has all of them.* A log whose last entry is from view v extends the log from
//!    which v started, and two logs from the same view are identical up to the end of the shorter one. The longest log
//!    may be the wrong one, because it may end with entries from an older view that were never committed.
//!
//! If a witness has the highest viewstamp, the log of the best replica is fetched first.
//! `witness.rs` explains why.
//!
//! The new primary fetches the chosen log in order, and serves clients once the barrier is committed. Entries from
//! older views are committed only together with the barrier, never on their own. While fetching the log, it executes
//! what the reporter knows to be committed, because a member that is far behind could otherwise fill its log and have
//! no newer state to snapshot.

use std::sync::Arc;

use super::roles::{Phase, Progress, Role};
use super::{Replica, rule};
use crate::core::limits::MESSAGE_MAX_BYTES;
use crate::{Entry, MemberId, Message, Micros, Output, Payload, StateMachine, Viewstamp};

/// Maximum number of requests for the same entries within one step's timeout.
const FETCHES_IN_TIMEOUT: u64 = 8;

impl<M: StateMachine> Replica<M> {
    /// Reports this member's last viewstamp to the current view's primary.
    pub(super) fn report(&mut self, now: Micros, out: &mut Output) {
        let Some(view) = self.view() else { return };
        let number = view.number;
        let primary = view.primary;
        let in_sync = self.is_in_sync();
        let last = self.log.last();
        if let Role::Backup(backup) = &mut self.role {
            backup.reported_at = now;
        }
        // The report must wait until this member's entry into the view, and every entry that the report covers, are
        // durable.
        if in_sync {
            self.send_after(self.records.last(), primary, Message::Report { view: number, last }, out);
        }
    }

    pub(super) fn begin_collecting(&mut self, now: Micros, out: &mut Output) {
        self.choose_a_log(now, out);
        self.tick_primary(now, out);
    }

    /// Records the end of a member's log on the new primary, which chooses a log once a majority has reported.
    pub(super) fn on_report(&mut self, now: Micros, from: MemberId, last: Viewstamp, out: &mut Output) {
        // S4: only in-sync members count. A new store may lack what its member has acknowledged before.
        let Some(view) = self.view() else { return };
        if !view.slot(from).is_some_and(|slot| slot.state == crate::SlotState::InSync) {
            return;
        }

        let is_fetching_snapshot = self.is_fetching_snapshot();
        let Role::Primary(primary) = &mut self.role else { return };
        match primary.phase {
            Phase::Collecting => {}
            // S14: the member's host has crashed, and the log that it restored from its mirror lacks what this primary
            // is waiting for.
            Phase::Fetching { from: asked, target, .. } if asked == from && last < target && !is_fetching_snapshot => {
                primary.reports.insert(from, last);
                return self.choose_again(now, out);
            }
            _ => return,
        }

        // Members resend their reports. A duplicate is not progress, and must not hide the fact that the view is
        // stalled.
        let is_first_report = primary.reports.insert(from, last).is_none();
        if is_first_report {
            primary.last_progress_at = now;
        }
        self.choose_a_log(now, out);
    }

    /// S4: chooses the log from which the view starts, and fetches it if this member does not have
    /// it.
    fn choose_a_log(&mut self, now: Micros, out: &mut Output) {
        let (Some(view), Role::Primary(primary)) = (self.view(), &self.role) else { return };
        let last = self.log.last();
        if !matches!(primary.phase, Phase::Collecting) {
            return;
        }
        let Some((from, target)) = rule::chosen_log(view, &primary.reports, last) else { return };
        if from == self.identity.member || target == last {
            self.start_view(now, out);
        } else {
            self.fetch(now, from, target, last, out);
        }
    }

    /// Chooses the log again, because the fetched one is complete or its holder has lost a part of
    /// it. Another member may have reported a higher viewstamp since the last choice.
    fn choose_again(&mut self, now: Micros, out: &mut Output) {
        let me = self.identity.member;
        let own = self.log.last();
        if let Role::Primary(primary) = &mut self.role {
            primary.reports.insert(me, own);
            primary.phase = Phase::Collecting;
        }
        self.choose_a_log(now, out);
    }

    fn fetch(&mut self, now: Micros, from: MemberId, target: Viewstamp, after: Viewstamp, out: &mut Output) {
        let view = self.view_number();
        if let Role::Primary(primary) = &mut self.role {
            primary.phase = Phase::Fetching { from, target, after, asked_at: now };
        }
        self.send(from, Message::Fetch { view, after }, out);
    }

    /// Resends a request for entries that was not answered in time.
    pub(super) fn tick_start_of_view(&mut self, now: Micros, out: &mut Output) {
        let Role::Primary(primary) = &self.role else { return };
        if let Phase::Fetching { from, target, after, asked_at } = primary.phase
            && now >= asked_at + self.settings.timing.retransmit.max(self.pace.timeout(0) / FETCHES_IN_TIMEOUT)
            && !self.is_fetching_snapshot()
        {
            self.fetch(now, from, target, after, out);
        }
    }

    /// Sends a new primary the entries after a viewstamp.
    pub(super) fn on_fetch(&mut self, now: Micros, from: MemberId, after: Viewstamp, out: &mut Output) {
        let view = self.view_number();
        if !self.is_primary_of_view(from) {
            return;
        }
        if self.log.contains(after) {
            let entries = self.log.after(after, self.cap_to_log_size(MESSAGE_MAX_BYTES));
            return self.send(
                from,
                Message::Entries { view, previous: after, entries, commit: self.log.commit() },
                out,
            );
        }
        match self.log.floor(after) {
            Some(have) => self.send(from, Message::Unmatched { view, have }, out),
            None if self.log.needs_skipped_for(after) => out.needs_skipped = true,
            None => self.offer_snapshot(now, from, out),
        }
    }

    /// Handles the answer that the chosen log lacks the viewstamp of the last request. `have` is its highest viewstamp
    /// below that one. The new primary asks again from an earlier viewstamp.
    pub(super) fn on_unmatched(&mut self, now: Micros, from: MemberId, have: Viewstamp, out: &mut Output) {
        let Role::Primary(primary) = &self.role else { return };
        let Phase::Fetching { from: asked, target, after, .. } = primary.phase else { return };
        if asked != from || have >= after {
            return;
        }
        // If this log does not hold that viewstamp either, continue from the highest viewstamp below it.
        let next = self.log.floor(have).unwrap_or(self.state.executed());
        if next < after {
            self.fetch(now, from, target, next, out);
        }
    }

    /// Adds fetched entries of the chosen log to the new primary's log, and executes those up to `commit`. Asks for
    /// more until it has reached the end of the chosen log.
    pub(super) fn on_entries(
        &mut self,
        now: Micros,
        from: MemberId,
        previous: Viewstamp,
        entries: Vec<Arc<Entry>>,
        commit: Viewstamp,
        out: &mut Output,
    ) {
        let Role::Primary(primary) = &self.role else { return };
        // The last request asked for the entries that follow `after`. The chosen log ends at `target`.
        let Phase::Fetching { from: asked, target, after, .. } = primary.phase else { return };
        let answers_last_request = from == asked && previous == after;
        // The entries must continue this log, which a snapshot may have shortened since the request.
        if !answers_last_request || !self.log.contains(previous) {
            return;
        }

        // A full log takes only some entries. `None` means that they are invalid, or contradict an executed entry.
        let Some(reached) = self.take_entries(previous, &entries, out) else { return };
        // This log is known to match the sender's only up to `reached`, so `commit` applies no further.
        self.execute_committed(commit.min(reached), out);

        // The fetched log need not be the final one, because a witness may have reported a higher viewstamp (S13).
        if reached >= target {
            self.choose_again(now, out);
        } else if reached > after {
            // Only added entries count as progress and update `last_progress_at`. If this log has no room for more,
            // this primary stalls and steps down, so that another member can start a view.
            if let Role::Primary(primary) = &mut self.role {
                primary.last_progress_at = now;
            }
            self.fetch(now, from, target, reached, out);
        }
    }

    /// Continues the fetch after the reporter's snapshot was installed.
    pub(super) fn resume_fetch_after_snapshot(&mut self, now: Micros, out: &mut Output) {
        let Role::Primary(primary) = &self.role else { return };
        if let Phase::Fetching { from, target, .. } = primary.phase {
            if self.log.last() >= target {
                self.choose_again(now, out);
            } else {
                self.fetch(now, from, target, self.log.last(), out);
            }
        }
    }

    /// Appends the barrier and sends it to all members, now that this log is the chosen one.
    ///
    /// The barrier may be sent before it is durable here, because a restarted primary never resumes
    /// its view (S8). This member counts its own copy only when it is durable.
    fn start_view(&mut self, now: Micros, out: &mut Output) {
        self.assert_may_start_view();
        let previous = self.log.last();
        let barrier = Viewstamp { view: self.view_number(), op: previous.op + 1 };
        let others = self.others();
        let Role::Primary(primary) = &mut self.role else { return };
        primary.phase = Phase::Started { barrier };
        primary.last_progress_at = now;
        for member in others {
            // Assume that the member's log matches this one up to its last entry. If not, a mismatch will correct that.
            let guess = primary.reports.get(&member).copied().unwrap_or(previous);
            let sent = self.log.floor(guess).unwrap_or(self.log.base());
            let mut progress = Progress::new(sent, now);
            progress.heard_at = self.contacts.heard_at(member).unwrap_or(0);
            primary.progress.insert(member, progress);
        }
        self.append(Arc::new(Entry { viewstamp: barrier, previous, payload: Payload::Barrier }), out);
        self.log.verify(barrier);
        self.send_appends(now, out);
    }
}
