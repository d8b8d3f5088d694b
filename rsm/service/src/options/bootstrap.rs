//! Decides when a member helps to create a cluster, based on the `no-bootstrap` and `auto-init` settings and an
//! operator's consent.
//!
//! Empty members cannot tell their first start from a restart after all disks were lost. **So unless it has
//! `auto-init`, a member helps to create a cluster only for [`CONSENT_DURATION`] after an operator asks it to.** A new
//! cluster needs all members (S10), so a failed attempt has no later effect.

use std::time::{Duration, Instant};

use crate::CommonSettings;

/// How long one call allows the member to create a cluster. The operator's command repeats the call while it waits.
const CONSENT_DURATION: Duration = Duration::from_secs(5);

/// Whether a member helps to create a cluster. It answers [`rsm::Application::may_bootstrap`] and
/// [`rsm::Application::defers_bootstrap`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapPolicy {
    /// `no-bootstrap`.
    Forbidden,
    /// The default.
    ByOperator {
        /// When the operator's last consent expires.
        consent_until: Option<Instant>,
    },
    /// `auto-init`.
    Automatic,
}

impl Default for BootstrapPolicy {
    fn default() -> Self {
        BootstrapPolicy::ByOperator { consent_until: None }
    }
}

impl BootstrapPolicy {
    /// Combines the two settings.
    ///
    /// # Errors
    /// Fails if both are set.
    pub fn new(settings: &CommonSettings) -> Result<Self, String> {
        match (settings.no_bootstrap == Some(true), settings.auto_init == Some(true)) {
            (true, true) => Err("auto-init and no-bootstrap cannot be used together; remove one of them".into()),
            (true, false) => Ok(BootstrapPolicy::Forbidden),
            (false, true) => Ok(BootstrapPolicy::Automatic),
            (false, false) => Ok(BootstrapPolicy::default()),
        }
    }

    /// Whether the member is only waiting for an operator's request before it creates a cluster.
    pub fn awaits_operator(self) -> bool {
        let BootstrapPolicy::ByOperator { consent_until } = self else { return false };
        consent_until.is_none_or(|end| end <= Instant::now())
    }

    /// Records an operator's request for a new cluster. Returns whether it is the first that this process acts on.
    ///
    /// # Errors
    /// Fails if the member has `no-bootstrap` set.
    pub fn consent(&mut self) -> Result<bool, String> {
        match self {
            BootstrapPolicy::Forbidden => {
                Err("no-bootstrap prevents creating a cluster. If the cluster is new, restart the member without \
                     that setting; otherwise check its volumes or restore a backup"
                    .into())
            }
            BootstrapPolicy::ByOperator { consent_until } => {
                Ok(consent_until.replace(Instant::now() + CONSENT_DURATION).is_none())
            }
            BootstrapPolicy::Automatic => Ok(false),
        }
    }
}
