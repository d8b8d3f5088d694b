//! Filters, sorts and paginates the rows of a list.

use std::cmp::Ordering;
use std::fmt::Write;
use std::iter::once;

use lock_client::{Job, Mark, SessionEntry, SessionId};
use serde::Serialize;
use serde_json::{Value, json};

use super::history::SessionIdentity;
use crate::jobs::{job_json, urgency};
use crate::requests::{Search, Sort};

/// A session in a row.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Party<'a> {
    pub(super) session: SessionId,
    pub(super) client: &'a str,
    pub(super) host: &'a str,
    pub(super) pid: u32,
    /// How long it has been holding or waiting.
    pub(super) since_ms: u64,
}

impl Party<'_> {
    pub(super) fn identity(self) -> SessionIdentity {
        SessionIdentity {
            session: self.session,
            client: self.client.to_owned(),
            host: self.host.to_owned(),
            pid: self.pid,
        }
    }
}

/// A row matches if each word of the search appears in its name, or in the name, host or process id of one of its
/// sessions, ignoring case. A number also matches the session with that id, and `session:7` matches only that session.
pub(super) struct Matcher {
    words: Vec<String>,
    sessions: Vec<SessionId>,
    /// The words that are numbers. An id is long enough to contain many process ids, so it only matches as a whole.
    numbers: Vec<u64>,
    /// The text of the current row.
    buffer: String,
}

impl Matcher {
    pub(super) fn new(text: &str) -> Self {
        let numbers = text.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        let mut matcher = Matcher { words: Vec::new(), sessions: Vec::new(), numbers, buffer: String::new() };
        for word in text.split_whitespace() {
            match word.strip_prefix("session:").and_then(|id| id.parse().ok()) {
                Some(id) => matcher.sessions.push(SessionId(id)),
                None => matcher.words.push(word.to_lowercase()),
            }
        }
        matcher
    }

    fn matches_run(&mut self, run: &Mark) -> bool {
        let party = Party { session: run.session, client: &run.client, host: &run.host, pid: run.pid, since_ms: 0 };
        self.matches(run.name.as_str(), once(party))
    }

    /// Whether the row with this name and these sessions matches all words and all sessions in the search.
    pub(super) fn matches<'a>(&mut self, name: &str, parties: impl Iterator<Item = Party<'a>>) -> bool {
        if self.words.is_empty() && self.sessions.is_empty() {
            return true;
        }
        let mut missing = self.sessions.clone();
        name.clone_into(&mut self.buffer);
        for Party { session, client, host, pid, .. } in parties {
            missing.retain(|wanted| *wanted != session);
            write!(self.buffer, " {client} {host} {pid}").ok();
            if self.numbers.contains(&session.0) {
                write!(self.buffer, " {session}").ok();
            }
        }

        // A word such as `session:7` can also be part of the name.
        if name.contains("session:") {
            missing.retain(|wanted| !name.contains(&format!("session:{wanted}")));
        }

        // ASCII text is converted in place, which saves an allocation for each row.
        if self.buffer.is_ascii() {
            self.buffer.make_ascii_lowercase();
        } else {
            self.buffer = self.buffer.to_lowercase();
        }
        missing.is_empty() && self.words.iter().all(|word| self.buffer.contains(word.as_str()))
    }
}

/// Whether the search is for exactly this name, ignoring case.
pub(super) fn is_exact(search: &Search, name: &str) -> bool {
    !name.is_empty() && name.eq_ignore_ascii_case(search.text.trim())
}

/// Builds the result of a search. Only the returned rows are sorted.
///
/// A row whose name matches exactly comes first in every sort order, because no longer search string could separate it
/// from the names that contain it.
pub(super) fn page<T: Copy>(
    mut rows: Vec<T>,
    search: &Search,
    has_exact_name: impl Fn(&T) -> bool,
    compare: impl Fn(&T, &T) -> Ordering,
    list: impl FnMut(T) -> Value,
) -> Value {
    let compare = |one: &T, other: &T| {
        let order = if search.reverse { compare(other, one) } else { compare(one, other) };
        has_exact_name(other).cmp(&has_exact_name(one)).then(order)
    };
    let total = rows.len();
    let end = search.offset.saturating_add(search.limit);
    if end < total {
        rows.select_nth_unstable_by(end, compare);
        rows.truncate(end);
    }
    if search.offset < rows.len() {
        rows.select_nth_unstable_by(search.offset, compare);
    }
    let mut rows = rows.split_off(search.offset.min(rows.len()));
    rows.sort_unstable_by(compare);
    json!({ "rows": rows.into_iter().map(list).collect::<Vec<_>>(), "total": total, "stale": false, "partial": false })
}

pub(super) fn sessions(sessions: &[SessionEntry], search: &Search) -> Value {
    let mut matcher = Matcher::new(&search.text);
    let found = sessions.iter().filter(|it| {
        matcher.matches(
            "",
            once(Party { session: it.session, client: &it.client, host: &it.host, pid: it.pid, since_ms: 0 }),
        )
    });
    let compare = |one: &&SessionEntry, other: &&SessionEntry| {
        let order = match search.sort {
            Sort::Waiting => other.waits.cmp(&one.waits),
            Sort::Holder => (other.locks + other.permits).cmp(&(one.locks + one.permits)),
            Sort::Time => one.lease_left_ms.cmp(&other.lease_left_ms),
            Sort::Name => Ordering::Equal,
        };
        order.then_with(|| (&one.client, one.session).cmp(&(&other.client, other.session)))
    };
    page(found.collect(), search, |session| is_exact(search, &session.client), compare, |session| json!(session))
}

pub(super) fn marks(marks: &[Mark], search: &Search) -> Value {
    let mut matcher = Matcher::new(&search.text);
    let found = marks.iter().filter(|mark| matcher.matches_run(mark));
    let compare = |one: &&Mark, other: &&Mark| compare_runs(one, other, search.sort);
    page(found.collect(), search, |mark| is_exact(search, mark.name.as_str()), compare, |mark| json!(mark))
}

/// Returns the page of jobs that match the search. `now_ms` is Unix time.
pub(super) fn jobs<'a>(jobs: impl Iterator<Item = &'a Job>, search: &Search, now_ms: u64) -> Value {
    let mut matcher = Matcher::new(&search.text);
    let found = jobs.filter(|job| matcher.matches_run(&job.run));
    let compare = |one: &&Job, other: &&Job| compare_jobs(one, other, search.sort, now_ms);
    page(found.collect(), search, |job| is_exact(search, job.run.name.as_str()), compare, |job| job_json(job, now_ms))
}

/// Orders jobs by their latest runs. [`Sort::Waiting`] puts the most urgent first, followed by those with a schedule.
fn compare_jobs(one: &Job, other: &Job, sort: Sort, now_ms: u64) -> Ordering {
    let rank = |job: &Job| (urgency(job, now_ms), job.schedule.is_some());
    let order = if sort == Sort::Waiting { rank(other).cmp(&rank(one)) } else { Ordering::Equal };
    order.then_with(|| compare_runs(&one.run, &other.run, sort))
}

fn compare_runs(one: &Mark, other: &Mark, sort: Sort) -> Ordering {
    let order = match sort {
        Sort::Holder => (&one.client, &one.host).cmp(&(&other.client, &other.host)),
        Sort::Time => other.started_ms.cmp(&one.started_ms),
        Sort::Name | Sort::Waiting => Ordering::Equal,
    };
    order.then_with(|| one.name.cmp(&other.name))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::requests::List;

    #[test]
    fn a_row_matches_if_its_name_and_its_sessions_contain_all_words() {
        let party = Party { session: SessionId(7), client: "Müller-Job", host: "db1", pid: 4242, since_ms: 0 };
        let matches = |text| Matcher::new(text).matches("orders/42", once(party));
        for text in ["", "DERS/4", "MÜLLER db1", " 4242 ", "session:7 orders", "7"] {
            assert!(matches(text), "{text}");
        }
        for text in ["db2", "orders db2", "session:71", "jobdb1"] {
            assert!(!matches(text), "{text}");
        }
        assert!(Matcher::new("session:9").matches("web/session:9", once(party)));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_page_is_a_slice_of_the_sorted_list(
            mut rows in prop::collection::vec(any::<u8>(), 0..40), offset in 0..50usize, limit in 1..20usize, reverse: bool,
        ) {
            let search = Search { list: List::Locks, text: String::new(), sort: Sort::Name, reverse, offset, limit };
            let found = page(rows.clone(), &search, |_| false, u8::cmp, |row| json!(row));
            rows.sort_by_key(|row| if reverse { u8::MAX - row } else { *row });
            prop_assert_eq!(&found["rows"], &json!(rows.iter().skip(offset).take(limit).collect::<Vec<_>>()));
            prop_assert_eq!(&found["total"], &json!(rows.len()));
        }
    }
}
