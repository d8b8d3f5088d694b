//! The model of the queues and of lock sets.

use lock_protocol::{FencingToken, LockName, LockSet, Outcome};

use super::LIMITS;
use super::reference::{Model, ModelEntry, PLACE_ENTRIES, limit_reached, no_entries_left};

impl Model {
    /// Makes the grants that follow a change to one lock: first its queue, then all lock sets.
    pub(super) fn pass_on(&mut self, name: &LockName) {
        self.pass_on_singles(name);
        while let Some(set) = self.next_set() {
            let members: Vec<ModelEntry> = self.queue.iter().filter(|entry| entry.set == Some(set)).cloned().collect();
            for member in members {
                self.queue.retain(|entry| entry.set != Some(set) || entry.name != member.name);
                self.grant(member.clone());
                self.pass_on_singles(&member.name);
            }
        }
    }

    fn grant(&mut self, entry: ModelEntry) {
        let entry = ModelEntry { token: self.op, ..entry };
        self.granted.push(entry.clone());
        self.held.push(entry);
    }

    fn fits(&self, wish: &ModelEntry) -> bool {
        self.held.iter().all(|held| held.name != wish.name || held.mode.is_compatible_with(wish.mode))
    }

    /// Whether no earlier waiter for the same lock conflicts with this one.
    fn is_next(&self, at: usize) -> bool {
        let mut before = self.queue[..at].iter().filter(|other| other.name == self.queue[at].name);
        before.all(|other| other.mode.is_compatible_with(self.queue[at].mode))
    }

    fn pass_on_singles(&mut self, name: &LockName) {
        let is_single = |entry: &ModelEntry| entry.name == *name && entry.set.is_none();
        while let Some(at) = self.queue.iter().position(is_single).filter(|&at| self.is_next(at)) {
            let head = self.queue[at].clone();
            if self.is_live(head.session) && !self.fits(&head) {
                return;
            }
            self.queue.remove(at);
            if self.is_live(head.session) {
                self.grant(head);
            }
        }
    }

    /// A lock set that can be granted. Sweeps remove those of dead sessions.
    fn next_set(&self) -> Option<u64> {
        let mut sets = self.queue.iter().filter(|entry| self.is_live(entry.session)).filter_map(|entry| entry.set);
        sets.find(|set| {
            let mut places = self.queue.iter().enumerate().filter(|(_, entry)| entry.set == Some(*set));
            places.all(|(at, wish)| self.fits(wish) && self.is_next(at))
        })
    }

    pub(super) fn drop_held(&mut self, session: u64, name: &LockName) {
        self.held.retain(|held| held.session != session || held.name != *name);
        self.pass_on(name);
    }

    pub(super) fn drop_waiting(&mut self, session: u64, name: &LockName) {
        let leaves = self.queue.iter().find(|waiter| waiter.session == session && waiter.name == *name).cloned();
        let Some(leaves) = leaves else { return };
        let is_it = |waiter: &ModelEntry| match leaves.set {
            Some(set) => waiter.set == Some(set),
            None => waiter == &leaves,
        };
        let names: Vec<LockName> = self.queue.iter().filter(|entry| is_it(entry)).map(|e| e.name.clone()).collect();
        self.queue.retain(|waiter| !is_it(waiter));
        for name in &names {
            self.pass_on_singles(name);
        }
        self.pass_on(name);
    }

    pub(super) fn acquire_all(&mut self, id: u64, number: u64, set: &LockSet) -> Outcome {
        let outside = |entries: &[ModelEntry]| {
            let is_outside =
                |entry: &&ModelEntry| entry.session == id && set.iter().all(|(name, _)| *name != entry.name);
            entries.iter().filter(is_outside).count() + set.len()
        };
        if !self.has_room_for(PLACE_ENTRIES * set.len()) {
            return no_entries_left();
        }
        if outside(&[self.held.clone(), self.queue.clone()].concat()) as u64 > LIMITS.locks_per_session {
            return limit_reached("locks of a session", LIMITS.locks_per_session);
        }
        if outside(&self.queue) as u64 > LIMITS.waiters_per_session {
            return limit_reached("queues in which a session waits", LIMITS.waiters_per_session);
        }
        for (name, _) in set.iter() {
            self.confirm(id, name);
            if self.held.iter().any(|held| held.session == id && held.name == *name) {
                self.drop_held(id, name);
            }
            self.drop_waiting(id, name);
        }
        for (name, mode) in set.iter() {
            let name = name.clone();
            let set = Some(self.op);
            self.queue.push(ModelEntry { name, session: id, mode, acquire: number, token: 0, set });
        }
        for (name, _) in set.iter() {
            self.pass_on_singles(name);
        }
        self.pass_on(set.first());
        if self.queue.iter().any(|entry| entry.set == Some(self.op)) {
            return Outcome::Queued;
        }
        let op = self.op;
        self.granted.retain(|granted| granted.set != Some(op));
        Outcome::Granted { token: FencingToken(op), others_waiting: false }
    }
}
