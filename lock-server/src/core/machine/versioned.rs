//! An ordered map that can be written to a snapshot while it changes.
//!
//! # Why it is right
//!
//! Each object records the op that last changed it. A snapshot of the state after op S walks the keys in order, one
//! part at a time, while ops above S are executed between the parts. An object can only be changed, replaced or removed
//! through [`Versioned::entry`] and [`Versioned::get_mut`], which first save its record if the snapshot has not reached
//! it yet and it last changed at or before S. Until the snapshot reaches a key, the object as of S is therefore either
//! saved, or unchanged in the map. An object in the map that is newer than S was either saved in its old form, or did
//! not exist at S. For each key, the snapshot uses the saved record if there is one, and otherwise the object in the
//! map, skipping objects newer than S. The result is exactly the map at S.
//!
//! This costs one lookup per change while a snapshot is in progress, and nothing otherwise. Each object is saved at
//! most once per snapshot, as its record. At worst, every object that changes during a snapshot is in memory twice.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Bound, RangeBounds};

use super::snapshot::Format;

/// A skipped object counts as this many bytes, so that a part ends even if there is little to write.
const SKIPPED_OBJECT_BYTES: usize = 16;

/// What a [`Versioned`] map holds.
pub(super) trait Object<K> {
    /// The op that last changed it.
    fn changed(&self) -> u64;
    /// Appends its record for a snapshot in this format.
    fn write(&self, key: &K, format: Format, bytes: &mut Vec<u8>);
}

/// An ordered map that a snapshot can read in parts while it changes.
#[derive(Clone, Debug)]
pub(super) struct Versioned<K, V> {
    objects: BTreeMap<K, V>,
    frozen: Option<Frozen<K>>,
}

/// The part of a snapshot that is still to be written.
#[derive(Clone, Debug)]
struct Frozen<K> {
    /// The snapshot reflects the map after this op.
    op: u64,
    format: Format,
    /// The last key that the snapshot has passed.
    last_passed_key: Option<K>,
    /// Saved records of the objects after that key that have changed since the op.
    saved: BTreeMap<K, Vec<u8>>,
}

impl<K, V> Default for Versioned<K, V> {
    fn default() -> Self {
        Versioned { objects: BTreeMap::new(), frozen: None }
    }
}

impl<K: Ord + Clone, V: Object<K>> Versioned<K, V> {
    /// Builds a map from objects sorted by key. Collecting them in bulk is faster than inserting them one by one.
    pub(super) fn restored(objects: Vec<(K, V)>) -> Self {
        Versioned { objects: objects.into_iter().collect(), frozen: None }
    }

    pub(super) fn len(&self) -> usize {
        self.objects.len()
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.objects.get(key)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.objects.iter()
    }

    pub(super) fn range(&self, range: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> {
        self.objects.range(range)
    }

    /// Returns the object for modification.
    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.save(key);
        self.objects.get_mut(key)
    }

    /// Returns the object's entry for modification.
    pub(super) fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        self.save(&key);
        self.objects.entry(key)
    }

    /// Saves an object's record before its first change, if a running snapshot still has to write it.
    fn save(&mut self, key: &K) {
        let Some(frozen) = &mut self.frozen else { return };
        if frozen.last_passed_key.as_ref() >= Some(key) {
            return;
        }
        if let Some(object) = self.objects.get(key)
            && object.changed() <= frozen.op
            && let Entry::Vacant(place) = frozen.saved.entry(key.clone())
        {
            let mut record = Vec::new();
            object.write(key, frozen.format, &mut record);
            place.insert(record);
        }
    }

    /// Begins a snapshot of the map as it is after this op.
    pub(super) fn freeze(&mut self, op: u64, format: Format) {
        self.frozen = Some(Frozen { op, format, last_passed_key: None, saved: BTreeMap::new() });
    }

    /// Abandons the snapshot.
    pub(super) fn thaw(&mut self) {
        self.frozen = None;
    }

    /// Appends records until `bytes` reaches the budget. Returns true if all records of this map are written, or if the
    /// map is not part of a running snapshot.
    pub(super) fn write_some(&mut self, budget_bytes: usize, bytes: &mut Vec<u8>) -> bool {
        let Some(frozen) = &mut self.frozen else { return true };
        let start = frozen.last_passed_key.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let mut live = self.objects.range((start, Bound::Unbounded)).peekable();

        // Merge the map and the saved records by key. An object that an op has removed is only among the saved ones.
        let mut spent = bytes.len();
        while spent < budget_bytes {
            let saved = frozen.saved.first_key_value().map(|(key, _)| key);
            let key = match (live.peek(), saved) {
                (None, None) => {
                    self.frozen = None;
                    return true;
                }
                (Some((key, _)), None) => (*key).clone(),
                (None, Some(saved)) => saved.clone(),
                (Some((key, _)), Some(saved)) => (*key).min(saved).clone(),
            };

            let object = live.next_if(|(next, _)| **next == key).map(|(_, object)| object);
            let before = bytes.len();
            let saved_record = frozen.saved.remove(&key);
            if let Some(record) = saved_record {
                // The saved record shows the object as it was when the snapshot began.
                bytes.extend_from_slice(&record);
            } else if let Some(object) = object
                && object.changed() <= frozen.op
            {
                object.write(&key, frozen.format, bytes);
            } else {
                // The object did not exist when the snapshot began.
                spent += SKIPPED_OBJECT_BYTES;
            }
            spent += bytes.len() - before;
            frozen.last_passed_key = Some(key);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An object that contains only the op that created it.
    #[derive(Clone, Debug)]
    struct Stamp(u64);

    impl Object<u8> for Stamp {
        fn changed(&self) -> u64 {
            self.0
        }
        fn write(&self, key: &u8, _: Format, bytes: &mut Vec<u8>) {
            bytes.extend([*key, self.0 as u8]);
        }
    }

    fn set(map: &mut Versioned<u8, Stamp>, key: u8, op: u64) {
        *map.entry(key).or_insert(Stamp(op)) = Stamp(op);
    }

    fn remove(map: &mut Versioned<u8, Stamp>, key: u8) {
        if let Entry::Occupied(entry) = map.entry(key) {
            entry.remove();
        }
    }

    /// The parts of a snapshot, with one of the changes applied before each.
    fn parts(map: &mut Versioned<u8, Stamp>, changes: &[fn(&mut Versioned<u8, Stamp>)]) -> Vec<Vec<u8>> {
        let mut parts = Vec::new();
        let mut changes = changes.iter();
        loop {
            if let Some(change) = changes.next() {
                change(map);
            }
            let mut bytes = Vec::new();
            let is_last = map.write_some(2, &mut bytes);
            parts.push(bytes);
            if is_last {
                return parts;
            }
        }
    }

    #[test]
    fn a_snapshot_shows_each_object_as_it_was_when_the_snapshot_began() {
        let mut map = Versioned::default();
        for key in 1..=6 {
            set(&mut map, 10 * key, u64::from(key));
        }
        map.freeze(6, Format::V6);
        let whole = parts(
            &mut map,
            &[
                |map| {
                    set(map, 20, 7); // before the snapshot reaches it
                    remove(map, 30);
                    set(map, 35, 7); // new
                },
                |map| {
                    set(map, 10, 8); // the snapshot has it already
                    set(map, 20, 8); // for the second time
                    set(map, 30, 8); // created again
                },
                |map| remove(map, 35),
                |map| remove(map, 60),
            ],
        );
        assert_eq!(whole.concat(), [10, 1, 20, 2, 30, 3, 40, 4, 50, 5, 60, 6]);
        assert!(whole.iter().all(|part| part.len() <= 2), "each part fills its budget: {whole:?}");
    }

    #[test]
    fn objects_that_are_newer_than_the_snapshot_count_toward_its_budget() {
        let mut map = Versioned::default();
        map.freeze(0, Format::V6);
        for key in 1..=5 {
            set(&mut map, key, 1);
        }
        assert_eq!(parts(&mut map, &[]).len(), 6, "one object in each part, then the end");
    }
}
