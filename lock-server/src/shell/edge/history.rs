//! The handler that reads this member's history.

use lock_protocol::Refusal;
use lock_protocol::history::{HistoryPage, HistoryQuery};

use super::service::Service;

impl Service {
    pub(super) async fn on_history(&self, _: HistoryQuery) -> Result<HistoryPage, Refusal> {
        Err(Refusal::Invalid("this member keeps no history".into()))
    }
}
