//! Finds possible deadlocks.
//!
//! A cycle alone proves nothing for a semaphore, because a holder outside the cycle can make room. The graph is
//! therefore reduced first, as in Holt, "Some deadlock properties of computer systems" (1972). A session that is not
//! waiting for anything releases what it holds, and each queue then serves its waiters in order. A served waiter leaves
//! immediately, but a lock set stays in the way until all its queues have served it. This repeats until nothing
//! changes, and the cycles that remain are reported.
//!
//! Both steps look at each holder and waiter a fixed number of times.

use std::collections::BTreeMap;

use lock_protocol::{Mode, Party, Resource, SessionId, Share};

use super::{WaitGraph, lineage};

/// The number of units that an exclusive holder takes up in a lock, which is more than all shared holders combined.
const EXCLUSIVE_UNITS: u64 = 1 << 32;

/// Sessions that wait for each other in a cycle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deadlock {
    /// Each link's blocker is the next link's waiter, wrapping around to the first. It can also be an
    /// outer session of that waiter; see [`WaitGraph::nested`].
    pub links: Vec<WaitLink>,
}

/// One session waiting for another, or for itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitLink {
    /// The resource being waited for.
    pub resource: Resource,
    /// The waiting session.
    pub waiter: Party,
    /// A session that blocks this waiter or one ahead of it.
    pub blocker: Party,
    /// Whether the blocker holds the resource, rather than being queued ahead with a lock set.
    pub blocker_holds: bool,
}

/// A node in the graph. Edges lead from a session or request to the queues that have not served it, and from a queue to
/// the sessions and requests that are blocking it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Node {
    Session(SessionId),
    /// A waiter or lock set, by its number.
    Request(u64),
    Queue(usize),
}

fn units(party: &Party) -> u64 {
    match party.share {
        Share::Lock(Mode::Exclusive) => EXCLUSIVE_UNITS,
        Share::Lock(Mode::Shared) => 1,
        Share::Permit { size, .. } => size.weight().into(),
    }
}

fn fits(party: &Party, used: u64) -> bool {
    match party.share {
        Share::Lock(_) => used + units(party) <= EXCLUSIVE_UNITS,
        Share::Permit { size, .. } => size.fits(used),
    }
}

/// The state of the reduction.
struct Reduction<'a> {
    graph: &'a WaitGraph,
    /// For each queue, the number of waiters that it has served.
    served_counts: Vec<usize>,
    /// For each queue, the units that are in use.
    used_units: Vec<u64>,
    /// For each session and request that is still waiting, the number of its places that have not been served.
    unserved_places: BTreeMap<Node, usize>,
    /// The queues that each of them is blocking, with the number of units.
    taken_units: BTreeMap<Node, Vec<(usize, u64)>>,
}

impl<'a> Reduction<'a> {
    /// Reduces the graph. The sessions and requests that remain in `unserved_places` can never be served.
    fn of(graph: &'a WaitGraph) -> Self {
        let sessions = graph.by_session.iter().map(|(&session, places)| (Node::Session(session), places.len()));
        let requests = graph.by_request.iter().map(|(&number, places)| (Node::Request(number), places.len()));
        let count = graph.queues.len();
        let waiting = sessions.chain(requests).collect();
        let mut reduced = Reduction {
            graph,
            served_counts: vec![0; count],
            used_units: vec![0; count],
            unserved_places: waiting,
            taken_units: BTreeMap::new(),
        };
        for (at, queue) in graph.queues.iter().enumerate() {
            // A forced grant and the grant of a dead session do not depend on the holder's waits.
            for holder in queue.holders.iter().filter(|holder| is_active(holder)) {
                reduced.count_units_used(Node::Session(holder.session), at, holder);
            }
        }
        reduced.serve_all();
        reduced
    }

    /// Lets each queue serve its waiters in order, until no queue has room for its next waiter.
    fn serve_all(&mut self) {
        let graph = self.graph;
        // The queues to examine. A queue is added to this list again when it gets more room.
        let mut open: Vec<usize> = (0..graph.queues.len()).collect();
        while let Some(at) = open.pop() {
            while let Some(waiter) = graph.queues[at].waiters.get(self.served_counts[at])
                && fits(waiter, self.used_units[at])
            {
                self.served_counts[at] += 1;
                // A single waiter frees its units immediately. A lock set keeps them until all its queues have served
                // it.
                self.count_units_used(Node::Request(waiter.number), at, waiter);
                self.serve(Node::Request(waiter.number), &mut open);
                // The wait also counted towards the sessions that enclose the waiter's session.
                for session in lineage(&graph.parents, waiter.session) {
                    self.serve(Node::Session(session), &mut open);
                }
            }
        }
    }

    /// Counts the party's units as used in queue `at`, for as long as the node is waiting for anything.
    fn count_units_used(&mut self, node: Node, at: usize, party: &Party) {
        if self.unserved_places.contains_key(&node) {
            self.used_units[at] += units(party);
            self.taken_units.entry(node).or_default().push((at, units(party)));
        }
    }

    /// Counts a served place. After the last one, the node stops blocking its queues.
    fn serve(&mut self, node: Node, open: &mut Vec<usize>) {
        let Some(places) = self.unserved_places.get_mut(&node) else { return };
        *places -= 1;
        if *places == 0 {
            self.unserved_places.remove(&node);
            for (at, units) in self.taken_units.remove(&node).unwrap_or_default() {
                self.used_units[at] -= units;
                open.push(at);
            }
        }
    }

    /// A node's edges, each with the holder or waiter that it represents.
    fn edges(&self, node: Node) -> Vec<(Node, &'a Party)> {
        let graph = self.graph;
        let places = match node {
            Node::Session(session) => graph.places_of(session),
            Node::Request(number) => &graph.by_request[&number],
            Node::Queue(at) => return self.blockers(at),
        };
        let unserved = places.iter().filter(|(at, position)| *position >= self.served_counts[*at]);
        unserved.map(|&place| (Node::Queue(place.0), graph.waiter(place))).collect()
    }

    /// A queue's edges: its holders and served lock sets that are still waiting, and so keep their units.
    fn blockers(&self, at: usize) -> Vec<(Node, &'a Party)> {
        let queue = &self.graph.queues[at];
        let holders = queue.holders.iter().filter(|holder| is_active(holder));
        let holders = holders.map(|holder| (Node::Session(holder.session), holder));
        let sets = queue.waiters[..self.served_counts[at]].iter().map(|ahead| (Node::Request(ahead.number), ahead));
        holders.chain(sets).filter(|(node, _)| self.unserved_places.contains_key(node)).collect()
    }
}

fn is_active(holder: &Party) -> bool {
    holder.blocked_ms.is_none() && holder.lease_left_ms.is_some()
}

/// A node on the search path.
struct Visit<'a> {
    node: Node,
    edges: std::vec::IntoIter<(Node, &'a Party)>,
    /// The edge that the search is following.
    followed: Option<(Node, &'a Party)>,
}

impl WaitGraph {
    /// Returns the cycles in which no waiter can proceed, assuming that no session releases anything
    /// while it waits. Each lock, semaphore and session appears in at most one cycle.
    ///
    /// A cycle is only a *possible* deadlock, because one of a session's threads may release a lock
    /// while another is waiting. For example, two processes that each lead one service and stand by for
    /// the other form a healthy cycle.
    pub fn deadlocks(&self) -> Vec<Deadlock> {
        let reduced = Reduction::of(self);
        let visit = |node| Visit { node, edges: reduced.edges(node).into_iter(), followed: None };
        // The depth of each node on the path, or `None` if the search is done with it.
        let mut seen: BTreeMap<Node, Option<usize>> = BTreeMap::new();
        let mut found = Vec::new();
        for &start in reduced.unserved_places.keys() {
            if seen.contains_key(&start) {
                continue;
            }

            // This is a depth-first search, with `path` as its stack.
            seen.insert(start, Some(0));
            let mut path = vec![visit(start)];
            while let Some(last) = path.last_mut() {
                last.followed = last.edges.next();
                let Some((next, _)) = last.followed else {
                    seen.insert(last.node, None);
                    path.pop();
                    continue;
                };
                match seen.get(&next).copied() {
                    None => {
                        seen.insert(next, Some(path.len()));
                        path.push(visit(next));
                    }
                    // The edge leads back into the path. This cycle's nodes are marked as done, so that no other cycle
                    // includes them.
                    Some(Some(depth)) => {
                        found.push(self.cycle(&path[depth..]));
                        seen.extend(path.drain(depth..).map(|done| (done.node, None)));
                    }
                    Some(None) => {}
                }
            }
        }
        found
    }

    /// In a cycle, every second edge leads to a queue.
    fn cycle(&self, path: &[Visit<'_>]) -> Deadlock {
        let next = path.iter().cycle().skip(1);
        let links = path.iter().zip(next).filter_map(|(one, next)| {
            let ((Node::Queue(at), waiter), (node, blocker)) = (one.followed?, next.followed?) else { return None };
            let resource = self.queues[at].resource.clone();
            let blocker_holds = matches!(node, Node::Session(_));
            Some(WaitLink { resource, waiter: waiter.clone(), blocker: blocker.clone(), blocker_holds })
        });
        Deadlock { links: links.collect() }
    }
}
