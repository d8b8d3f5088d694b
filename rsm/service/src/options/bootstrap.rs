//! When a member helps to create a cluster: the settings `no-bootstrap` and `auto-init`, and an operator's consent.
//!
//! Empty members cannot tell their first start from a start after the loss of all disks. **So a member helps to create
//! a cluster only for [`CONSENT`] after an operator has asked for it, unless it has `auto-init`.** A new cluster needs
//! all members (S10), so an attempt that has failed has no effect later.

use std::time::{Duration, Instant};

use clap::Args;
use wire::input::{self, or_variable};

use crate::Program;

/// Time for which one call lets the member create a cluster. The operator's command repeats the call while it waits.
const CONSENT: Duration = Duration::from_secs(5);

/// Whether a member helps to create a cluster. It answers [`rsm::Application::may_bootstrap`] and
/// [`rsm::Application::defers_bootstrap`].
#[doc(hidden)]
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
    pub fn new(no_bootstrap: NoBootstrap, auto_init: AutoInit) -> Result<Self, String> {
        match (no_bootstrap.no_bootstrap == Some(true), auto_init.auto_init == Some(true)) {
            (true, true) => {
                Err("auto-init creates a cluster, but no-bootstrap forbids that; remove one of them".into())
            }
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
                Err("no-bootstrap forbids a new cluster: if the cluster had data, check the \
                 volumes or restore a backup; otherwise restart the member without that setting"
                    .into())
            }
            BootstrapPolicy::ByOperator { consent_until } => {
                Ok(consent_until.replace(Instant::now() + CONSENT).is_none())
            }
            BootstrapPolicy::Automatic => Ok(false),
        }
    }
}

/// The setting `no-bootstrap`. Flatten it into the flags, and read it from the key [`NoBootstrap::KEY`] of the
/// configuration file.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, Args, serde::Deserialize)]
#[serde(transparent)]
pub struct NoBootstrap {
    /// Never help create a cluster, even for the 'init' command. Set this once the cluster exists, so that running
    /// 'init' by mistake cannot replace lost data with an empty cluster [default: false]
    /// [env: {variables}_NO_BOOTSTRAP].
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "true|false")]
    no_bootstrap: Option<bool>,
}

impl NoBootstrap {
    /// The key in the configuration file.
    pub const KEY: &str = "no-bootstrap";

    /// Reads the program's variable if the flag is missing.
    ///
    /// # Errors
    /// The variable is neither `true` nor `false`.
    pub fn or_environment(self, program: &Program) -> Result<NoBootstrap, String> {
        let no_bootstrap = or_variable(self.no_bootstrap, &program.variable("NO_BOOTSTRAP"), input::text)?;
        Ok(NoBootstrap { no_bootstrap })
    }

    /// Takes the file's value if this one is missing.
    pub fn or(self, file: NoBootstrap) -> NoBootstrap {
        NoBootstrap { no_bootstrap: self.no_bootstrap.or(file.no_bootstrap) }
    }
}

/// The setting `auto-init`, which is used like [`NoBootstrap`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, Args, serde::Deserialize)]
#[serde(transparent)]
pub struct AutoInit {
    /// Create a cluster whenever all members are empty, without waiting for the 'init' command. Use this only for
    /// throwaway clusters, because losing all data then silently produces an empty cluster [default: false]
    /// [env: {variables}_AUTO_INIT].
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "true|false")]
    auto_init: Option<bool>,
}

impl AutoInit {
    /// The key in the configuration file.
    pub const KEY: &str = "auto-init";

    /// Reads the program's variable if the flag is missing.
    ///
    /// # Errors
    /// The variable is neither `true` nor `false`.
    pub fn or_environment(self, program: &Program) -> Result<AutoInit, String> {
        Ok(AutoInit { auto_init: or_variable(self.auto_init, &program.variable("AUTO_INIT"), input::text)? })
    }

    /// Takes the file's value if this one is missing.
    pub fn or(self, file: AutoInit) -> AutoInit {
        AutoInit { auto_init: self.auto_init.or(file.auto_init) }
    }
}
