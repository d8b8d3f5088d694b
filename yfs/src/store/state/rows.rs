//! An ordered byte map that layers recent in-memory changes on top of the last checkpoint.
//!
//! Cloning takes constant time, and the clone is unaffected by later changes, so the store can answer queries and write
//! checkpoints from clones while it executes further commands.

use std::cmp::Ordering;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;

/// Per-change memory overhead on top of its key and value, in bytes.
const CHANGE_BYTES: usize = 150;

/// A key and its value.
pub(crate) type Row = (Bytes, Bytes);
/// New values by key. `None` removes a row.
pub(crate) type Changes = OrdMap<Bytes, Option<Bytes>>;
pub(crate) type RowIterator<'a> = Box<dyn Iterator<Item = Row> + 'a>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Ascending,
    Descending,
}

/// The rows of one checkpoint. A failed read does not return, but stops the process (Y10).
pub(crate) trait Base: Debug + Send + Sync {
    fn get(&self, key: &[u8]) -> Option<Bytes>;

    /// The rows from `from` up to `to`.
    fn range(&self, from: &[u8], to: &[u8], order: Order) -> RowIterator<'_>;

    /// Reads these rows from storage, even if they are cached, to detect damage.
    fn verify(&self, _from: &[u8], _to: &[u8]) {}
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Rows {
    recent: Changes,
    /// Memory used by `recent`, in bytes.
    recent_bytes: usize,
    /// The changes in the checkpoint that is being written.
    frozen: Changes,
    /// `None` before the first checkpoint.
    base: Option<Arc<dyn Base>>,
}

impl Rows {
    pub(crate) fn with_base(base: Arc<dyn Base>) -> Self {
        Rows { base: Some(base), ..Rows::default() }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Bytes> {
        match self.recent.get(key).or_else(|| self.frozen.get(key)) {
            Some(changed) => changed.clone(),
            None => self.base.as_ref()?.get(key),
        }
    }

    /// The rows from `from` up to `to`.
    pub(crate) fn range(&self, from: Bytes, to: Bytes, order: Order) -> RowIterator<'_> {
        let nothing = || Box::new(std::iter::empty()) as RowIterator<'_>;
        if from >= to {
            return nothing();
        }
        let mut rows = self.base.as_ref().map_or_else(nothing, |base| base.range(&from, &to, order));
        for changes in [&self.frozen, &self.recent].into_iter().filter(|changes| !changes.is_empty()) {
            let changes = changes.range(from.clone()..to.clone());
            rows = match order {
                Order::Ascending => overlay(changes, rows, order),
                Order::Descending => overlay(changes.rev(), rows, order),
            };
        }
        rows
    }

    /// See [`Base::verify`].
    pub(crate) fn verify(&self, from: &[u8], to: &[u8]) {
        if let Some(base) = &self.base {
            base.verify(from, to);
        }
    }

    /// Sets or removes a row.
    pub(crate) fn set(&mut self, key: Bytes, value: Option<Bytes>) {
        let fixed_bytes = CHANGE_BYTES + key.len();
        let size = |value: &Option<Bytes>| fixed_bytes + value.as_ref().map_or(0, Bytes::len);
        let before = if value.is_none() && self.base.is_none() && self.frozen.is_empty() {
            self.recent.remove(&key)
        } else {
            self.recent_bytes += size(&value);
            self.recent.insert(key, value)
        };
        self.recent_bytes -= before.as_ref().map_or(0, size);
    }

    /// Memory used by the changes since the last [`Rows::freeze`], in bytes.
    pub(crate) fn recent_bytes(&self) -> usize {
        self.recent_bytes
    }

    /// Returns the changes for the next checkpoint.
    pub(crate) fn freeze(&mut self) -> Changes {
        assert!(self.frozen.is_empty(), "one checkpoint is written at a time");
        self.frozen = std::mem::take(&mut self.recent);
        self.recent_bytes = 0;
        self.frozen.clone()
    }

    /// Switches to the checkpoint that includes the frozen changes.
    pub(crate) fn rebase(&mut self, base: Arc<dyn Base>) {
        self.frozen = Changes::new();
        self.base = Some(base);
    }
}

/// Merges changes into rows. Both must be sorted in `order`. A change adds, replaces or removes the row with its key.
fn overlay<'a>(
    changes: impl Iterator<Item = (&'a Bytes, &'a Option<Bytes>)> + 'a,
    rows: RowIterator<'a>,
    order: Order,
) -> RowIterator<'a> {
    let mut changes = changes.peekable();
    let mut rows = rows.peekable();
    Box::new(std::iter::from_fn(move || {
        loop {
            let Some((changed, _)) = changes.peek() else { return rows.next() };
            if let Some((key, _)) = rows.peek() {
                let row_position = match order {
                    Order::Ascending => key.cmp(changed),
                    Order::Descending => key.cmp(changed).reverse(),
                };
                match row_position {
                    // The row comes before the next change, so it is unchanged.
                    Ordering::Less => return rows.next(),
                    // The change overrides the row.
                    Ordering::Equal => drop(rows.next()),
                    Ordering::Greater => {}
                }
            }

            // A removal has no value and yields nothing, so the loop continues.
            if let (key, Some(value)) = changes.next()? {
                return Some((key.clone(), value.clone()));
            }
        }
    }))
}
