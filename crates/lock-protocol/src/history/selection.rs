//! Chooses the records that answer a query. Members and clients use the same rules.
//!
//! Each member writes its own history, so a selection can get several *copies* of one record. A record's *rank* is the
//! value by which the answer is ordered, the greatest first.
//!
//! A record's *number* is the fencing token of a hold, or the number of the op at which a wait or run began.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{Ended, HistoryFilter, HistoryQuery, Kind, Order, RECORDS_MAX, Record};
use crate::{Resource, SessionId};

/// The first records in the order of a query, each of them once.
#[derive(Clone, Debug)]
pub struct Selection {
    query: HistoryQuery,
    filter: HistoryFilter,
    /// Beginnings of the names that the client may list. `None` if it may list all names of the query.
    listable: Option<Vec<String>>,
    records: Vec<Record>,
    /// Rank of the last record within the limit, once further records have matched.
    least: Option<u64>,
}

impl Selection {
    /// A selection without records.
    pub fn new(query: HistoryQuery) -> Self {
        Selection::filtered(query, HistoryFilter::default(), None)
    }

    /// A selection that takes only the records that pass the filter and have one of the `listable` prefixes.
    pub fn filtered(query: HistoryQuery, filter: HistoryFilter, listable: Option<Vec<String>>) -> Self {
        Selection { query, filter, listable, records: Vec::new(), least: None }
    }

    /// Whether a record with this name and number can change the answer.
    pub fn wants_named(&self, name: &str, number: u64) -> bool {
        if let Some(listable) = &self.listable
            && !listable.iter().any(|prefix| name.starts_with(prefix))
        {
            return false;
        }
        // With an equal number, the other parts of the position decide. `HistoryFilter::admits` compares those.
        if let Some(below) = &self.filter.below
            && number > below.number
        {
            return false;
        }
        // The number is the rank only in the order by position. `wants` tests the rank in the other orders.
        match self.least {
            Some(least) if self.filter.by_position => number >= least,
            _ => true,
        }
    }

    /// Whether a record with these facts can change the answer, if the query covers its name.
    pub fn wants(&self, kind: Kind, start_ms: u64, end_ms: u64) -> bool {
        let has_wanted_kind = self.query.order == Order::Latest || kind == Kind::Wait;
        let overlaps_query = start_ms <= self.query.until_ms && end_ms >= self.query.since_ms;
        let can_be_within_limit = match self.least {
            Some(least) if !self.filter.by_position => rank(self.query.order, start_ms, end_ms) >= least,
            _ => true,
        };
        has_wanted_kind && overlaps_query && can_be_within_limit
    }

    /// Adds records that match the query. Between two calls, at most twice [`RECORDS_MAX`] are kept.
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

    /// The records, and whether further ones match.
    pub fn finish(mut self) -> (Vec<Record>, bool) {
        self.trim();
        (self.records, self.least.is_some())
    }

    /// Leaves the best copy of each record, completed from the other copies. Sorts the records by rising position.
    fn merge_copies(&mut self) {
        self.records.sort_by(|a, b| (identity(a), doubt(a)).cmp(&(identity(b), doubt(b))));
        self.records.dedup_by(|copy, kept| {
            if identity(copy) != identity(kept) {
                return false;
            }
            if kept.is_start_estimated && !copy.is_start_estimated {
                // The copy's time comes from another clock, so it can be after the end.
                kept.start_ms = copy.start_ms.min(kept.end_ms);
                kept.is_start_estimated = false;
            }
            if kept.blockers.len() < copy.blockers.len() {
                kept.blockers = std::mem::take(&mut copy.blockers);
            }
            true
        });
    }

    /// Puts the records into the order of the answer, and drops copies and all records beyond the limit.
    fn trim(&mut self) {
        self.merge_copies();

        // A caller that reads page by page sorts by *position*, which begins with the record's number. Unlike a time, a
        // position is unique and the same on all members, so it can separate two pages.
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

        // This order lists only one wait of each lock or semaphore, which is the first after the sort.
        if order == Order::LongestWaits {
            let mut seen = BTreeSet::new();
            self.records.retain(|record| seen.insert(record.resource.clone()));
        }

        let limit = RECORDS_MAX.min(self.query.limit as usize);
        if self.records.len() > limit {
            self.records.truncate(limit);
            // A later record with a lower rank cannot enter the answer, so callers can skip it. Only a limit of 0
            // leaves no last record.
            self.least = Some(self.records.last().map_or(u64::MAX, rank_of));
        }
    }
}

fn rank(order: Order, start_ms: u64, end_ms: u64) -> u64 {
    match order {
        Order::Latest => start_ms,
        Order::LongestWaits => end_ms.saturating_sub(start_ms),
    }
}

/// What all members' copies of a record have in common, in the order of [`super::Position`].
fn identity(record: &Record) -> (u64, SessionId, Kind, &Resource) {
    (record.number, record.session, record.kind, &record.resource)
}

/// Sort key for the copies of a record, the best first: one with an outcome, then the newest report of an ongoing use.
/// Among equal copies, the one that was added first is kept, so that most times come from one clock.
fn doubt(record: &Record) -> Option<Reverse<u64>> {
    (record.outcome == Ended::Ongoing).then_some(Reverse(record.end_ms))
}
