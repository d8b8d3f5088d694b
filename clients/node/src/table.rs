//! Values that JavaScript refers to by a number.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

/// A number that is never reused within its table. JavaScript numbers are exact up to 2^53.
pub(crate) type Key = i64;

/// Clones refer to the same table.
pub(crate) struct Table<T>(Rc<RefCell<Entries<T>>>);

struct Entries<T> {
    last_key: Key,
    values: HashMap<Key, T>,
}

impl<T> Table<T> {
    pub(crate) fn new() -> Self {
        Table(Rc::new(RefCell::new(Entries { last_key: 0, values: HashMap::new() })))
    }

    pub(crate) fn add(&self, value: T) -> Key {
        let entries = &mut *self.0.borrow_mut();
        entries.last_key += 1;
        entries.values.insert(entries.last_key, value);
        entries.last_key
    }

    /// Adds a value under a key that JavaScript has chosen. Such keys are negative.
    pub(crate) fn insert(&self, key: Key, value: T) {
        self.0.borrow_mut().values.insert(key, value);
    }

    /// Returns `None` if the value was removed. `use_it` must not use this table.
    pub(crate) fn with<R>(&self, key: Key, use_it: impl FnOnce(&mut T) -> R) -> Option<R> {
        self.0.borrow_mut().values.get_mut(&key).map(use_it)
    }

    pub(crate) fn remove(&self, key: Key) -> Option<T> {
        self.0.borrow_mut().values.remove(&key)
    }

    pub(crate) fn clear(&self) {
        self.0.borrow_mut().values.clear();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().values.is_empty()
    }
}

impl<T> Clone for Table<T> {
    fn clone(&self) -> Self {
        Table(Rc::clone(&self.0))
    }
}
