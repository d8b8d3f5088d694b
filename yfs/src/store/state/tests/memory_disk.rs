//! An in-memory database, whose checkpoints finish when the test says so.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::model::service::Marker;
use crate::store::state::checkpoints::{Disk, HeadRow};
use crate::store::state::machine::Store;
use crate::store::state::rows::{Base, Changes, Order, RowIterator};

#[derive(Clone, Debug, Default)]
pub(super) struct Table(pub(super) BTreeMap<Bytes, Bytes>);

impl Table {
    pub(super) fn change(&mut self, changes: Changes) {
        for (key, value) in changes {
            match value {
                Some(value) => self.0.insert(key, value),
                None => self.0.remove(&key),
            };
        }
    }
}

impl Base for Table {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.0.get(key).cloned()
    }

    fn range(&self, from: &[u8], to: &[u8], order: Order) -> RowIterator<'_> {
        let rows = self.0.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
        let rows = rows.map(|(key, value)| (key.clone(), value.clone()));
        if order == Order::Ascending { Box::new(rows) } else { Box::new(rows.rev()) }
    }
}

/// The durable rows, and the checkpoint that is being written.
#[derive(Clone, Debug, Default)]
pub(super) struct MemoryDisk(Arc<Mutex<(Table, Option<Running>)>>);

/// A checkpoint's changes, and whether it is the first checkpoint.
type Running = (Changes, bool);

impl MemoryDisk {
    /// Starts a member. Any unfinished checkpoint is lost.
    pub(super) fn store(&self) -> Store {
        self.0.lock().1 = None;
        Store::new(Box::new(self.clone()))
    }

    /// Makes the running checkpoint durable.
    pub(super) fn flush(&self) {
        let (table, running) = &mut *self.0.lock();
        if let Some((changes, is_first)) = running.take() {
            table.0.retain(|_, _| !is_first);
            table.change(changes);
        }
    }
}

impl Disk for MemoryDisk {
    fn open(&mut self, marker: Marker) -> Option<Arc<dyn Base>> {
        let table = self.0.lock().0.clone();
        HeadRow::read(&table).ok()?.marker().includes(marker).then(|| Arc::new(table) as _)
    }

    fn prepare(&mut self, marker: Marker) -> bool {
        self.open(marker).is_some()
    }

    fn fetch(&mut self, marker: Marker) -> Result<Arc<dyn Base>, String> {
        self.open(marker).ok_or_else(|| "the database is behind the marker".into())
    }

    fn write(&mut self, changes: Changes, is_first: bool) {
        self.0.lock().1 = Some((changes, is_first));
    }

    fn written(&mut self, waits: bool) -> Option<Arc<dyn Base>> {
        if waits {
            self.flush();
        }
        let (table, running) = &*self.0.lock();
        running.is_none().then(|| Arc::new(table.clone()) as _)
    }
}
