//! The external resources that the locks protect: counters that clients read and increment, and sets that they read and
//! extend. A lost update proves a bug in the service. The fenced store accepts a request only if its token is at least
//! as high as every token it has seen for the lock, and clients write to it even if their guard is invalid. The timed
//! store accepts a request only within the guard's reported validity, measured on a shared clock. In both stores, the
//! value must not have changed since the writer read it.
//!
//! The set checks the time as the timed store does, but not the value. A write replaces the set with the elements that
//! the writer read, plus one new element. At the end, every element that was added must be in the set.

use std::collections::BTreeMap;

use super::diary::{Store, StoreRequest, Value};

/// A counter and its last writer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counter {
    value: u64,
    greatest_token: u64,
    /// The client and its call number.
    writer: Option<(u64, u64)>,
}

/// Every element that was added, and the current contents.
#[derive(Debug, Default)]
struct Set {
    elements: Value,
    added: Value,
}

/// A counter or a set for each lock in each store.
#[derive(Debug, Default)]
pub(crate) struct Stores {
    counters: BTreeMap<(Store, u64), Counter>,
    sets: BTreeMap<u64, Set>,
    /// Accepted writes.
    pub(crate) accepted_writes: u64,
    /// Requests that were rejected because of their time or token.
    pub(crate) rejected_requests: u64,
}

impl Stores {
    /// Executes a request. Returns the resulting value, or `None` if the request is rejected.
    ///
    /// # Errors
    /// Fails if the service violated its guarantee.
    pub(crate) fn serve(&mut self, client: u64, ask: &StoreRequest, now: u64) -> Result<Option<Value>, String> {
        let counter = self.counters.entry((ask.store, ask.lock)).or_default();
        let late = if ask.store == Store::Fenced { ask.token < counter.greatest_token } else { now >= ask.until };
        if late {
            self.rejected_requests += 1;
            return Ok(None);
        }
        self.accepted_writes += u64::from(ask.replace.is_some());
        if ask.store == Store::Set {
            let set = self.sets.entry(ask.lock).or_default();
            if let Some(read) = &ask.replace {
                let element = client << 32 | ask.op;
                set.added.push(element);
                set.elements = read.iter().copied().chain([element]).collect();
            }
            return Ok(Some(set.elements.clone()));
        }
        counter.greatest_token = counter.greatest_token.max(ask.token);
        let Some(read) = &ask.replace else { return Ok(Some(vec![counter.value])) };
        if *read != [counter.value] {
            let (other, op) = counter.writer.unwrap_or_default();
            return Err(format!(
                "an update is lost in the {:?} store: client {client} op {} read {read:?} and writes the next under token {}, but client {other} \
                 op {op} has made it {} meanwhile: lock campaign/{} guarded nothing",
                ask.store, ask.op, ask.token, counter.value, ask.lock
            ));
        }
        counter.value += 1;
        counter.writer = Some((client, ask.op));
        Ok(Some(vec![counter.value]))
    }

    /// An added element that is missing from its set.
    pub(crate) fn lost_element(&self) -> Option<String> {
        self.sets.iter().find_map(|(lock, set)| {
            let lost = set.added.iter().find(|element| !set.elements.contains(element))?;
            let client = lost >> 32;
            let op = lost & u64::from(u32::MAX);
            Some(format!("an element that client {client} op {op} added to a set is lost: lock campaign/{lock} did not protect it"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(store: Store, token: u64, until: u64, replace: Option<u64>) -> StoreRequest {
        StoreRequest { op: token, lock: 0, token, until, store, replace: replace.map(|read| vec![read]) }
    }

    fn holds(value: u64) -> Result<Option<Value>, String> {
        Ok(Some(vec![value]))
    }

    #[test]
    fn the_fenced_store_refuses_the_write_of_an_earlier_grant() {
        let mut stores = Stores::default();
        assert_eq!(stores.serve(1, &ask(Store::Fenced, 5, 0, None), 9), holds(0));
        assert_eq!(stores.serve(2, &ask(Store::Fenced, 7, 0, None), 9), holds(0));
        assert_eq!(stores.serve(1, &ask(Store::Fenced, 5, 0, Some(0)), 9), Ok(None));
        assert_eq!(stores.serve(2, &ask(Store::Fenced, 7, 0, Some(0)), 9), holds(1));
    }

    #[test]
    fn two_grants_with_the_same_token_lose_an_update_and_are_detected() {
        let mut stores = Stores::default();
        for client in [1, 2] {
            assert_eq!(stores.serve(client, &ask(Store::Fenced, 5, 0, None), 9), holds(0));
        }
        assert_eq!(stores.serve(1, &ask(Store::Fenced, 5, 0, Some(0)), 9), holds(1));
        assert!(stores.serve(2, &ask(Store::Fenced, 5, 0, Some(0)), 9).is_err());
    }

    #[test]
    fn the_timed_store_refuses_late_writes_and_finds_two_concurrent_writers() {
        let mut stores = Stores::default();
        assert_eq!(stores.serve(1, &ask(Store::Timed, 5, 20, None), 9), holds(0));
        assert_eq!(stores.serve(2, &ask(Store::Timed, 7, 40, None), 19), holds(0));
        assert_eq!(stores.serve(2, &ask(Store::Timed, 7, 40, Some(0)), 20), holds(1));
        assert_eq!(stores.serve(1, &ask(Store::Timed, 5, 20, Some(0)), 20), Ok(None));
        assert!(stores.serve(1, &ask(Store::Timed, 5, 22, Some(0)), 21).is_err());
    }

    #[test]
    fn a_write_of_an_outdated_set_loses_the_elements_added_in_between() {
        let mut stores = Stores::default();
        let add = |op, read: &Value| StoreRequest { op, replace: Some(read.clone()), ..ask(Store::Set, 1, 9, None) };
        let empty = Value::new();
        let one = stores.serve(1, &add(1, &empty), 0).expect("it judges nothing").expect("in time");
        stores.serve(2, &add(1, &one), 0).expect("it judges nothing");
        assert_eq!(stores.lost_element(), None);
        assert_eq!(stores.serve(2, &add(2, &empty), 9), Ok(None), "too late, so neither added nor lost");
        stores.serve(3, &add(1, &one), 8).expect("it judges nothing");
        assert!(stores.lost_element().is_some_and(|lost| lost.contains("client 2 op 1")));
    }
}
