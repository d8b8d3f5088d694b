//! When a member helps to create a cluster: the settings `no-bootstrap` and `auto-init`, and an operator's consent.
//!
//! Empty members cannot tell their first start from a start after the loss of all disks. **So a member helps to create
//! a cluster only for [`CONSENT`] after an operator has asked for it, unless it has `auto-init`.** A new cluster needs
//! all members (S10), so an attempt that has failed has no effect later.

use std::time::{Duration, Instant};

use crate::CommonSettings;

/// Time for which one call lets the member create a cluster. The operator's command repeats the call while it waits.
const CONSENT: Duration = Duration::from_secs(5);

/// Whether a member helps to create a cluster. It answers [`rsm::Application::may_bootstrap`] and
/// [`rsm::Application::defers_bootstrap`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapPolicy {
    /// `no-bootstrap`.
    Forbidden,
    /// The default.
    ByOperator {
        /// End of the operator's last consent.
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
    /// Both are true.
    pub fn new(settings: &CommonSettings) -> Result<Self, String> {
        match (settings.no_bootstrap == Some(true), settings.auto_init == Some(true)) {
            (true, true) => Err("auto-init and no-bootstrap cannot be used together; remove one of them".into()),
            (true, false) => Ok(BootstrapPolicy::Forbidden),
            (false, true) => Ok(BootstrapPolicy::Automatic),
            (false, false) => Ok(BootstrapPolicy::default()),
        }
    }

    /// Whether the member would create a cluster now if an operator asked for it, but none has.
    pub fn awaits_operator(self) -> bool {
        let BootstrapPolicy::ByOperator { consent_until } = self else { return false };
        consent_until.is_none_or(|end| end <= Instant::now())
    }

    /// Records an operator's request for a new cluster. Returns whether it is the first that this process acts on.
    ///
    /// # Errors
    /// The member has `no-bootstrap`.
    pub fn consent(&mut self) -> Result<bool, String> {
        match self {
            BootstrapPolicy::Forbidden => {
                Err("no-bootstrap prevents creating a cluster. If the cluster is new, restart the member without \
                     that setting; otherwise check its volumes or restore a backup"
                    .into())
            }
            BootstrapPolicy::ByOperator { consent_until } => {
                Ok(consent_until.replace(Instant::now() + CONSENT).is_none())
            }
            BootstrapPolicy::Automatic => Ok(false),
        }
    }
}
