//! Single-page queries about locks and semaphores.

use lock_client::{Listed, Listing, LockName, Operator, PermitEntry, QueryError, WatchedLock};

/// Returns one lock, along with its holders' values.
pub(crate) async fn lock_with_values(client: &Operator, name: &LockName) -> Result<WatchedLock, QueryError> {
    // A name sorts before all longer names that start with it.
    let (page, _) = client.values_page(name.as_str(), None, 1).await?;
    Ok(page.into_iter().find(|lock| lock.name == *name).unwrap_or_else(|| WatchedLock::free(name.clone())))
}

/// The first permits of the semaphores that start with `prefix`, and whether there are more.
pub(crate) async fn first_permits(client: &Operator, prefix: &str) -> Result<(Vec<PermitEntry>, bool), QueryError> {
    match client.list(Listing::Permits { prefix: prefix.to_owned(), after: None, watch: false }).await? {
        Listed::Permits { permits, more, .. } => Ok((permits, more)),
        _ => Err(unexpected_response()),
    }
}

fn unexpected_response() -> QueryError {
    QueryError::Refused(
        "the cluster sent an unexpected response; check that lockctl and the members run compatible versions"
            .to_owned(),
    )
}
