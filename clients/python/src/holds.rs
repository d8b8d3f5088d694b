//! Which thread or task of a client holds which lock.
//!
//! The list belongs to the client, not to a lock object. So a lock stays held if the program drops
//! that object, and an owner is recognised through every object with the same name.

use hashbrown::HashMap;
use lock_client::LockName;
use pyo3::prelude::*;

use crate::held::Held;
use crate::request::Request;

/// Id of a thread, greenlet or asyncio task.
pub(crate) type Owner = u64;

/// One successful acquire of one lock.
pub(crate) struct Hold {
    pub(crate) owner: Owner,
    /// Whether a `with` block made it. Then its owner is the one that will release it.
    pub(crate) is_block: bool,
    /// Nested holds of a reentrant lock share this object.
    pub(crate) held: Py<Held>,
    /// The lock object. It refers to the client, so a client with holds is never collected.
    pub(crate) request: Py<Request>,
}

/// The holds of each lock, oldest first. Dropping a hold can run Python code, so every method
/// returns the holds that it removes.
#[derive(Default)]
pub(crate) struct Holds {
    by_name: HashMap<LockName, Vec<Hold>>,
    /// An empty list, whose memory the next lock uses.
    spare: Vec<Hold>,
}

impl Holds {
    pub(crate) fn add(&mut self, name: &LockName, hold: Hold) {
        self.by_name.entry(name.clone()).or_insert_with(|| std::mem::take(&mut self.spare)).push(hold);
    }

    pub(crate) fn of(&self, name: &LockName) -> &[Hold] {
        self.by_name.get(name).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Hold> {
        self.by_name.values().flatten()
    }

    /// Removes the hold at the position that `choose` returns.
    pub(crate) fn remove(&mut self, name: &LockName, choose: impl FnOnce(&[Hold]) -> Option<usize>) -> Option<Hold> {
        let hashbrown::hash_map::EntryRef::Occupied(mut holds) = self.by_name.entry_ref(name) else { return None };
        let position = choose(holds.get())?;
        let hold = holds.get_mut().remove(position);
        if holds.get().is_empty() {
            self.spare = holds.remove();
        }
        Some(hold)
    }
}

/// Position of the hold that `owner` means when it uses `request`: its own newest one through
/// this object. Without one, a reentrant lock takes the owner's hold through another object.
/// Any other lock takes its only hold, because any thread may release a `threading.Lock`.
pub(crate) fn find(holds: &[Hold], owner: Owner, request: &Bound<'_, Request>) -> Option<usize> {
    holds.iter().rposition(|hold| hold.owner == owner && hold.request.is(request)).or_else(|| {
        if request.get().is_reentrant {
            return holds.iter().rposition(|hold| hold.owner == owner);
        }
        let mut of_object = (0..holds.len()).filter(|at| holds[*at].request.is(request));
        of_object.next().filter(|_| of_object.next().is_none())
    })
}
