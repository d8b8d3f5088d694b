//! The handler that reads this member's history.

use lock_protocol::Refusal;
use lock_protocol::history::{HistoryFilter, HistoryQuery, Selection};

use super::access::Action;
use super::service::Service;
use crate::shell::history::Answer;

impl Service {
    pub(super) async fn on_history(&self, query: HistoryQuery, filter: HistoryFilter) -> Result<Answer, Refusal> {
        let listable = self.caller.listable_prefixes();
        if !(filter.within_rights && listable.iter().any(|prefix| prefix.starts_with(&query.prefix))) {
            self.caller.authorize(Action::List, &query.prefix)?;
        }
        let selection = Selection::filtered(query.clone(), filter, Some(listable));
        self.call.large.take().await;
        let _turn = self.connection_state.share.query_turn().await;
        self.edge.history.answer(&self.edge.handle, query, selection).await
    }
}
