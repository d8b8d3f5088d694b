//! The kind of fencing tokens that a cluster issues, and the oldest version that can run it.

use std::fmt;

use lock_client::{Operator, Tls};
use serde::Serialize;
use tokio::time::timeout;

use crate::cluster::status::Cluster;
use crate::output::text::one_line;

/// What `status` and `upgrade` print about the level. Scripts rely on these keys being stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Level {
    oldest_version: String,
    tokens: &'static str,
    can_upgrade: bool,
    #[serde(skip)]
    pub(crate) warning: Option<String>,
}

impl Level {
    /// Returns `None` if the primary does not respond.
    pub(crate) async fn of(cluster: &Cluster, tls: Option<&Tls>) -> Option<Level> {
        let primary = cluster.primary()?;
        if !cluster.verdict().is_serving {
            return None;
        }
        let primary = primary.parse().ok()?;
        timeout(cluster.timeout, Operator::level_at(&primary, tls)).await.ok()?.ok().map(Level::from)
    }

    pub(crate) fn has_counter_tokens(&self) -> bool {
        self.tokens == "counter"
    }
}

impl From<lock_client::Level> for Level {
    fn from(level: lock_client::Level) -> Self {
        let tokens = if level.has_clock_tokens { "clock" } else { "counter" };
        Level {
            oldest_version: level.oldest_version,
            tokens,
            can_upgrade: level.can_upgrade,
            warning: level.warning.as_deref().map(one_line),
        }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let can_switch = self.can_upgrade && self.has_counter_tokens();
        let advice = if can_switch { "; to switch to clock tokens, see 'lockctl upgrade --help'" } else { "" };
        write!(f, "the cluster issues {} tokens{advice}", self.tokens)
    }
}
