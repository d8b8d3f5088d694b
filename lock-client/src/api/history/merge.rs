//! Merges pages from several members, keeping all their records but only the gaps that they all share.
//!
//! A *page* is one member's answer to a query. A *gap* is a span of time that the member's history does not cover.

use lock_protocol::history::{Gap, HistoryFilter, HistoryPage, HistoryQuery, OUTAGES_MAX, Outage, Position, Selection};

use super::History;

/// Combines the members' pages into one answer to the query. The caller adds outages, identities and missing members.
pub(super) fn merge(query: &HistoryQuery, filter: &HistoryFilter, pages: Vec<HistoryPage>) -> History {
    // The span ends no later than the latest answer, and not before its own start.
    let answered_ms = pages.iter().map(|page| page.now_ms).max().unwrap_or(0);
    let until_ms = answered_ms.min(query.until_ms).max(query.since_ms);
    // A member omits most holds and waits that are shorter than its threshold, so the result is complete only above the
    // highest threshold.
    let threshold_ms = pages.iter().map(|page| page.threshold_ms).max().unwrap_or(0);
    let gaps = pages.iter().map(|page| page.gaps.clone()).reduce(|a, b| intersect_gaps(&a, &b)).unwrap_or_default();
    let member_has_more = pages.iter().any(|page| page.more);

    // The pages overlap, and together can exceed the query's limit, so their records are selected again. The members
    // have already applied the access rules, so this selection needs no list of allowed names (`None`).
    let mut selection = Selection::filtered(query.clone(), filter.clone(), None);
    selection.add(pages.into_iter().flat_map(|page| page.records));
    let (records, exceeds_limit) = selection.finish();
    let more = exceeds_limit || member_has_more;

    // A caller that reads page by page continues after the last record.
    let mut next = None;
    if more
        && filter.by_position
        && let Some(last) = records.last()
    {
        next = Some(Position::of(last).to_string());
    }
    History { since_ms: query.since_ms, until_ms, threshold_ms, more, next, records, gaps, ..History::default() }
}

/// The latest outages from all members. If a primary fails just after an outage, the next primary can report it again,
/// in which case the first report is the accurate one.
pub(super) fn merge_outages(mut all: Vec<Outage>) -> Vec<Outage> {
    all.sort_by_key(|outage| outage.end_ms);
    all.dedup_by(|later, kept| later.start_ms <= kept.start_ms.midpoint(kept.end_ms));
    all.split_off(all.len().saturating_sub(OUTAGES_MAX))
}

/// The intervals that are in both lists. Each takes its cause from the member that came closer to recording it.
fn intersect_gaps(first: &[Gap], second: &[Gap]) -> Vec<Gap> {
    let mut gaps: Vec<Gap> = Vec::new();
    for (a, b) in first.iter().flat_map(|a| second.iter().map(move |b| (a, b))) {
        let gap =
            Gap { start_ms: a.start_ms.max(b.start_ms), end_ms: a.end_ms.min(b.end_ms), cause: a.cause.max(b.cause) };
        if gap.start_ms >= gap.end_ms {
            continue;
        }
        match gaps.last_mut() {
            Some(last) if (last.end_ms, last.cause) == (gap.start_ms, gap.cause) => last.end_ms = gap.end_ms,
            _ => gaps.push(gap),
        }
    }
    gaps
}

#[cfg(test)]
mod tests {
    use lock_protocol::history::{Ended, GapCause, Impact, Kind, Order, Record};
    use lock_protocol::{LockName, Resource, SessionId};

    use super::*;

    fn query(order: Order, limit: u32) -> HistoryQuery {
        HistoryQuery { prefix: String::new(), exact: false, since_ms: 0, until_ms: 100, order, limit }
    }

    fn wait(name: &str, number: u64, start_ms: u64, end_ms: u64) -> Record {
        Record {
            resource: Resource::Lock(LockName::new(name).expect("a name")),
            kind: Kind::Wait,
            session: SessionId(1),
            identity: Default::default(),
            number,
            mode: None,
            value: None,
            start_ms,
            is_start_estimated: false,
            end_ms,
            outcome: Ended::Granted,
            status: None,
            blockers: Vec::new(),
        }
    }

    fn page(records: Vec<Record>) -> HistoryPage {
        HistoryPage { records, ..HistoryPage::default() }
    }

    fn merge(query: &HistoryQuery, pages: Vec<HistoryPage>) -> History {
        super::merge(query, &HistoryFilter::default(), pages)
    }

    #[test]
    fn paging_returns_each_record_once_despite_equal_starts_clock_skew_and_gaps() {
        let record = |index: u64, clock_ms| wait(&format!("a.{}", index % 5), index / 5, clock_ms, 90);
        let query = query(Order::Latest, 3);
        let mut filter = HistoryFilter::default();
        let mut seen = Vec::new();
        filter.by_position = true;
        for _ in 0..7 {
            let pages = [(0, 10), (1, 50)].map(|(missed, clock_ms)| {
                let mut selection = Selection::filtered(query.clone(), filter.clone(), None);
                selection.add((0..20).filter(|index| index % 3 != missed).map(|index| record(index, clock_ms)));
                let (records, more) = selection.finish();
                HistoryPage { more, ..page(records) }
            });
            let history = super::merge(&query, &filter, pages.into());
            seen.extend(history.records.iter().map(Position::of));
            filter.below = history.next.map(|next| next.parse().expect("a position"));
        }
        assert_eq!(seen, (0..20).rev().map(|index| Position::of(&record(index, 0))).collect::<Vec<_>>());
        assert_eq!(filter.below, None);
    }

    #[test]
    fn copies_merge_into_one_record_with_the_observed_start_and_end() {
        let cut_off = Record { outcome: Ended::Ongoing, ..wait("a", 7, 10, 30) };
        let joined_late = Record { is_start_estimated: true, ..wait("a", 7, 25, 60) };
        let history = merge(&query(Order::Latest, 1), vec![page(vec![cut_off]), page(vec![joined_late])]);
        assert_eq!((history.records, history.more), (vec![wait("a", 7, 10, 60)], false));
    }

    #[test]
    fn the_limit_keeps_the_latest_records_or_the_longest_wait_of_each_name() {
        let pages = vec![page(vec![wait("a", 1, 0, 50), wait("b", 3, 20, 25)]), page(vec![wait("a", 2, 10, 50)])];
        for (order, numbers, more) in [(Order::Latest, vec![3, 2], true), (Order::LongestWaits, vec![1, 3], false)] {
            let history = merge(&query(order, 2), pages.clone());
            assert_eq!((history.records.iter().map(|record| record.number).collect(), history.more), (numbers, more));
        }
    }

    #[test]
    fn two_reports_of_one_outage_are_merged_but_back_to_back_outages_are_not() {
        let shortest_lease_ms = None;
        let impact = Impact::NoSessions;
        let outage = |start_ms, end_ms| Outage { start_ms, end_ms, start_estimated: true, shortest_lease_ms, impact };
        assert_eq!(
            merge_outages(vec![outage(29, 60), outage(11, 31), outage(10, 30)]),
            [outage(10, 30), outage(29, 60)]
        );
    }

    #[test]
    fn a_gap_remains_only_where_no_member_covers_it() {
        let gap = |start_ms, end_ms, cause| Gap { start_ms, end_ms, cause };
        let old = vec![gap(10, 30, GapCause::Down), gap(70, 80, GapCause::Disk)];
        let new = vec![gap(0, 20, GapCause::NotKept), gap(20, 25, GapCause::Down), gap(60, 70, GapCause::Down)];
        let pages = [old, new].map(|gaps| HistoryPage { gaps, ..HistoryPage::default() });
        assert_eq!(merge(&query(Order::Latest, 1), pages.into()).gaps, [gap(10, 25, GapCause::Down)]);
    }
}
