//! The handler that reports the use of resources.

use lock_protocol::{Refusal, Usage};

use super::service::Service;

impl Service {
    pub(super) async fn on_usage(&self, _: Option<String>) -> Result<Usage, Refusal> {
        Err(Refusal::Invalid("this member reports no usage".into()))
    }
}
