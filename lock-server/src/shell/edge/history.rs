//! The handler that reads this member's history.

use lock_protocol::Refusal;
use lock_protocol::history::{HistoryPage, HistoryQuery};

use super::access::Action;
use super::service::Service;

impl Service {
    pub(super) async fn on_history(&self, query: HistoryQuery) -> Result<HistoryPage, Refusal> {
        self.caller.may(Action::List, &query.prefix)?;
        self.call.large.take().await;
        let _turn = self.visitor.share.query_turn().await;
        self.edge.history.answer(&self.edge.handle, query).await
    }
}
