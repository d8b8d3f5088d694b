//! The sessions that hold or wait for one lock or semaphore.

use lock_client::{LockName, Operator, PermitSize, QueryError, Resource, SessionId};

use crate::cluster::lock_pages::WAITERS_MAX;

/// A session that is a holder or a waiter.
#[derive(Debug)]
pub(crate) struct User {
    pub(crate) session: SessionId,
    pub(crate) client: String,
    pub(crate) host: String,
    pub(crate) pid: u32,
    /// Limit and weight of its permit. `None` for a lock.
    pub(crate) permit: Option<PermitSize>,
}

/// A lock's holders, followed by its waiters.
pub(crate) async fn of_lock(operator: &Operator, name: &LockName) -> Result<Vec<User>, QueryError> {
    let user = |session, client, host, pid| User { session, client, host, pid, permit: None };
    let lock = operator.inspect(name.as_str()).await?;
    let may_have_more = lock.waiters.len() >= WAITERS_MAX;
    let holders = lock.holders.into_iter().map(|it| user(it.session, it.client, it.host, it.pid));
    let waiters = lock.waiters.into_iter().map(|it| user(it.session, it.client, it.host, it.pid));
    let mut users: Vec<User> = holders.chain(waiters).collect();

    // The rest of a long queue is only available from the wait graph.
    if may_have_more && let Some(queue) = operator.wait_graph(name.as_str()).await?.queue(&Resource::Lock(name.clone()))
    {
        for waiter in queue.waiters.iter().cloned() {
            if users.iter().all(|known| known.session != waiter.session) {
                users.push(user(waiter.session, waiter.client, waiter.host, waiter.pid));
            }
        }
    }
    Ok(users)
}

/// A semaphore's holders, followed by its waiters.
pub(crate) async fn semaphore_users(operator: &Operator, name: &LockName) -> Result<Vec<User>, QueryError> {
    let semaphore = operator.inspect_semaphore(name.as_str()).await?;
    let permits = semaphore.holders.into_iter().chain(semaphore.waiters);
    Ok(permits
        .map(|it| User { session: it.session, client: it.client, host: it.host, pid: it.pid, permit: Some(it.size) })
        .collect())
}
