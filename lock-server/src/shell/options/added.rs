//! The settings that `lock-server` has in addition to [`rsm_service::ServeFlags`].

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::str::FromStr;

use clap::Args;
use rsm::Durability;
use rsm_service::{AutoInit, BootstrapPolicy, NoBootstrap};
use serde::Deserialize;
use wire::Endpoint;
use wire::input::{self, or_variable};

use crate::shell::options::preferred::PreferredPrimaries;
use crate::shell::program::PROGRAM;

/// Default of `metrics-names`. An operator cannot act on more alerts of one kind.
const METRICS_NAMES: u16 = 100;

/// These settings from one source.
#[derive(Clone, Debug, Default, Args, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct AddedFlags {
    #[command(flatten)]
    no_bootstrap: NoBootstrap,
    #[command(flatten)]
    auto_init: AutoInit,
    /// How a new cluster generates fencing tokens. Must be the same on all members. With clock, tokens have 16
    /// digits and keep increasing after data loss. With counter, they begin at 1 unless the cluster is restored
    /// [default: clock] [env: LOCK_SERVER_TOKENS].
    #[arg(long, value_name = "clock|counter")]
    #[serde(deserialize_with = "parsed")]
    tokens: Option<Tokens>,
    /// Maximum number of job or identity names in the metrics for each kind of problem. Use 0 to keep names out
    /// of the metrics [default: 100] [env: LOCK_SERVER_METRICS_NAMES].
    #[arg(long, value_name = "COUNT")]
    metrics_names: Option<u16>,
    /// A 16-digit hexadecimal code that 'lockctl init' must present before this member helps create a cluster.
    /// 'lock-server setup' generates one [default: none] [env: LOCK_SERVER_BOOTSTRAP_CODE].
    #[arg(long, value_name = "CODE")]
    bootstrap_code: Option<BootstrapCode>,
    /// Path of the backup file saved by your timer. The member does not write the file, but reports its age as
    /// a metric [default: none] [env: LOCK_SERVER_BACKUP_FILE].
    #[arg(long, value_name = "FILE", value_parser = rsm_service::path())]
    #[serde(deserialize_with = "path_from_text")]
    pub(crate) backup_file: Option<PathBuf>,
    /// Additional address on which this member forwards client connections to the primary. Put a load balancer
    /// or tunnel in front of it [default: none] [env: LOCK_SERVER_FORWARD_LISTEN].
    #[arg(long, value_name = "ADDR")]
    #[serde(deserialize_with = "parsed")]
    pub(crate) forward_listen: Option<Endpoint>,
    /// Ids of the members preferred as primary, such as 1,2. Any other member acts as primary only until one of
    /// these is in sync. Must be the same on all members [default: none]
    /// [env: LOCK_SERVER_PREFERRED_PRIMARIES].
    #[arg(long, value_name = "LIST")]
    pub(crate) preferred_primaries: Option<PreferredPrimaries>,
    /// The old durability mode, while you are changing --durability. Lets an empty member join a primary that
    /// still uses this mode [default: none] [env: LOCK_SERVER_PREVIOUS_DURABILITY].
    #[arg(long, value_name = "MODE")]
    #[serde(deserialize_with = "parsed")]
    pub(crate) previous_durability: Option<Durability>,
}

/// Ties `lockctl init` to the members of one deployment. It prevents mistakes, and is no secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BootstrapCode(u64);

/// The source of a cluster's fencing tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Tokens {
    #[default]
    Clock,
    Counter,
}

impl AddedFlags {
    /// The keys in the configuration file.
    pub(crate) const KEYS: [&str; 9] = [
        NoBootstrap::KEY,
        AutoInit::KEY,
        "tokens",
        "metrics-names",
        "bootstrap-code",
        "backup-file",
        "forward-listen",
        "preferred-primaries",
        "previous-durability",
    ];

    /// Fills missing fields from variables.
    pub(crate) fn or_environment(self) -> Result<AddedFlags, String> {
        Ok(AddedFlags {
            no_bootstrap: self.no_bootstrap.or_environment(&PROGRAM)?,
            auto_init: self.auto_init.or_environment(&PROGRAM)?,
            tokens: or_variable(self.tokens, "LOCK_SERVER_TOKENS", input::text)?,
            metrics_names: or_variable(self.metrics_names, "LOCK_SERVER_METRICS_NAMES", input::text)?,
            bootstrap_code: or_variable(self.bootstrap_code, "LOCK_SERVER_BOOTSTRAP_CODE", input::text)?,
            backup_file: or_variable(self.backup_file, "LOCK_SERVER_BACKUP_FILE", input::path)?,
            forward_listen: or_variable(self.forward_listen, "LOCK_SERVER_FORWARD_LISTEN", input::text)?,
            preferred_primaries: or_variable(self.preferred_primaries, "LOCK_SERVER_PREFERRED_PRIMARIES", input::text)?,
            previous_durability: or_variable(self.previous_durability, "LOCK_SERVER_PREVIOUS_DURABILITY", input::text)?,
        })
    }

    /// Fills missing fields from a file.
    pub(crate) fn or(self, file: AddedFlags) -> AddedFlags {
        AddedFlags {
            no_bootstrap: self.no_bootstrap.or(file.no_bootstrap),
            auto_init: self.auto_init.or(file.auto_init),
            tokens: self.tokens.or(file.tokens),
            metrics_names: self.metrics_names.or(file.metrics_names),
            bootstrap_code: self.bootstrap_code.or(file.bootstrap_code),
            backup_file: self.backup_file.or(file.backup_file),
            forward_listen: self.forward_listen.or(file.forward_listen),
            preferred_primaries: self.preferred_primaries.or(file.preferred_primaries),
            previous_durability: self.previous_durability.or(file.previous_durability),
        }
    }

    pub(crate) fn preferred_primaries(&self) -> PreferredPrimaries {
        self.preferred_primaries.clone().unwrap_or_default()
    }

    pub(crate) fn metrics_names(&self) -> usize {
        self.metrics_names.unwrap_or(METRICS_NAMES).into()
    }

    pub(crate) fn wants_clock_tokens(&self) -> bool {
        self.tokens != Some(Tokens::Counter)
    }

    /// Fails if the settings contradict each other.
    pub(crate) fn bootstrap_policy(&self) -> Result<BootstrapPolicy, String> {
        let policy = BootstrapPolicy::new(self.no_bootstrap, self.auto_init)?;
        if policy == BootstrapPolicy::Automatic && self.has_bootstrap_code() {
            return Err(
                "auto-init creates a cluster without 'lockctl init', but bootstrap-code requires that command; \
                 remove one of them"
                    .into(),
            );
        }
        Ok(policy)
    }

    /// Says whether and how this member creates a cluster.
    pub(crate) fn describe_bootstrap(&self, policy: BootstrapPolicy) -> String {
        let tokens = self.tokens.unwrap_or_default();
        match policy {
            BootstrapPolicy::Forbidden => "forbidden".into(),
            BootstrapPolicy::ByOperator { .. } => format!("by lockctl init, with {tokens} tokens"),
            BootstrapPolicy::Automatic => format!("automatic, with {tokens} tokens"),
        }
    }

    pub(crate) fn has_bootstrap_code(&self) -> bool {
        self.bootstrap_code.is_some()
    }

    /// Checks the text of the file that `lockctl init` has read. The text is empty if the command has no file.
    pub(crate) fn check_bootstrap_code(&self, text: &str) -> Result<(), &'static str> {
        match self.bootstrap_code {
            None if text.is_empty() => Ok(()),
            None => Err("it has no bootstrap-code, so the file belongs to another deployment; check the endpoints"),
            Some(_) if text.is_empty() => {
                Err("it has a bootstrap-code: for a new cluster, pass the file with that code, as in 'lockctl init \
                 locks/bootstrap-code'; if the cluster had data, check the volumes or restore a backup")
            }
            Some(code) if text.parse() == Ok(code) => Ok(()),
            Some(_) => {
                Err("it has another bootstrap-code: use the file and the directories of one 'lock-server setup'")
            }
        }
    }
}

impl BootstrapCode {
    pub(crate) fn random() -> Self {
        BootstrapCode(RandomState::new().hash_one(()))
    }
}

impl fmt::Display for BootstrapCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for BootstrapCode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let code = u64::from_str_radix(text.trim(), 16).ok().filter(|_| text.trim().len() == 16);
        code.map(BootstrapCode).ok_or("a bootstrap code has 16 hexadecimal digits")
    }
}

impl<'de> Deserialize<'de> for BootstrapCode {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // The error of serde would repeat a code that TOML reads as a number.
        let text = String::deserialize(deserializer).map_err(|_| "write the bootstrap code in quotes");
        text.and_then(|text| text.parse()).map_err(serde::de::Error::custom)
    }
}

fn path_from_text<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<PathBuf>, D::Error> {
    input::path(String::deserialize(deserializer)?.as_ref()).map(Some).map_err(serde::de::Error::custom)
}

fn parsed<'de, D: serde::Deserializer<'de>, T: FromStr<Err: fmt::Display>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    String::deserialize(deserializer)?.parse().map(Some).map_err(serde::de::Error::custom)
}

impl fmt::Display for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Tokens::Clock { "clock" } else { "counter" })
    }
}

impl FromStr for Tokens {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.to_ascii_lowercase().as_str() {
            "clock" => Ok(Tokens::Clock),
            "counter" => Ok(Tokens::Counter),
            _ => Err("write clock or counter"),
        }
    }
}
