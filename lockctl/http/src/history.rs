//! Questions about the members' history. Each one reads files on all members, so few run at a time.

use std::time::Duration;

use futures::future::BoxFuture;
use lock_client::history::{History, HistoryError};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::Backend;
use crate::requests::HistoryRequest;
use crate::sessions::Refusal;

/// Most questions that the service has open at the members.
const QUESTIONS_MAX: usize = 2;
/// Longest wait of a further request for its turn.
const TURN_WAIT: Duration = Duration::from_secs(5);

type Answer = BoxFuture<'static, Result<History, HistoryError>>;

/// Reads the history for all callers.
pub(crate) struct HistoryReader {
    ask: Box<dyn Fn(HistoryRequest) -> Answer + Send + Sync>,
    turns: Semaphore,
}

impl HistoryReader {
    pub(crate) fn new(backend: impl Backend) -> Self {
        let ask = move |HistoryRequest { query, filter }| -> Answer {
            let backend = backend.clone();
            Box::pin(async move { backend.filtered_history(&query, &filter).await })
        };
        HistoryReader { ask: Box::new(ask), turns: Semaphore::new(QUESTIONS_MAX) }
    }

    pub(crate) async fn read(&self, request: HistoryRequest) -> Result<History, Refusal> {
        let busy = |_| Refusal::Limit("too many history queries are running; retry later".to_owned());
        let _turn = timeout(TURN_WAIT, self.turns.acquire()).await.map_err(busy)?;
        (self.ask)(request).await.map_err(|error| match error {
            HistoryError::Denied(reason) => Refusal::Denied(reason),
            error => Refusal::Unavailable(error.to_string()),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::future::select_all;

    use super::*;
    use crate::requests::Input;

    #[tokio::test]
    async fn a_request_is_refused_while_too_many_questions_stay_open() {
        let reader = HistoryReader { ask: Box::new(|_| Box::pin(pending())), turns: Semaphore::new(QUESTIONS_MAX) };
        let read = |_| Box::pin(reader.read(Input { query: "", body: &[] }.history().expect("valid")));
        let (answer, index, _) = select_all((0..=QUESTIONS_MAX).map(read)).await;
        assert!(matches!(answer, Err(Refusal::Limit(_))) && index == QUESTIONS_MAX);
    }
}
