//! The setting `no-bootstrap`. It is not in [`crate::ServeFlags`], which cannot grow without breaking programs.

use clap::Args;
use wire::input::{self, or_variable};

use crate::Program;

/// Flatten it into the flags, and read it from the key [`NoBootstrap::KEY`] of the configuration file. The program's
/// [`rsm::Application::may_bootstrap`] returns the result.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, Args, serde::Deserialize)]
#[serde(transparent)]
pub struct NoBootstrap {
    /// Prevent this member from creating a new cluster. If all members' data directories are empty, it waits
    /// instead. Set this after the first start, so that losing all data does not silently produce an empty
    /// cluster [default: false] [env: {variables}_NO_BOOTSTRAP].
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

    /// Whether the member helps to create a cluster.
    pub fn may_bootstrap(self) -> bool {
        self.no_bootstrap != Some(true)
    }
}
