//! Queries of the members' history. Each one reads files on every member, so only a few run at a time.

use std::time::Duration;

use futures::future::BoxFuture;
use lock_client::SessionId;
use lock_client::history::{History, HistoryError, HistoryQuery, Order, Position, Record};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::Backend;
use crate::requests::HistoryRequest;
use crate::sessions::Refusal;

/// Maximum number of history queries in flight.
const QUERIES_IN_FLIGHT_MAX: usize = 2;
/// How long any other request waits for its turn.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

type Answer = BoxFuture<'static, Result<History, HistoryError>>;

/// Reads the history on behalf of all callers.
pub(crate) struct HistoryReader {
    ask: Box<dyn Fn(HistoryRequest) -> Answer + Send + Sync>,
    query_permits: Semaphore,
}

impl HistoryReader {
    pub(crate) fn new(backend: impl Backend) -> Self {
        let ask = move |request| -> Answer { Box::pin(query_members(backend.clone(), request)) };
        HistoryReader { ask: Box::new(ask), query_permits: Semaphore::new(QUERIES_IN_FLIGHT_MAX) }
    }

    pub(crate) async fn read(&self, request: HistoryRequest) -> Result<History, Refusal> {
        let busy = |_| Refusal::Limit("too many history queries are running; retry later".to_owned());
        let _turn = timeout(QUEUE_TIMEOUT, self.query_permits.acquire()).await.map_err(busy)?;
        (self.ask)(request).await.map_err(|error| match error {
            HistoryError::Denied(reason) => Refusal::Denied(reason),
            error => Refusal::Unavailable(error.to_string()),
        })
    }
}

async fn query_members(backend: impl Backend, request: HistoryRequest) -> Result<History, HistoryError> {
    let HistoryRequest { query, mut filter, skips_to_wait } = request;
    if skips_to_wait {
        // This is the only order in which the members ignore holds. It returns just one wait per name, so it cannot
        // list the waits, but combined with a position filter it finds the next one.
        let next_wait = HistoryQuery { order: Order::LongestWaits, limit: 1, ..query.clone() };
        let mut found = backend.filtered_history(&next_wait, &filter).await?;
        let Some(wait) = found.records.pop() else { return Ok(found) };

        let above_wait = Position::of(&Record { number: wait.number.saturating_add(1), session: SessionId(0), ..wait });
        if filter.below.as_ref().is_none_or(|below| above_wait < *below) {
            filter.below = Some(above_wait);
        }
    }
    backend.filtered_history(&query, &filter).await
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::future::select_all;

    use super::*;
    use crate::requests::Input;

    #[tokio::test]
    async fn a_request_is_rejected_while_too_many_queries_are_in_flight() {
        let reader = HistoryReader {
            ask: Box::new(|_| Box::pin(pending())),
            query_permits: Semaphore::new(QUERIES_IN_FLIGHT_MAX),
        };
        let read = |_| Box::pin(reader.read(Input { query: "", body: &[] }.history().expect("valid")));
        let (answer, index, _) = select_all((0..=QUERIES_IN_FLIGHT_MAX).map(read)).await;
        assert!(matches!(answer, Err(Refusal::Limit(_))) && index == QUERIES_IN_FLIGHT_MAX);
    }
}
