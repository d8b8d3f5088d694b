//! Formats who is blocking whom, for the service's responses.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use lock_client::{
    Deadlock, FencingToken, LockName, LockValue, Operator, Party, Query, QueryAnswer, QueryError, Resource, SessionId,
    Share, WaitGraph,
};
use serde_json::{Value, json};

use crate::cluster::UNEXPECTED_RESPONSE;

/// Maximum number of chain steps, cycles, and holders or waiters per step in a response.
const LISTED_MAX: usize = 100;

/// The chain from a lock or semaphore to its holders, and on to whatever they are waiting for. If there are no waiters,
/// it starts at whatever the holders are waiting for.
pub(crate) async fn chain(reader: &Operator, graph: &WaitGraph, resource: &Resource) -> Result<Value, QueryError> {
    let mut chain = graph.chain(resource);
    if chain.is_empty() && !graph.queues().is_empty() {
        chain = graph.chain_from(holders(reader, resource).await?);
    }
    let values = Values::read(reader, chain.iter().map(|step| &step.queue.resource).collect()).await;
    let steps = chain.iter().take(LISTED_MAX).map(|step| {
        let holders = step.queue.holders.iter().take(LISTED_MAX).map(|it| values.holder(&step.queue.resource, it));
        let outer = step.waiter.iter().flat_map(|waiter| graph.outer_sessions(waiter.session));
        let listed = |parties: &[Party]| parties.iter().take(LISTED_MAX).map(party).collect::<Vec<_>>();
        json!({
            "depth": step.depth,
            "kind": step.queue.resource.kind(),
            "name": step.queue.resource.name(),
            "waiter": step.waiter.map(party),
            "outer_sessions": outer.collect::<Vec<_>>(),
            "holders": holders.collect::<Vec<_>>(),
            "holder_count": step.queue.holders.len(),
            "waiters": listed(if step.depth == 0 { &step.queue.waiters } else { &[] }),
            "waiter_count": step.queue.waiters.len(),
            "repeated": step.is_repeated,
            "cycle": step.is_cycle,
        })
    });
    Ok(json!({ "chain": steps.collect::<Vec<_>>(), "more": chain.len() > LISTED_MAX }))
}

async fn holders(reader: &Operator, resource: &Resource) -> Result<Vec<SessionId>, QueryError> {
    Ok(match resource {
        Resource::Lock(name) => reader.inspect(name.as_str()).await?.holders.iter().map(|it| it.session).collect(),
        Resource::Semaphore(name) => {
            reader.inspect_semaphore(name.as_str()).await?.holders.iter().map(|it| it.session).collect()
        }
    })
}

/// The holders that an operator has forced to release this lock, but that have not confirmed it yet. Each comes with
/// the maximum time in ms for which it can still block the lock.
pub(crate) async fn forced_holders(reader: &Operator, name: &LockName) -> Result<BTreeMap<SessionId, u64>, QueryError> {
    let QueryAnswer::Forced(grants) = reader.query(Query::Forced { name: name.clone() }).await? else {
        return Err(QueryError::Refused(UNEXPECTED_RESPONSE.to_owned()));
    };
    Ok(grants.into_iter().filter_map(|grant| Some((grant.session, grant.withheld_ms?))).collect())
}

/// Cycles of sessions that are waiting for each other.
pub(crate) async fn deadlocks(reader: &Operator, deadlocks: &[Deadlock]) -> Value {
    let values =
        Values::read(reader, deadlocks.iter().flat_map(|it| &it.links).map(|link| &link.resource).collect()).await;
    let cycles = deadlocks.iter().take(LISTED_MAX).map(|deadlock| {
        let links = deadlock.links.iter().map(|link| {
            json!({
                "kind": link.resource.kind(),
                "name": link.resource.name(),
                "waiter": party(&link.waiter),
                "blocker": values.holder(&link.resource, &link.blocker),
                "blocker_holds": link.blocker_holds,
            })
        });
        json!({ "links": links.collect::<Vec<_>>() })
    });
    json!({ "deadlocks": cycles.collect::<Vec<_>>(), "more": deadlocks.len() > LISTED_MAX })
}

/// The values published by a lock's holders. They are only informational, so they are omitted on failure.
pub(crate) async fn values_of(reader: &Operator, name: &str) -> BTreeMap<FencingToken, LockValue> {
    let (locks, _) = reader.values_page(name, None, 1).await.unwrap_or_default();
    let holders = locks.into_iter().filter(|lock| lock.name.as_str() == name).flat_map(|lock| lock.holders);
    holders.filter_map(|held| Some((held.holder.token, held.value?))).collect()
}

/// The holders' values for at most [`LISTED_MAX`] locks.
struct Values<'a>(BTreeMap<&'a Resource, BTreeMap<FencingToken, LockValue>>);

impl<'a> Values<'a> {
    async fn read(reader: &Operator, resources: Vec<&'a Resource>) -> Self {
        let locks: BTreeSet<_> =
            resources.into_iter().take(LISTED_MAX).filter(|it| matches!(it, Resource::Lock(_))).collect();
        let values = join_all(locks.iter().map(|lock| values_of(reader, lock.name().as_str()))).await;
        Values(locks.into_iter().zip(values).collect())
    }

    fn holder(&self, resource: &Resource, holder: &Party) -> Value {
        let mut listed = party(holder);
        listed["value"] = json!(self.0.get(resource).and_then(|values| values.get(&FencingToken(holder.number))));
        listed
    }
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
            listed["limit"] = json!(size.limit());
            listed["weight"] = json!(size.weight());
            listed["slot"] = json!(slot);
        }
    }
    listed
}
