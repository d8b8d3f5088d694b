//! Series that are labelled with the name of a job or an identity.
//!
//! Clients choose these names, so their number must be bounded. Each kind of problem has its own bound, so that a
//! frequent one does not hide the others. The names can also be confidential ([`ShownNames`]). A single series with an
//! empty name stands for all names that are hidden or beyond the bound, so alerts still fire for them.
//!
//! Events are reported as ages rather than counters, because Prometheus cannot see the first increment of a new series.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rsm_service::{Family, Page};

use crate::shell::options::metrics_names::ShownNames;

/// How long an event keeps its series. This is longer than the alerts' windows.
const EVENT_RETENTION: Duration = Duration::from_secs(3600);

/// For each kind, the names with the highest values.
#[derive(Clone, Debug, Default)]
pub(super) struct TopNames<V> {
    shown: ShownNames,
    kinds: BTreeMap<&'static str, Kind<V>>,
}

#[derive(Clone, Debug)]
struct Kind<V> {
    names: BTreeMap<String, V>,
    /// Highest value among the names that are hidden or beyond the bound.
    rest: Option<V>,
}

impl<V: Copy + PartialOrd> TopNames<V> {
    pub(super) fn new(shown: ShownNames) -> Self {
        TopNames { shown, kinds: BTreeMap::new() }
    }

    /// Sets the value for a name. If that exceeds the bound, the name with the lowest value loses its own series.
    pub(super) fn set(&mut self, kind: &'static str, name: &str, value: V) {
        let kind = self.kinds.entry(kind).or_insert(Kind { names: BTreeMap::new(), rest: None });
        // The series with the empty name is reserved for the rest.
        if name.is_empty() || !self.shown.includes(name) {
            return kind.add_to_rest(value);
        }
        kind.names.insert(name.to_owned(), value);
        if kind.names.len() > self.shown.count_max {
            kind.evict_lowest();
        }
    }

    /// The name, kind and value of each series.
    pub(super) fn samples(&self) -> impl Iterator<Item = ([&str; 2], V)> {
        self.kinds.iter().flat_map(|(kind, Kind { names, rest })| {
            let named = names.iter().map(|(name, value)| (name.as_str(), *value));
            named.chain(rest.map(|rest| ("", rest))).map(|(name, value)| ([name, *kind], value))
        })
    }
}

impl<V: Copy + PartialOrd> Kind<V> {
    /// Removes the name with the lowest value. Among equal values, the names that sort first are kept.
    fn evict_lowest(&mut self) {
        let least = self.names.iter().reduce(|least, next| if next.1 <= least.1 { next } else { least });
        let Some((name, &value)) = least else { return };
        let name = name.clone();
        self.names.remove(&name);
        self.add_to_rest(value);
    }

    fn add_to_rest(&mut self, value: V) {
        let has_greater_value = self.rest.is_some_and(|rest| rest > value);
        if !has_greater_value {
            self.rest = Some(value);
        }
    }
}

/// The latest event for each name. The series are ages, because Prometheus cannot see the first increase of a new
/// counter.
#[derive(Debug)]
pub(super) struct Events(Mutex<TopNames<Instant>>);

impl Events {
    pub(super) fn new(shown: ShownNames) -> Self {
        Events(Mutex::new(TopNames::new(shown)))
    }

    pub(super) fn note(&self, kind: &'static str, name: &str) {
        self.0.lock().set(kind, name, Instant::now());
    }

    pub(super) fn write(&self, page: &mut Page, family: &Family, labels: [&str; 2]) {
        let events = self.0.lock().clone();
        let recent = events.samples().filter(|(_, at)| at.elapsed() < EVENT_RETENTION);
        page.with_two_labels(family, labels, recent.map(|(of, at)| (of, at.elapsed().as_secs())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::options::table::LockSettings;

    #[test]
    fn names_over_the_limit_share_one_series_and_do_not_crowd_out_other_kinds() {
        for (names_max, expected) in [
            (2, &[(["998", "a"], 998), (["999", "a"], 999), (["", "a"], 997), (["rare", "b"], 0)][..]),
            (0, &[(["", "a"], 999), (["", "b"], 0)]),
        ] {
            let table = LockSettings { metrics_names: Some(names_max), ..LockSettings::default() };
            let mut named = TopNames::new(ShownNames::new(&table));
            named.set("b", "rare", 0);
            for value in (0..1000).map(|step| step * 7 % 1000) {
                named.set("a", &value.to_string(), value);
            }
            assert_eq!(named.samples().collect::<Vec<_>>(), expected);
        }
    }
}
