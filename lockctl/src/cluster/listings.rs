//! Questions about locks, semaphores and marks that take one page.

use lock_client::{Listed, Listing, LockClient, LockName, Mark, Operator, PermitEntry, QueryError, WatchedLock};

/// One lock with the values of its holders.
pub(crate) async fn lock_with_values(client: &Operator, name: &LockName) -> Result<WatchedLock, QueryError> {
    // A name comes before all longer names that start with it.
    let (page, _) = client.values_page(name.as_str(), None, 1).await?;
    Ok(page.into_iter().find(|lock| lock.name == *name).unwrap_or_else(|| WatchedLock::free(name.clone())))
}

/// The first permits of the semaphores that start with `prefix`, and whether there are more.
pub(crate) async fn first_permits(client: &Operator, prefix: &str) -> Result<(Vec<PermitEntry>, bool), QueryError> {
    match client.list(Listing::Permits { prefix: prefix.to_owned(), after: None, watch: false }).await? {
        Listed::Permits { permits, more, .. } => Ok((permits, more)),
        _ => Err(wrong_answer()),
    }
}

/// The mark of one job.
pub(crate) async fn mark(client: &LockClient, name: &LockName) -> Result<Option<Mark>, QueryError> {
    // A name comes before all longer names that start with it.
    Ok(client.operator().marks_page(name.as_str(), None).await?.entries.into_iter().find(|mark| mark.name == *name))
}

/// Returns `None` for the refusal of a primary whose release has no semaphores and marks. Commands
/// for locks must work with such a cluster.
pub(crate) fn if_supported<T>(answer: Result<T, QueryError>) -> Result<Option<T>, QueryError> {
    match answer {
        Err(error) if error.is_unsupported() => Ok(None),
        answer => answer.map(Some),
    }
}

fn wrong_answer() -> QueryError {
    QueryError::Refused("the server sent an answer of the wrong kind".to_owned())
}
