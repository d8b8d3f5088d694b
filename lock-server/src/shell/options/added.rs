//! The settings that came after [`rsm_service::ServeFlags`], which cannot grow without breaking programs.

use std::fmt;
use std::str::FromStr;

use clap::Args;
use rsm_service::NoBootstrap;
use serde::Deserialize;
use wire::input::{self, or_variable};

use crate::shell::program::PROGRAM;

/// Default of `metrics-names`. An operator cannot act on more alerts of one kind.
const METRICS_NAMES: u16 = 100;

/// These settings from one source.
#[derive(Clone, Copy, Debug, Default, Args, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct AddedFlags {
    #[command(flatten)]
    no_bootstrap: NoBootstrap,
    /// Fencing tokens of a new cluster, the same for all members. With clock, they have 16 digits and
    /// keep rising after a loss of data. With counter, they begin at 1 unless the cluster is restored
    /// [default: clock] [env:
    /// LOCK_SERVER_TOKENS].
    #[arg(long, value_name = "clock|counter")]
    tokens: Option<Tokens>,
    /// Most jobs or identities that the metrics name for each kind of problem. With 0, the metrics
    /// reveal no names [default: 100] [env: LOCK_SERVER_METRICS_NAMES].
    #[arg(long, value_name = "COUNT")]
    metrics_names: Option<u16>,
}

/// The source of a cluster's fencing tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Tokens {
    #[default]
    Clock,
    Counter,
}

impl AddedFlags {
    /// The keys in the configuration file.
    pub(crate) const KEYS: [&str; 3] = [NoBootstrap::KEY, "tokens", "metrics-names"];

    /// Fills missing fields from variables.
    pub(crate) fn or_environment(self) -> Result<AddedFlags, String> {
        Ok(AddedFlags {
            no_bootstrap: self.no_bootstrap.or_environment(&PROGRAM)?,
            tokens: or_variable(self.tokens, "LOCK_SERVER_TOKENS", input::text)?,
            metrics_names: or_variable(self.metrics_names, "LOCK_SERVER_METRICS_NAMES", input::text)?,
        })
    }

    /// Fills missing fields from a file.
    pub(crate) fn or(self, file: AddedFlags) -> AddedFlags {
        AddedFlags {
            no_bootstrap: self.no_bootstrap.or(file.no_bootstrap),
            tokens: self.tokens.or(file.tokens),
            metrics_names: self.metrics_names.or(file.metrics_names),
        }
    }

    pub(crate) fn metrics_names(self) -> usize {
        self.metrics_names.unwrap_or(METRICS_NAMES).into()
    }

    pub(crate) fn may_bootstrap(self) -> bool {
        self.no_bootstrap.may_bootstrap()
    }

    pub(crate) fn wants_clock_tokens(self) -> bool {
        self.tokens != Some(Tokens::Counter)
    }

    /// Says whether and how this member creates a cluster.
    pub(crate) fn describe_bootstrap(self) -> String {
        match self.may_bootstrap() {
            true => format!("allowed, with {} tokens", self.tokens.unwrap_or_default()),
            false => "forbidden".into(),
        }
    }
}

impl fmt::Display for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Tokens::Clock { "clock" } else { "counter" })
    }
}

impl FromStr for Tokens {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Tokens::Clock, Tokens::Counter].into_iter().find(|it| it.to_string() == text).ok_or("write clock or counter")
    }
}
