//! Who waits for whom: the locks and semaphores that have waiters, and the sessions that link them.

mod deadlocks;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use lock_protocol::{Nesting, Party, Resource, SessionId, WaitQueue};

pub use deadlocks::{Deadlock, WaitLink};

/// Maximum number of outer sessions that one wait counts towards.
const NESTING_MAX: usize = 64;

/// The index of a queue, and of a waiter within it.
type Place = (usize, usize);

/// The locks and semaphores that have waiters; see [`crate::LockClient::wait_graph`].
///
/// Servers only know about sessions. They cannot tell whether the thread waiting for one lock is the
/// one holding another, nor can they see callers queued inside a process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WaitGraph {
    queues: Vec<WaitQueue>,
    /// The outer session of each inner one.
    parents: BTreeMap<SessionId, SessionId>,
    /// The waits of each session and of its inner sessions.
    by_session: BTreeMap<SessionId, Vec<Place>>,
    /// Keyed by [`Party::number`]. Only a lock set has several places with the same number.
    by_request: BTreeMap<u64, Vec<Place>>,
}

/// One lock or semaphore in the result of [`WaitGraph::chain`] or [`WaitGraph::chain_from`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChainStep<'a> {
    /// Distance from the first step. A step's parent is the closest preceding step with a lower depth.
    pub depth: usize,
    /// The lock or semaphore, with its holders.
    pub queue: &'a WaitQueue,
    /// The waiter in `queue` that leads here. Either its session (or an outer one) holds the parent, or
    /// it is queued there with a lock set. `None` for the first step.
    pub waiter: Option<&'a Party>,
    /// Whether an earlier step has the same queue, in which case this step has no children.
    pub is_repeated: bool,
    /// Whether that earlier step is an ancestor of this one.
    pub is_cycle: bool,
}

impl WaitGraph {
    /// Builds the graph from the queues on all pages, merging split queues and omitting those without
    /// waiters.
    pub fn new(parts: Vec<WaitQueue>) -> WaitGraph {
        WaitGraph::nested(parts, [])
    }

    /// Like [`WaitGraph::new`], but also attributes an inner session's waits to its outer sessions.
    pub fn nested(mut parts: Vec<WaitQueue>, nestings: impl IntoIterator<Item = Nesting>) -> WaitGraph {
        parts.sort_by(|one, other| one.resource.cmp(&other.resource));
        parts.dedup_by(|later, first| {
            let is_same = later.resource == first.resource;
            if is_same {
                first.holders.append(&mut later.holders);
                first.waiters.append(&mut later.waiters);
            }
            is_same
        });
        parts.retain(|queue| !queue.waiters.is_empty());
        let acyclic = nestings.into_iter().filter(|nesting| nesting.parent < nesting.session);
        let parents = acyclic.map(|nesting| (nesting.session, nesting.parent)).collect();
        let mut graph = WaitGraph { parents, ..WaitGraph::default() };
        for (at, queue) in parts.iter().enumerate() {
            for (position, waiter) in queue.waiters.iter().enumerate() {
                for session in lineage(&graph.parents, waiter.session) {
                    graph.by_session.entry(session).or_default().push((at, position));
                }
                graph.by_request.entry(waiter.number).or_default().push((at, position));
            }
        }
        WaitGraph { queues: parts, ..graph }
    }

    /// Returns the locks, sorted by name, followed by the semaphores.
    pub fn queues(&self) -> &[WaitQueue] {
        &self.queues
    }

    /// Returns a lock's or semaphore's queue, or `None` if it has no waiters.
    pub fn queue(&self, resource: &Resource) -> Option<&WaitQueue> {
        self.index_of(resource).map(|at| &self.queues[at])
    }

    /// Returns the sessions that enclose this one, innermost first; see [`Nesting`].
    pub fn outer_sessions(&self, inner: SessionId) -> impl Iterator<Item = SessionId> {
        lineage(&self.parents, inner).skip(1)
    }

    /// Returns the queues in which a session or its inner sessions are waiting, with each entry.
    pub fn waits_of(&self, session: SessionId) -> impl Iterator<Item = (&WaitQueue, &Party)> {
        self.places_of(session).iter().map(|&place| (&self.queues[place.0], self.waiter(place)))
    }

    /// Follows the waits from a lock or semaphore to its holders, then to whatever they are waiting
    /// for, and so on. Returns the tree in depth-first order, or nothing if the resource has no
    /// waiters.
    ///
    /// A waiting lock set holds nothing but blocks later waiters, so the chain also follows the set's
    /// other locks. If a session is reached again, only its first wait is repeated, which keeps the
    /// result linear in the size of the graph.
    pub fn chain(&self, resource: &Resource) -> Vec<ChainStep<'_>> {
        self.walk_chains(self.index_of(resource).map(|at| (0, at, None)).into_iter().collect())
    }

    /// Like [`WaitGraph::chain`], but starts at whatever these sessions and their inner sessions are
    /// waiting for. Those steps have depth 1, as if the sessions held a lock at depth 0. This explains
    /// a job that is stuck although it has its own lock.
    pub fn chain_from(&self, sessions: impl IntoIterator<Item = SessionId>) -> Vec<ChainStep<'_>> {
        let places: BTreeSet<_> = sessions.into_iter().flat_map(|session| self.places_of(session)).collect();
        let steps = self.walk_chains(places.into_iter().rev().map(|&(at, position)| (0, at, Some(position))).collect());
        steps.into_iter().map(|step| ChainStep { depth: step.depth + 1, ..step }).collect()
    }

    /// Walks depth-first, starting from a stack of entries: a depth, a queue, and the position of the waiter that leads
    /// there.
    fn walk_chains(&self, mut open: Vec<(usize, usize, Option<usize>)>) -> Vec<ChainStep<'_>> {
        let mut steps = Vec::new();
        let mut path = Vec::new();
        let mut depths = BTreeMap::new();
        let mut sessions = BTreeSet::new();
        let mut sets = BTreeSet::new();
        while let Some((depth, at, position)) = open.pop() {
            path.truncate(depth);
            let queue = &self.queues[at];
            let waiter = position.map(|position| &queue.waiters[position]);
            let earlier = depths.get(&at).copied();
            let is_cycle = earlier.is_some_and(|earlier: usize| path.get(earlier) == Some(&at));
            steps.push(ChainStep { depth, queue, waiter, is_repeated: earlier.is_some(), is_cycle });
            if earlier.is_some() {
                continue;
            }
            depths.insert(at, depth);
            path.push(at);
            let mut next: Vec<Place> = Vec::new();
            let mut here = BTreeSet::new();
            for holder in &queue.holders {
                // A session can hold several permits of one semaphore.
                let is_new_in_queue = here.insert(holder.session);
                if is_new_in_queue {
                    let is_new_in_chain = sessions.insert(holder.session);
                    let count = if is_new_in_chain { usize::MAX } else { 1 };
                    next.extend(self.places_of(holder.session).iter().take(count));
                }
            }

            // A waiter that is ahead in the queue with a lock set leads to that set's other locks.
            for ahead in queue.waiters.iter().take(position.unwrap_or(usize::MAX)) {
                let is_new_in_chain = sets.insert(ahead.number);
                if is_new_in_chain {
                    next.extend(self.by_request[&ahead.number].iter().filter(|place| place.0 != at));
                }
            }

            // `open` is a stack, so the first child goes on top.
            open.extend(next.into_iter().rev().map(|(at, position)| (depth + 1, at, Some(position))));
        }
        steps
    }

    /// Returns the holders and waiters that also appear in an earlier reading. They all existed at the
    /// same moment between the two readings, even though each reading spans several pages.
    pub fn unchanged_since(&self, earlier: &WaitGraph) -> WaitGraph {
        let common = |now: &[Party], before: &[Party]| {
            let before: BTreeSet<_> = before.iter().map(|party| (party.session, party.number)).collect();
            now.iter().filter(|party| before.contains(&(party.session, party.number))).cloned().collect()
        };
        let queues = self.queues.iter().filter_map(|queue| {
            let before = earlier.queue(&queue.resource)?;
            let holders = common(&queue.holders, &before.holders);
            let waiters = common(&queue.waiters, &before.waiters);
            Some(WaitQueue { resource: queue.resource.clone(), holders, waiters })
        });
        WaitGraph::nested(queues.collect(), self.parents.iter().map(|(&session, &parent)| Nesting { session, parent }))
    }

    fn index_of(&self, resource: &Resource) -> Option<usize> {
        self.queues.binary_search_by(|queue| queue.resource.cmp(resource)).ok()
    }

    fn places_of(&self, session: SessionId) -> &[Place] {
        self.by_session.get(&session).map_or(&[], Vec::as_slice)
    }

    fn waiter(&self, (at, position): Place) -> &Party {
        &self.queues[at].waiters[position]
    }
}

/// A session, followed by its outer sessions.
fn lineage(parents: &BTreeMap<SessionId, SessionId>, session: SessionId) -> impl Iterator<Item = SessionId> {
    std::iter::successors(Some(session), |inner| parents.get(inner).copied()).take(1 + NESTING_MAX)
}
