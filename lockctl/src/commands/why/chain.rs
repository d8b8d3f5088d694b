//! The chain from one name's waiters to the holders that are not waiting for anything.
//!
//! A *value* is a string that a lock's holder publishes, such as its address. A *reservation* holds a lock or permit
//! for a named holder, without a process. It can lend its lock to another session, the *borrower*.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use lock_client::reservation::Reservation;
use lock_client::{
    ChainStep, LockName, LockValue, Operator, ParkedLock, Party, QueryError, Resource, SessionId, WaitGraph,
    WatchedHolder,
};
use serde::Serialize;

use crate::cluster::listings::lock_with_values;
use crate::commands::parties::{PartyJson, ResourceJson, deadline, describe_party, resource, share, wait};
use crate::output::reservation::describe;
use crate::output::table::Layout;
use crate::output::text::{age, count, with_value};

/// Maximum number of holders, waiters or blockers per list in text output. JSON output includes all of them.
const PARTIES_MAX: usize = 10;
/// Maximum number of steps in text output.
const STEPS_MAX: usize = 30;

/// The chains for the lock and the semaphore that share a name.
pub(super) struct Chain<'a> {
    name: &'a LockName,
    steps: Vec<ChainStep<'a>>,
    /// The holders that are not waiting for anything, in step order.
    blockers: Vec<(&'a Resource, &'a Party)>,
    graph: &'a WaitGraph,
    /// Keyed by lock, session and token, so that a later holder's value is not shown for an earlier one.
    values: BTreeMap<(Resource, SessionId, u64), LockValue>,
    parked: BTreeMap<SessionId, ParkedLock>,
    /// Keyed by the session that holds the lock or permit.
    reservations: BTreeMap<SessionId, Reservation>,
}

/// What `why NAME --json` prints. Scripts rely on these keys being stable.
#[derive(Serialize)]
pub(super) struct ChainJson<'a> {
    name: &'a LockName,
    steps: Vec<StepJson<'a>>,
    blockers: Vec<BlockerJson<'a>>,
}

#[derive(Serialize)]
struct StepJson<'a> {
    depth: usize,
    #[serde(flatten)]
    resource: ResourceJson<'a>,
    /// At depth 0, all waiters. Otherwise, the one that blocks the parent step.
    waiters: Vec<PartyJson<'a>>,
    /// Empty if the step is repeated.
    holders: Vec<PartyJson<'a>>,
    repeated: bool,
    cycle: bool,
}

#[derive(Serialize)]
struct BlockerJson<'a> {
    #[serde(flatten)]
    resource: ResourceJson<'a>,
    #[serde(flatten)]
    holder: PartyJson<'a>,
}

impl<'a> Chain<'a> {
    pub(super) fn new(graph: &'a WaitGraph, name: &'a LockName) -> Self {
        let resources = [Resource::Lock(name.clone()), Resource::Semaphore(name.clone())];
        Chain::from_steps(graph, name, resources.iter().flat_map(|resource| graph.chain(resource)).collect())
    }

    /// The chain from whatever these sessions and their inner runs are waiting for.
    pub(super) fn from_sessions(graph: &'a WaitGraph, name: &'a LockName, sessions: Vec<SessionId>) -> Self {
        Chain::from_steps(graph, name, graph.chain_from(sessions))
    }

    fn from_steps(graph: &'a WaitGraph, name: &'a LockName, steps: Vec<ChainStep<'a>>) -> Self {
        let mut blockers = Vec::new();
        for step in &steps {
            let is_end = |holder: &&Party| graph.waits_of(holder.session).next().is_none();
            blockers.extend(holders(step).iter().filter(is_end).map(|holder| (&step.queue.resource, holder)));
        }
        Chain {
            name,
            steps,
            blockers,
            graph,
            values: BTreeMap::new(),
            parked: BTreeMap::new(),
            reservations: BTreeMap::new(),
        }
    }

    /// Reads the values, deadlines and reservations of the steps and blockers that the text shows.
    pub(super) async fn read_values(&mut self, client: &Operator) -> Result<(), QueryError> {
        let steps = self.steps.iter().take(STEPS_MAX).map(|step| &step.queue.resource);
        let shown = steps.chain(self.blockers.iter().take(PARTIES_MAX).map(|(held, _)| *held));

        let names: BTreeSet<_> = shown.clone().map(Resource::name).collect();
        // Only a lock can have a value or be parked. A parked lock has been transferred, and waits until a deadline for
        // the recipient to claim it.
        let locks: BTreeSet<_> = shown.filter(|held| matches!(held, Resource::Lock(_))).collect();
        let (reservations, locks) = tokio::try_join!(
            try_join_all(names.into_iter().map(|name| client.reservations_of(name))),
            try_join_all(locks.iter().map(|lock| lock_with_values(client, lock.name()))),
        )?;

        self.reservations.clear();
        for reservation in reservations.into_iter().flatten() {
            // A reservation holds its lock in a session with its own id, unless a borrower has the lock.
            let holding_session = reservation.borrower.unwrap_or(reservation.id);
            self.reservations.insert(holding_session, reservation);
        }

        for lock in locks {
            if let Some(parked) = client.parked(&lock).await? {
                self.parked.insert(parked.session, parked);
            }
            for WatchedHolder { holder, value } in lock.holders {
                let Some(value) = value else { continue };
                let grant = (Resource::Lock(lock.name.clone()), holder.session, holder.token.0);
                self.values.insert(grant, value);
            }
        }
        Ok(())
    }

    /// Whether the chain has no waits.
    pub(super) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    pub(super) fn json(&self) -> ChainJson<'_> {
        let step = |step: &ChainStep<'a>| StepJson {
            depth: step.depth,
            resource: (&step.queue.resource).into(),
            waiters: step
                .waiter
                .map_or(&step.queue.waiters[..], std::slice::from_ref)
                .iter()
                .map(|waiter| PartyJson::waiter(waiter).with_outer_runs(self.graph))
                .collect(),
            holders: holders(step).iter().map(|holder| self.holder_json(&step.queue.resource, holder)).collect(),
            repeated: step.is_repeated,
            cycle: step.is_cycle,
        };
        let blocker = |&(resource, holder): &(&'a Resource, _)| BlockerJson {
            resource: resource.into(),
            holder: self.holder_json(resource, holder),
        };
        let steps = self.steps.iter().map(step).collect();
        let blockers = self.blockers.iter().map(blocker).collect();
        ChainJson { name: self.name, steps, blockers }
    }

    /// A paragraph for each step, and one for the result.
    pub(super) fn text(&self, layout: Layout) -> String {
        let mut paragraphs: Vec<_> =
            self.steps.iter().take(STEPS_MAX).map(|step| self.step_text(step, layout)).collect();
        if self.steps.len() > STEPS_MAX {
            paragraphs.push(format!(
                "and {}; use --json to see them all\n",
                count((self.steps.len() - STEPS_MAX) as u64, "more step")
            ));
        }
        if !self.blockers.is_empty() {
            let line = |(held, holder): &(&Resource, &Party)| {
                format!("{} holds {}{}", describe_party(holder), resource(held), with_value(self.value(held, holder)))
            };
            let title = "ultimately blocked by:\n".to_owned();
            paragraphs.push(title + &lines(&self.blockers, "holder", line, layout));
        }
        if self.steps.iter().any(|step| step.is_cycle) {
            paragraphs.push(layout.wrap(
                "these clients are waiting for each other; run 'lockctl deadlocks' to check for a possible deadlock",
            ));
        }
        paragraphs.join("\n")
    }

    fn step_text(&self, step: &ChainStep<'_>, layout: Layout) -> String {
        let queue = step.queue;
        let head = match step.waiter {
            Some(waiter) if step.is_repeated => {
                return layout.wrap(&format!(
                    "{}{}, see above",
                    wait(waiter, &queue.resource),
                    self.enclosing_runs_text(waiter)
                ));
            }
            Some(waiter) => layout.wrap(&(wait(waiter, &queue.resource) + &self.enclosing_runs_text(waiter))),
            None => {
                let title =
                    format!("{} has {}", resource(&queue.resource), count(queue.waiters.len() as u64, "waiter"));
                layout.wrap(&title) + &lines(&queue.waiters, "waiter", |waiter| self.waiter_line(waiter), layout)
            }
        };
        if queue.holders.is_empty() {
            return head
                + &layout.wrap_indented(2, "not held, but the first waiter in the queue also needs other locks");
        }
        head + &lines(&queue.holders, "holder", |holder| self.holder_line(&queue.resource, holder), layout)
    }

    fn waiter_line(&self, waiter: &Party) -> String {
        format!("waits {:>7}  {}, {}", age(waiter.since_ms), describe_party(waiter), share(waiter))
            + &self.enclosing_runs_text(waiter)
    }

    fn holder_line(&self, held: &Resource, holder: &Party) -> String {
        let state = match (holder.blocked_ms, holder.lease_left_ms) {
            (Some(ms), _) => format!("; force-released, will be free in {} at the latest", age(ms)),
            (None, None) => "; the session is dead but still holds it (see 'lockctl sessions')".to_owned(),
            (None, Some(_)) => {
                self.parked.get(&holder.session).map(|it| format!("; {}", deadline(it))).unwrap_or_default()
            }
        };
        let state = with_value(self.value(held, holder)) + &state;
        let (who, state) = match self.reservations.get(&holder.session) {
            Some(reservation) if reservation.id == holder.session => (describe(reservation), state),
            Some(reservation) => (describe_party(holder), format!("{state}; {}", describe(reservation))),
            None => (describe_party(holder), state),
        };
        format!("holds {:>7}  {who}, {}, token {}{state}", age(holder.since_ms), share(holder), holder.number)
    }

    /// " (started by 'lockctl run', session 3)" for each run that encloses the waiter.
    fn enclosing_runs_text(&self, waiter: &Party) -> String {
        let outer = self.graph.outer_sessions(waiter.session);
        outer.map(|outer| format!(" (started by 'lockctl run', session {outer})")).collect()
    }

    fn value(&self, held: &Resource, holder: &Party) -> Option<&LockValue> {
        self.values.get(&(held.clone(), holder.session, holder.number))
    }

    fn holder_json(&self, held: &Resource, holder: &'a Party) -> PartyJson<'_> {
        PartyJson::holder(holder)
            .with_value(self.value(held, holder))
            .with_parked(self.parked.get(&holder.session))
            .with_reservation(self.reservations.get(&holder.session))
    }
}

/// A step's holders, unless an earlier step has already shown them.
fn holders<'a>(step: &ChainStep<'a>) -> &'a [Party] {
    if step.is_repeated { &[] } else { &step.queue.holders }
}

/// An indented line for each of the first few items, followed by a count of the rest.
fn lines<T>(items: &[T], noun: &str, line: impl Fn(&T) -> String, layout: Layout) -> String {
    let more = items.len().checked_sub(PARTIES_MAX).filter(|more| *more > 0);
    let more = more.map(|more| format!("and {}", count(more as u64, &format!("more {noun}"))));
    items.iter().take(PARTIES_MAX).map(line).chain(more).map(|line| layout.wrap_indented(2, &line)).collect()
}

#[cfg(test)]
mod tests {
    use lock_client::WaitQueue;

    use super::*;
    use crate::commands::parties::examples::lock;

    fn text(queues: Vec<WaitQueue>) -> String {
        Chain::new(&WaitGraph::new(queues), &LockName::new("a").expect("a name")).text(Layout::default())
    }

    #[test]
    fn the_chain_leads_from_the_waiter_to_the_holder_that_waits_for_nothing() {
        let expected = "\
lock a has 1 waiter
  waits   1.0 s  job-1 (host db1, pid 101, session 1), exclusive
  holds   2.0 s  job-2 (host db1, pid 102, session 2), exclusive, token 12

job-2 (host db1, pid 102, session 2) has waited 2 s for lock b
  holds   3.0 s  job-3 (host db1, pid 103, session 3), exclusive, token 13

ultimately blocked by:
  job-3 (host db1, pid 103, session 3) holds lock b
";
        assert_eq!(text(vec![lock("a", &[2], &[1]), lock("b", &[3], &[2]), lock("c", &[7], &[8])]), expected);
    }

    #[test]
    fn a_cycle_is_followed_once_and_has_no_end() {
        let text = text(vec![lock("a", &[2], &[1]), lock("b", &[1], &[2])]);
        assert!(text.contains("for lock a, see above\n") && text.contains("possible deadlock"), "{text}");
        assert!(!text.contains("ultimately blocked by"), "{text}");
    }

    #[test]
    fn a_dead_or_forced_holder_is_explained() {
        let mut queue = lock("a", &[2, 3], &[1]);
        queue.holders[0].lease_left_ms = None;
        queue.holders[1].blocked_ms = Some(1500);
        let text = text(vec![queue]);
        assert!(text.contains("token 12; the session is dead") && text.contains("token 13; force-released"), "{text}");
    }

    #[test]
    fn a_long_chain_is_shortened_and_still_names_its_end() {
        let mut queues = vec![lock("a", &[100], &(1..=25).collect::<Vec<_>>())];
        queues.extend((100..200).map(|session| lock(&format!("b{session}"), &[session + 1], &[session])));
        let text = text(queues);
        assert!(text.contains("  and 15 more waiters\n") && text.contains("and 71 more steps"), "{text}");
        assert!(text.ends_with("  job-200 (host db1, pid 300, session 200) holds lock b199\n"), "{text}");
    }
}
