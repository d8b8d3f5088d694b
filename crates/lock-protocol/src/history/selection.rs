//! Selects the records that answer a query. Members and clients use the same rules.
//!
//! Each member writes its own history, so a selection can receive several *copies* of one record. A record's *rank* is
//! the value that the response is sorted by, highest first.
//!
//! A record's *number* is the fencing token of a hold, or the number of the op at which a wait or run began.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{Ended, HistoryFilter, HistoryQuery, Kind, Order, RECORDS_MAX, Record};
use crate::{Resource, SessionId};

/// The top records in a query's sort order, without duplicates.
#[derive(Clone, Debug)]
pub struct Selection {
    query: HistoryQuery,
    filter: HistoryFilter,
    /// Name prefixes that the client may list. `None` if it may list every name the query matches.
    listable: Option<Vec<String>>,
    records: Vec<Record>,
    /// Rank of the last record within the limit, once the limit has been exceeded.
    cutoff_rank: Option<u64>,
}

impl Selection {
    /// Creates an empty selection.
    pub fn new(query: HistoryQuery) -> Self {
        Selection::filtered(query, HistoryFilter::default(), None)
    }

    /// Creates a selection that only accepts records that pass the filter and start with one of the `listable`
    /// prefixes.
    pub fn filtered(query: HistoryQuery, filter: HistoryFilter, listable: Option<Vec<String>>) -> Self {
        Selection { query, filter, listable, records: Vec::new(), cutoff_rank: None }
    }

    /// Whether a record with this name and number could change the result.
    pub fn wants_named(&self, name: &str, number: u64) -> bool {
        if let Some(listable) = &self.listable
            && !listable.iter().any(|prefix| name.starts_with(prefix))
        {
            return false;
        }
        // If the numbers are equal, the rest of the position decides, which `HistoryFilter::admits` compares.
        if let Some(below) = &self.filter.below
            && number > below.number
        {
            return false;
        }
        // The number is only the rank when sorting by position. For the other orders, `wants` checks the rank.
        match self.cutoff_rank {
            Some(least) if self.filter.by_position => number >= least,
            _ => true,
        }
    }

    /// Whether a record with this kind and time range could change the result, assuming the query matches its name.
    pub fn wants(&self, kind: Kind, start_ms: u64, end_ms: u64) -> bool {
        let has_wanted_kind = self.query.order == Order::Latest || kind == Kind::Wait;
        let overlaps_query = start_ms <= self.query.until_ms && end_ms >= self.query.since_ms;
        let can_be_within_limit = match self.cutoff_rank {
            Some(least) if !self.filter.by_position => rank(self.query.order, start_ms, end_ms) >= least,
            _ => true,
        };
        has_wanted_kind && overlaps_query && can_be_within_limit
    }

    /// Adds records that match the query. At most twice [`RECORDS_MAX`] are kept between calls.
    pub fn add(&mut self, records: impl IntoIterator<Item = Record>) {
        for record in records {
            if self.wants_named(record.resource.name().as_str(), record.number) && self.filter.admits(&record) {
                self.records.push(record);
            }
        }
        if self.records.len() > 2 * RECORDS_MAX {
            self.trim();
        }
    }

    /// Returns the records, and whether there are more matches.
    pub fn finish(mut self) -> (Vec<Record>, bool) {
        self.trim();
        (self.records, self.cutoff_rank.is_some())
    }

    /// Keeps the best copy of each record, filling in details from the other copies, and sorts by ascending position.
    fn merge_copies(&mut self) {
        self.records.sort_by(|a, b| (record_key(a), copy_rank(a)).cmp(&(record_key(b), copy_rank(b))));
        self.records.dedup_by(|copy, kept| {
            if record_key(copy) != record_key(kept) {
                return false;
            }
            if kept.is_start_estimated && !copy.is_start_estimated {
                // The copy's start time comes from another member's clock, so it may lie after the end.
                kept.start_ms = copy.start_ms.min(kept.end_ms);
                kept.is_start_estimated = false;
            }
            if kept.blockers.len() < copy.blockers.len() {
                kept.blockers = std::mem::take(&mut copy.blockers);
            }
            true
        });
    }

    /// Sorts the records for the response, dropping duplicates and everything beyond the limit.
    fn trim(&mut self) {
        self.merge_copies();

        // A paging caller sorts by position, which starts with the record's number. Unlike a timestamp, a position is
        // unique and the same on all members, so it can mark a page boundary.
        let order = self.query.order;
        let by_position = self.filter.by_position;
        let rank_of =
            |record: &Record| if by_position { record.number } else { rank(order, record.start_ms, record.end_ms) };
        if by_position {
            // `merge_copies` has sorted them in the opposite order.
            self.records.reverse();
        } else {
            self.records.sort_by_key(|record| Reverse((rank_of(record), record.number, record.kind)));
        }

        // This order lists only one wait per lock or semaphore: the first after sorting.
        if order == Order::LongestWaits {
            let mut seen = BTreeSet::new();
            self.records.retain(|record| seen.insert(record.resource.clone()));
        }

        let limit = RECORDS_MAX.min(self.query.limit as usize);
        if self.records.len() > limit {
            self.records.truncate(limit);
            // A later record with a lower rank cannot make it into the result, so callers can skip it. There is always
            // a last record unless the limit is 0.
            self.cutoff_rank = Some(self.records.last().map_or(u64::MAX, rank_of));
        }
    }
}

fn rank(order: Order, start_ms: u64, end_ms: u64) -> u64 {
    match order {
        Order::Latest => start_ms,
        Order::LongestWaits => end_ms.saturating_sub(start_ms),
    }
}

/// The key that all members' copies of a record share, ordered like [`super::Position`].
fn record_key(record: &Record) -> (u64, SessionId, Kind, &Resource) {
    (record.number, record.session, record.kind, &record.resource)
}

/// Sort key that puts the best copy of a record first: one with an outcome, or else the newest report of an ongoing
/// one. Ties go to the copy that was added first, so that most timestamps come from the same clock.
fn copy_rank(record: &Record) -> Option<Reverse<u64>> {
    (record.outcome == Ended::Ongoing).then_some(Reverse(record.end_ms))
}
