//! Repairs a damaged log. A member that has lost durable entries fetches them from the others before it takes part in
//! anything.
//!
//! A *viewstamp* identifies an entry by its view and its last op. The store's *control record* holds the last view that
//! the member has learned.
//!
//! # Why it is safe
//!
//! While it repairs its log, a member counts as down, and acknowledges, reports and promises nothing. It only requests
//! entries, and supplies some to others that are repairing their logs. The repair ends in one of two ways:
//!
//! 1. **The log is complete again.** A *gap* ends at the viewstamp that the next stored entry records as its
//!    predecessor. Two logs that share a viewstamp are identical up to it, so any log that holds the viewstamp at the
//!    end of the gap also holds the lost entries, committed or not. The fetched entries are used only once they form a
//!    chain up to that viewstamp, and the store then writes them in one atomic step ([`nvm_log::Store::repair`]). After
//!    that, the member holds everything it ever promised.
//! 2. **The member starts as a new incarnation with an empty store** (S10). This happens if the end of the log is lost,
//!    if the others have released the entries, or if there is no room for a repair. It uses up one of the tolerated
//!    failures, so the member waits until a primary reports that it is serving with a majority that excludes this
//!    member. That majority holds everything that was committed.
//!
//! Members with damage in different entries can repair each other, even all at the same time. Nothing is written until
//! the repair completes, so a crash leaves the damaged store as it was.
//!
//! # Special cases
//!
//! - *A lost truncation.* A record that removed entries may be lost too, leaving the member with entries before the gap
//!   that no other log has. If no member can help, it therefore asks again from an earlier viewstamp.
//! - *New members.* If another member reports a later view, that view's members are asked too, and if this member must
//!   start as a new incarnation, it asks them to list it. The control record does not change.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use crate::core::limits;
use crate::{
    Control, Entry, Identity, MEMBERS_MAX, MemberId, Message, Micros, Output, Send, SnapshotImage, Status, StoredState,
    Timing, View, Viewstamp,
};

/// The store is abandoned after more than this many consecutive unhelpful answers from an active primary. By then,
/// every kind of request has been sent, from several viewstamps in the log.
const USELESS_ANSWERS_MAX: u32 = 12;
/// Maximum delay between requests to a member that could not help, in retransmit intervals. Each answer may cost it a
/// scan of its log.
const RETRY_INTERVALS_MAX: u32 = 10;
/// Requests start fewer than 2^n entries before the gap, where n is this number.
const LOOKBACK_MAX_DOUBLINGS: u32 = 20;
/// Maximum number of members that are asked.
const PEERS_MAX: usize = 4 * MEMBERS_MAX;

/// A store whose log is damaged.
#[derive(Clone, Debug)]
pub struct Damaged {
    /// What the store holds. The entries are in order and have gaps, and none is skipped.
    pub recovered: StoredState,
    /// The lost ops, as text.
    pub lost_ops: String,
    /// The last lost op.
    pub last_lost_op: u64,
}

/// What a member has answered since the last progress. Only the first answer to a request counts.
#[derive(Clone, Copy, Debug, Default)]
struct Answers {
    has_open_request: bool,
    /// Number of requests answered since the repair last made progress. It determines the kind of the next request.
    answers: u32,
    /// Consecutive unhelpful answers while the member was the active primary.
    unhelpful_answers: u32,
    /// Time until which the member is skipped when its turn comes.
    pauses_until: Micros,
}

/// The result of a repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The log is complete. Contains its entries from the first missing one onwards.
    Whole(Vec<Arc<Entry>>),
    /// The member must start as a new incarnation with an empty store.
    GivenUp,
}

/// The repair of one member's log.
#[derive(Debug)]
pub struct Repair {
    identity: Identity,
    control: Control,
    /// The last view that another member reported, if it is later than the stored one.
    later_view: Option<View>,
    snapshot: Option<Arc<SnapshotImage>>,
    others: Vec<MemberId>,
    timing: Timing,
    /// The viewstamp before the first entry.
    base: Viewstamp,
    /// The entries, by their last op.
    entries: BTreeMap<u64, Arc<Entry>>,
    /// Entries that have arrived for the first gap. They become part of the log when the chain
    /// reaches the end of a gap.
    chain: Vec<Arc<Entry>>,
    /// The end of the gap up to which the chain was requested. It may be a later gap.
    chain_upto: Viewstamp,
    /// The log is unchanged from the stored one up to here.
    unchanged_upto: Viewstamp,
    /// The end of the log is unknown, so only a new incarnation is safe.
    end_is_lost: bool,
    lost_ops: String,
    /// The member that was asked last, as an index into `others`, and when.
    last_request: Option<(usize, Micros)>,
    answers_of: BTreeMap<MemberId, Answers>,
    /// The highest op that any chain has reached.
    furthest_op: u64,
    verdict: Option<Verdict>,
    /// The number of ops that came from each member, for logging.
    fetched_ops: BTreeMap<MemberId, u64>,
}

impl Repair {
    /// Starts repairing a store, by asking the members of its last view as well as the given ones.
    pub fn new(damaged: Damaged, configured: &[MemberId], timing: Timing) -> Repair {
        let Damaged {
            recovered: StoredState { identity, control, snapshot, entries, .. },
            lost_ops: ops,
            last_lost_op: last_lost,
        } = damaged;
        let listed = control.config.iter().flat_map(|config| &config.last.slots).map(|slot| slot.member);
        let mut others: Vec<_> =
            listed.chain(configured.iter().copied()).filter(|member| *member != identity.member).collect();
        others.sort_unstable();
        others.dedup();

        let covered = snapshot.as_ref().map_or(Viewstamp::default(), |image| image.viewstamp);
        // The log normally starts before the end of the snapshot. If it starts later, its beginning
        // is lost, and the first gap starts at the end of the snapshot.
        let base = match entries.first() {
            Some(first) if first.previous.op <= covered.op => first.previous,
            _ => covered,
        };
        // Only a stored entry after the lost ones can show which viewstamp they ended with.
        let end_is_lost = entries.last().is_none_or(|last| last_lost >= last.viewstamp.op);

        let entries = entries.into_iter().map(|entry| (entry.viewstamp.op, Arc::new(entry)));
        let mut repair = Repair {
            identity,
            control,
            later_view: None,
            snapshot,
            others,
            timing,
            base,
            entries: entries.collect(),
            chain: Vec::new(),
            chain_upto: Viewstamp::default(),
            unchanged_upto: base,
            end_is_lost,
            lost_ops: ops,
            last_request: None,
            answers_of: BTreeMap::new(),
            furthest_op: 0,
            verdict: None,
            fetched_ops: BTreeMap::new(),
        };

        // The repair rewrites only the entries after `unchanged_upto`.
        if let Some((before_gap, _)) = repair.first_gap() {
            repair.unchanged_upto = before_gap;
        } else {
            // The store reports missing entries, but there is no gap, so it is the end of the log that is missing.
            repair.unchanged_upto = repair.last();
            repair.end_is_lost = true;
        }
        repair
    }

    /// Whether there is a member to ask.
    pub fn has_others(&self) -> bool {
        !self.others.is_empty()
    }

    /// Asks the next member once the previous one has had enough time.
    pub fn on_tick(&mut self, now: Micros, out: &mut Output) {
        let is_due = self.last_request.is_none_or(|(_, at)| now >= at + self.timing.retransmit);
        if is_due && self.verdict.is_none() {
            self.ask_next(now, out);
        }
    }

    /// Handles a message from another member.
    pub fn on_message(&mut self, now: Micros, from: Identity, message: Message, out: &mut Output) {
        match message {
            Message::FetchLost { after, upto } => {
                let entries = upto.map_or_else(Vec::new, |upto| self.entries_between(after, upto));
                let message = Message::Kept { upto, previous: after, entries, serves: false };
                out.send.push(Send { to: from.member, after: 0, message });
            }
            Message::Kept { upto, previous, entries, serves } if self.verdict.is_none() => {
                self.on_kept(now, from.member, upto, previous, entries, serves, out);
            }
            Message::Paxos(paxos::Message::Decided { value }) => self.follow(from, value),
            _ => {}
        }
    }

    /// Learns a later view, so that its members can be asked too.
    fn follow(&mut self, from: Identity, view: View) {
        let Some(known) = self.last_view() else { return };
        // A faulty process could report a wrong view, so the sender must be a listed member. Either view may list it,
        // because it may have been added or removed between the two.
        let is_from_member = known.lists(from.member, from.incarnation) || view.lists(from.member, from.incarnation);
        let is_later = view.cluster == known.cluster && view.number > known.number;
        if !is_from_member || !is_later || !view.is_well_formed() {
            return;
        }

        for slot in &view.slots {
            let is_new = slot.member != self.identity.member && !self.others.contains(&slot.member);
            if is_new && self.others.len() < PEERS_MAX {
                self.others.push(slot.member);
            }
        }
        self.later_view = Some(view);
    }

    /// The last view that is known.
    pub fn last_view(&self) -> Option<&View> {
        self.later_view.as_ref().or(self.control.config.as_ref().map(|config| &config.last))
    }

    /// The result, once the repair has finished.
    pub fn take_verdict(&mut self) -> Option<Verdict> {
        self.verdict.take()
    }

    /// Records that the store could not write the repaired log, so the member must copy everything.
    pub fn on_store_failure(&mut self) {
        self.end_is_lost = true;
    }

    /// What the store holds after the repair. The damaged part still takes up space.
    pub fn into_stored_state(self) -> StoredState {
        let dead_bytes = self.changed_entries().iter().map(|entry| entry.size_bytes() as u64).sum();
        let Repair { identity, control, snapshot, entries, .. } = self;
        let entries = entries.into_values().map(Arc::unwrap_or_clone).collect();
        StoredState { identity, control, snapshot, skipped: None, entries, dead_bytes }
    }

    /// The owner of the store.
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// The lost ops, as text.
    pub fn lost_ops(&self) -> &str {
        &self.lost_ops
    }

    /// The number of ops that came from each member.
    pub fn fetched_ops(&self) -> &BTreeMap<MemberId, u64> {
        &self.fetched_ops
    }

    /// The member's status during the repair.
    pub fn status(&self) -> Status {
        let view = self.last_view().cloned();
        let executed_op = self.snapshot.as_ref().map_or(0, |image| image.viewstamp.op);
        let asked: Vec<String> = self.others.iter().map(MemberId::to_string).collect();
        let asked = asked.join(", ");
        let waits_for = if self.end_is_lost {
            format!(
                "log entries {} are damaged and cannot be repaired; this member will copy the data from the others \
                 once a majority of them is available",
                self.lost_ops
            )
        } else {
            format!("log entries {} are damaged; asking member {asked} for them", self.lost_ops)
        };
        Status {
            identity: self.identity,
            view,
            serving: false,
            is_primary: false,
            is_leaving: false,
            executed_op,
            state_hash: 0,
            commit_op: executed_op,
            last: self.last(),
            acknowledged: BTreeMap::new(),
            log_bytes: 0,
            log_capacity_bytes: 0,
            waits_for: Some(waits_for),
        }
    }

    fn last(&self) -> Viewstamp {
        self.entries.values().next_back().map_or(self.base, |entry| entry.viewstamp)
    }

    fn contains(&self, viewstamp: Viewstamp) -> bool {
        viewstamp == self.base || self.entries.get(&viewstamp.op).is_some_and(|entry| entry.viewstamp == viewstamp)
    }

    /// The gaps, each as the viewstamp before it and the viewstamp at its end.
    fn gaps(&self) -> impl Iterator<Item = (Viewstamp, Viewstamp)> {
        let before = std::iter::once(self.base).chain(self.entries.values().map(|entry| entry.viewstamp));
        before.zip(self.entries.values().map(|entry| entry.previous)).filter(|(before, previous)| before != previous)
    }

    /// The first gap.
    fn first_gap(&self) -> Option<(Viewstamp, Viewstamp)> {
        self.gaps().next()
    }

    /// Entries for another member that is repairing its log: those after a viewstamp that both logs share. This log may
    /// have gaps itself, so it may not know whether it shares the viewstamp `upto`. If it does not, the other member
    /// notices that the chain does not reach `upto`.
    fn entries_between(&self, after: Viewstamp, upto: Viewstamp) -> Vec<Arc<Entry>> {
        let mut kept = Vec::new();
        if !self.holds(after) || after.op >= upto.op {
            return kept;
        }
        let mut reached = after;
        let mut bytes = 0;
        for entry in self.entries.range(after.op + 1..=upto.op).map(|(_, entry)| entry) {
            bytes += entry.size_bytes();
            let is_too_much = bytes > limits::MESSAGE_MAX_BYTES && !kept.is_empty();
            let follows_gap = entry.previous != reached;
            if follows_gap || entry.viewstamp > upto || is_too_much {
                break;
            }
            reached = entry.viewstamp;
            kept.push(Arc::clone(entry));
        }
        kept
    }

    /// Whether a viewstamp is part of this log: either its entry is stored, or the entry is lost and the next stored
    /// entry records it as its predecessor.
    fn holds(&self, viewstamp: Viewstamp) -> bool {
        let next = self.entries.range((Bound::Excluded(viewstamp.op), Bound::Unbounded)).next();
        self.contains(viewstamp) || next.is_some_and(|(_, entry)| entry.previous == viewstamp)
    }

    /// Asks the next member in round-robin order, skipping any that are paused.
    fn ask_next(&mut self, now: Micros, out: &mut Output) {
        let first = self.last_request.map_or(0, |(index, _)| index + 1);
        for turn in first..first + self.others.len() {
            let index = turn % self.others.len();
            let member = self.others[index];
            if now >= self.answers_of(member).pauses_until {
                return self.ask(now, index, self.next_request(member), out);
            }
        }
    }

    fn ask(&mut self, now: Micros, index: usize, (after, upto): (Viewstamp, Option<Viewstamp>), out: &mut Output) {
        let Some(to) = self.others.get(index).copied() else { return };
        self.last_request = Some((index, now));
        let asked = self.answers_of.entry(to).or_default();
        asked.has_open_request = true;
        asked.pauses_until =
            now + self.timing.retransmit * Micros::from((asked.answers / USELESS_ANSWERS_MAX).min(RETRY_INTERVALS_MAX));
        out.send.push(Send { to, after: 0, message: Message::FetchLost { after, upto } });
    }

    fn answers_of(&self, member: MemberId) -> Answers {
        self.answers_of.get(&member).copied().unwrap_or_default()
    }

    /// The next request to this member, for the entries after one viewstamp up to another. Without the second
    /// viewstamp, it only asks whether the member is the active primary.
    ///
    /// An answer does not say why it has no useful entries, so the repair rotates through three kinds of request.
    fn next_request(&self, member: MemberId) -> (Viewstamp, Option<Viewstamp>) {
        if self.end_is_lost {
            return (self.last(), None);
        }
        let Some((before_gap, gap_end)) = self.first_gap() else { return (self.last(), None) };
        let chain_end = self.chain.last().map(|entry| entry.viewstamp);

        let answers = self.answers_of(member).answers;
        match answers % 3 {
            // Ask only for the first gap, because the other log may end before the later ones.
            0 => match chain_end {
                Some(chain_end) if chain_end < gap_end => (chain_end, Some(gap_end)),
                _ => (before_gap, Some(gap_end)),
            },
            // A truncation may have been lost (see the module documentation), so ask from an earlier viewstamp, up to
            // the last gap. The distance doubles with each attempt, and eventually resets to one entry, because the
            // other log may not reach back that far.
            1 => {
                let entries_back = 1 << (answers / 3 % LOOKBACK_MAX_DOUBLINGS);
                let earlier_entry = self.entries.range(..=before_gap.op).rev().nth(entries_back);
                let start = earlier_entry.map_or(self.base, |(_, entry)| entry.viewstamp);
                (start, self.gaps().last().map(|(_, end)| end))
            }
            // Continue the chain up to the gap for which it was requested, which may be a later one.
            _ => match chain_end {
                Some(chain_end) => (chain_end, Some(self.chain_upto)),
                None => (before_gap, Some(gap_end)),
            },
        }
    }

    /// Handles the answer to a request for the entries up to `upto`. Uses its entries, which follow `previous`, or
    /// decides whether to abandon the store. `serves` means that the sender is a primary with a majority that excludes
    /// this member.
    #[expect(clippy::too_many_arguments, reason = "the fields of one message")]
    fn on_kept(
        &mut self,
        now: Micros,
        from: MemberId,
        upto: Option<Viewstamp>,
        previous: Viewstamp,
        entries: Vec<Arc<Entry>>,
        serves: bool,
        out: &mut Output,
    ) {
        let gap_end = if self.end_is_lost {
            // No entries can repair this log, so only `serves` matters in the answer.
            None
        } else if self.gaps().any(|(_, end)| Some(end) == upto) {
            upto
        } else {
            return; // The request is outdated, because its gap is already filled.
        };

        // Messages can be duplicated, so only the first answer to a request is counted.
        let sender = self.answers_of.entry(from).or_default();
        let is_first_answer = std::mem::take(&mut sender.has_open_request);
        sender.answers += u32::from(is_first_answer);

        if let Some(gap_end) = gap_end {
            let is_useful = self.use_entries(now, from, previous, &entries, gap_end, out);
            if is_useful {
                return;
            }
        }

        // S10: abandoning the store is safe only if a majority is serving without this member, and so holds all
        // committed entries.
        let sender = self.answers_of.entry(from).or_default();
        if !serves {
            sender.unhelpful_answers = 0;
            return;
        }
        sender.unhelpful_answers += u32::from(is_first_answer);
        if self.end_is_lost || sender.unhelpful_answers > USELESS_ANSWERS_MAX {
            self.verdict = Some(Verdict::GivenUp);
        }
    }

    /// Adds an answer's entries to the chain, and asks for the next ones. Returns `false` if there are no entries or
    /// they do not fit. Entries that are already known count as useful, because their sender may have more.
    fn use_entries(
        &mut self,
        now: Micros,
        from: MemberId,
        previous: Viewstamp,
        entries: &[Arc<Entry>],
        gap_end: Viewstamp,
        out: &mut Output,
    ) -> bool {
        let Some(last_entry) = entries.last() else { return false };
        let last = last_entry.viewstamp;
        if self.chain.last().is_some_and(|entry| entry.viewstamp == last) {
            return true; // A duplicate.
        }

        let is_in_chain = self.chain.iter().any(|entry| entry.viewstamp == last);
        if is_in_chain || self.is_stored_before_gap(last) {
            // The sender's log agrees with the known entries up to `last`. Ask for its next ones, which may differ.
            let message = Message::FetchLost { after: last, upto: Some(gap_end) };
            // `after: 0` sends the message immediately, without waiting for a record to become durable.
            out.send.push(Send { to: from, after: 0, message });
            return true;
        }

        let is_extended = self.extend_chain(previous, entries, gap_end);
        if !is_extended {
            return false;
        }
        let ops: usize = entries.iter().map(|entry| entry.op_count()).sum();
        *self.fetched_ops.entry(from).or_default() += ops as u64;

        // Progress resets the answer counts. A chain can start over, so only an op that no chain has reached before
        // counts as progress.
        if last.op > self.furthest_op {
            self.furthest_op = last.op;
            self.answers_of.clear();
        }
        self.ask_for_more(now, out);
        true
    }

    /// Whether the log has a gap, and contains this viewstamp before the first one.
    fn is_stored_before_gap(&self, viewstamp: Viewstamp) -> bool {
        self.first_gap().is_some_and(|(before_gap, _)| viewstamp.op <= before_gap.op) && self.contains(viewstamp)
    }

    /// Asks the same member for more, or finishes the repair.
    fn ask_for_more(&mut self, now: Micros, out: &mut Output) {
        if self.first_gap().is_none() {
            self.verdict = Some(Verdict::Whole(self.changed_entries()));
        } else if let Some((index, _)) = self.last_request {
            let question = match self.chain.last() {
                Some(entry) => (entry.viewstamp, Some(self.chain_upto)),
                None => self.next_request(self.others[index]),
            };
            self.ask(now, index, question, out);
        }
    }

    /// Adds fetched entries to the chain, and fills the gaps that it then covers. `previous` is the viewstamp before
    /// the entries, and `upto` is the end of the gap for which they were requested. Returns `false` if they are
    /// invalid, or if `previous` is neither in the chain nor in the log before the first gap.
    fn extend_chain(&mut self, previous: Viewstamp, entries: &[Arc<Entry>], upto: Viewstamp) -> bool {
        if self.first_gap().is_none() || !is_chain_within(previous, entries, upto) {
            return false;
        }

        // The new entries replace the chain after `previous`, since that part may have come from a diverging log.
        if let Some(index) = self.chain.iter().position(|entry| entry.viewstamp == previous) {
            self.chain.truncate(index + 1);
        } else if self.is_stored_before_gap(previous) {
            self.chain.clear();
        } else {
            return false;
        }
        self.chain.extend(entries.iter().cloned());
        self.chain_upto = upto;

        // Fetched entries are proven to be the lost ones only if they lead to the end of a gap, so the chain is cut at
        // the last such end that it contains, and fills all gaps up to there.
        let ends: BTreeSet<Viewstamp> = self.gaps().map(|(_, upto)| upto).collect();
        if let Some(index) = self.chain.iter().rposition(|entry| ends.contains(&entry.viewstamp)) {
            self.chain.truncate(index + 1);
            self.close_gap(self.chain[index].viewstamp);
        }
        true
    }

    /// The chain has reached the end of a gap. Replaces everything between the start of the chain
    /// and that viewstamp.
    fn close_gap(&mut self, upto: Viewstamp) {
        let chain = std::mem::take(&mut self.chain);
        let from = chain.first().map_or(upto, |entry| entry.previous);
        debug_assert!(
            self.contains(from) && is_chain_within(from, &chain, upto),
            "S10: only an unbroken chain that continues the stored log fills a gap"
        );
        self.unchanged_upto = self.unchanged_upto.min(from);
        let dropped: Vec<u64> = self.entries.range(from.op + 1..=upto.op).map(|(op, _)| *op).collect();
        for op in dropped {
            self.entries.remove(&op);
        }
        self.entries.extend(chain.into_iter().map(|entry| (entry.viewstamp.op, entry)));
        self.answers_of.clear();
    }

    fn changed_entries(&self) -> Vec<Arc<Entry>> {
        self.entries.range(self.unchanged_upto.op + 1..).map(|(_, entry)| Arc::clone(entry)).collect()
    }
}

/// Whether the entries are valid, follow `previous` without a gap, and do not go beyond `upto`.
fn is_chain_within(previous: Viewstamp, entries: &[Arc<Entry>], upto: Viewstamp) -> bool {
    let mut reached = previous;
    for entry in entries {
        // Viewstamps are ordered by view first, so an entry of an older view can be lower and have a higher op.
        let is_beyond = entry.viewstamp > upto || entry.viewstamp.op > upto.op;
        if !entry.is_sound() || entry.previous != reached || is_beyond {
            return false;
        }
        reached = entry.viewstamp;
    }
    true
}

#[cfg(test)]
mod tests;
