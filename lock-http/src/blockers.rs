//! Who blocks whom, as the service lists it.

use lock_client::{Deadlock, Party, Resource, Share, WaitGraph};
use serde_json::{Value, json};

/// Most steps of a chain, cycles, and holders or waiters of one step in an answer.
const LISTED_MAX: usize = 100;

/// The chain from a lock or semaphore to its holders, and on to what they wait for.
pub(crate) fn chain(graph: &WaitGraph, resource: &Resource) -> Value {
    let chain = graph.chain(resource);
    let steps = chain.iter().take(LISTED_MAX).map(|step| {
        let listed = |parties: &[Party]| parties.iter().take(LISTED_MAX).map(party).collect::<Vec<_>>();
        json!({
            "depth": step.depth,
            "kind": step.queue.resource.kind(),
            "name": step.queue.resource.name(),
            "waiter": step.waiter.map(party),
            "holders": listed(&step.queue.holders),
            "holder_count": step.queue.holders.len(),
            "waiters": listed(if step.depth == 0 { &step.queue.waiters } else { &[] }),
            "waiter_count": step.queue.waiters.len(),
            "repeated": step.is_repeated,
            "cycle": step.is_cycle,
        })
    });
    json!({ "chain": steps.collect::<Vec<_>>(), "more": chain.len() > LISTED_MAX })
}

/// Cycles of sessions that wait for each other.
pub(crate) fn deadlocks(deadlocks: &[Deadlock]) -> Value {
    let cycles = deadlocks.iter().take(LISTED_MAX).map(|deadlock| {
        let links = deadlock.links.iter().map(|link| {
            json!({
                "kind": link.resource.kind(),
                "name": link.resource.name(),
                "waiter": party(&link.waiter),
                "blocker": party(&link.blocker),
                "blocker_holds": link.blocker_holds,
            })
        });
        json!({ "links": links.collect::<Vec<_>>() })
    });
    json!({ "deadlocks": cycles.collect::<Vec<_>>(), "more": deadlocks.len() > LISTED_MAX })
}

fn party(party: &Party) -> Value {
    let Party { session, client, host, pid, since_ms, lease_left_ms, blocked_ms, .. } = party;
    let mut listed = json!({
        "session": session,
        "client": client,
        "host": host,
        "pid": pid,
        "since_ms": since_ms,
        "lease_left_ms": lease_left_ms,
        "blocked_ms": blocked_ms,
    });
    match party.share {
        Share::Lock(mode) => listed["mode"] = json!(mode),
        Share::Permit { size, slot } => {
            (listed["limit"], listed["weight"], listed["slot"]) =
                (json!(size.limit()), json!(size.weight()), json!(slot));
        }
    }
    listed
}
