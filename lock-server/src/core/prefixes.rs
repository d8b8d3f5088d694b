//! A set of prefixes that can quickly find those that match a name.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

/// Prefixes, each with a value.
#[derive(Clone, Debug)]
pub(crate) struct Prefixes<T>(BTreeMap<String, T>);

impl<T> Default for Prefixes<T> {
    fn default() -> Self {
        Prefixes(BTreeMap::new())
    }
}

impl<T> Prefixes<T> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn get_mut(&mut self, prefix: &str) -> Option<&mut T> {
        self.0.get_mut(prefix)
    }

    pub(crate) fn insert(&mut self, prefix: &str, value: T) {
        self.0.insert(prefix.to_owned(), value);
    }

    pub(crate) fn remove(&mut self, prefix: &str) {
        self.0.remove(prefix);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &T)> {
        self.0.iter().map(|(prefix, value)| (prefix.as_str(), value))
    }

    /// Whether the name begins with one of the prefixes.
    pub(crate) fn covers(&self, name: &str) -> bool {
        self.longest(name).is_some()
    }

    /// Visits the value of each prefix that this name starts with, longest first.
    pub(crate) fn for_each_matching(&mut self, mut name: &str, mut visit: impl FnMut(&mut T)) {
        while let Some(prefix) = self.longest(name) {
            visit(self.0.get_mut(prefix).expect("it was just found"));
            let Some((last, _)) = prefix.char_indices().next_back() else { return };
            name = &prefix[..last];
        }
    }

    /// The longest prefix that this name starts with.
    ///
    /// The search takes the greatest key that is less than or equal to the name. If that key is a prefix of the name,
    /// it is the longest one. Otherwise, every prefix of the name in the set is also a prefix of that key, so the
    /// search continues with the common prefix of the two.
    fn longest<'a>(&self, mut name: &'a str) -> Option<&'a str> {
        loop {
            let (prefix, _) = self.0.range::<str, _>((Unbounded, Included(name))).next_back()?;
            if name.starts_with(prefix.as_str()) {
                return Some(&name[..prefix.len()]);
            }
            name = common_prefix(name, prefix);
        }
    }
}

fn common_prefix<'a>(one: &'a str, other: &str) -> &'a str {
    let differs = one.char_indices().zip(other.chars()).find(|((_, one), other)| one != other);
    differs.map_or(one, |((at, _), _)| &one[..at])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_name_matches_exactly_the_prefixes_it_starts_with(
            prefixes in prop::collection::btree_set("[abé]{0,5}", 0..20),
            name in "[abé]{1,8}",
        ) {
            let mut set = Prefixes::default();
            for prefix in &prefixes {
                set.insert(prefix, prefix.as_str());
            }
            let mut found = Vec::new();
            set.for_each_matching(&name, |prefix| found.push(*prefix));
            prop_assert_eq!(set.covers(&name), !found.is_empty());
            let mut expected: Vec<&str> =
                prefixes.iter().map(String::as_str).filter(|prefix| name.starts_with(prefix)).collect();
            expected.reverse();
            prop_assert_eq!(found, expected);
        }
    }
}
