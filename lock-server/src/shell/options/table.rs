//! The table of `lock-server`'s settings.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::str::FromStr;

use rsm::Durability;
use rsm_service::{BootstrapPolicy, Setting, path};
use serde::{Deserialize, Deserializer};
use wire::Endpoint;

use crate::shell::options::metrics_names::MetricsPrefixes;
use crate::shell::options::preferred::PreferredPrimaries;

rsm_service::settings! {
    /// All settings of a lock server, as the operator gave them.
    pub(crate) struct LockSettings includes common {
        /// TOML file that defines what each client may do. Requires TLS, because clients are identified by their
        /// certificates. Without this file, every client may use and list locks, and only the client named operator and
        /// the members may manage the cluster. The file is reloaded when it changes, and on SIGHUP
        /// [env: LOCK_SERVER_ACCESS_RULES].
        ///
        /// Each [[rule]] sets client = "NAME" or "*", where NAME is a DNS name or URI, and may = [...] with acquire,
        /// reserve, list, force-release, members, promote and backup as possible values. Optionally, prefix = "TEXT"
        /// limits the rule to locks with that prefix. A rule can also set quota.sessions, quota.lock-entries,
        /// quota.watches and quota.marks.
        #[allow(rustdoc::broken_intra_doc_links, reason = "this is also the text of --help")]
        #[arg(long, value_name = "FILE", value_parser = path())]
        access_rules: PathBuf,
        /// Maximum number of connections from clients with sessions. At the limit, the primary rejects new clients
        /// and keeps existing ones [default: about 7/8 of the open file limit] [env: LOCK_SERVER_MAX_CONNECTIONS].
        #[arg(long, value_name = "N")]
        max_connections: NonZeroUsize,
        /// Number of threads that handle client connections in addition to the main thread, from 0 to 8. Raise it
        /// if 'top -H' shows that the network threads are busy [default: half the cores, from 1 to 8]
        /// [env: LOCK_SERVER_NETWORK_THREADS].
        #[arg(long, value_name = "N")]
        network_threads: usize,
        /// Space for the history of holds, waits and job runs, in MiB, up to 1024. Use 0 to disable the history
        /// [default: 64] [env: LOCK_SERVER_HISTORY_MIB].
        #[arg(long, value_name = "MIB")]
        history_mib: u64,
        /// Shortest hold or wait to record in the history, such as 500ms or 5s, up to 1h [default: 1s]
        /// [env: LOCK_SERVER_HISTORY_THRESHOLD].
        #[arg(long, value_name = "TIME")]
        history_threshold: String,
        /// How a new cluster generates fencing tokens. Must be the same on all members. With clock, tokens have 16
        /// digits and keep increasing after data loss. With counter, they begin at 1 unless the cluster is restored
        /// [default: clock] [env: LOCK_SERVER_TOKENS].
        #[arg(long, value_name = "clock|counter")]
        tokens: Tokens,
        /// Maximum number of job or identity names in the metrics for each kind of problem [default: 100]
        /// [env: LOCK_SERVER_METRICS_NAMES].
        #[arg(long, value_name = "COUNT")]
        metrics_names: u16,
        /// Prefixes of the job and identity names that the unauthenticated metrics may show, such as cron/,reports/, or
        /// '*' for all names [default: none with TLS, otherwise all] [env: LOCK_SERVER_METRICS_PREFIXES].
        #[arg(long, value_name = "LIST")]
        metrics_prefixes: MetricsPrefixes,
        /// A 16-digit hexadecimal code that 'lockctl init' must present before this member helps create a cluster.
        /// 'lock-server setup' generates one [default: none] [env: LOCK_SERVER_BOOTSTRAP_CODE].
        #[arg(long, value_name = "CODE")]
        bootstrap_code: BootstrapCode,
        /// Path of the backup file saved by your timer. The member does not write the file, but reports its age as
        /// a metric [default: none] [env: LOCK_SERVER_BACKUP_FILE].
        #[arg(long, value_name = "FILE", value_parser = path())]
        backup_file: PathBuf,
        /// Additional address on which this member forwards client connections to the primary. Put a load balancer
        /// or tunnel in front of it [default: none] [env: LOCK_SERVER_FORWARD_LISTEN].
        #[arg(long, value_name = "ADDR")]
        forward_listen: Endpoint,
        /// Let each client of the forward-listen port keep a spare connection to every replica, which makes failovers
        /// faster. Set it on all members, and only if your load balancer has room for those connections
        /// [default: false] [env: LOCK_SERVER_FORWARD_SPARES].
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "true|false")]
        forward_spares: bool,
        /// Ids of the members preferred as primary, such as 1,2. Any other member acts as primary only until one of
        /// these is in sync. Must be the same on all members [default: none]
        /// [env: LOCK_SERVER_PREFERRED_PRIMARIES].
        #[arg(long, value_name = "LIST")]
        preferred_primaries: PreferredPrimaries,
        /// The old durability mode, while you are changing --durability. Lets an empty member join a primary that
        /// still uses this mode [default: none] [env: LOCK_SERVER_PREVIOUS_DURABILITY].
        #[arg(long, value_name = "MODE")]
        previous_durability: Durability,
    }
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

impl LockSettings {
    pub(crate) fn preferred_primaries(&self) -> PreferredPrimaries {
        self.preferred_primaries.clone().unwrap_or_default()
    }

    pub(crate) fn allows_forwarded_spares(&self) -> bool {
        self.forward_spares == Some(true)
    }

    pub(crate) fn wants_clock_tokens(&self) -> bool {
        self.tokens != Some(Tokens::Counter)
    }

    /// Fails if the settings contradict each other.
    pub(crate) fn bootstrap_policy(&self) -> Result<BootstrapPolicy, String> {
        let policy = BootstrapPolicy::new(&self.common)?;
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
            None => Err("the member has no bootstrap-code, so the file that you passed belongs to another \
                 deployment; check the endpoints"),
            Some(_) if text.is_empty() => {
                Err("the member requires a bootstrap-code; for a new cluster, pass the file with that code, as in \
                     'lockctl init locks/bootstrap-code'; if the cluster had data, check the volumes or restore a \
                     backup")
            }
            Some(code) if text.parse() == Ok(code) => Ok(()),
            Some(_) => Err("the member has a different bootstrap-code; use the file from the 'lock-server setup' run \
                 that created the members' directories"),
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
        let digits = text.trim();
        match u64::from_str_radix(digits, 16) {
            Ok(code) if digits.len() == 16 => Ok(BootstrapCode(code)),
            _ => Err("a bootstrap code must be 16 hexadecimal digits"),
        }
    }
}

impl Setting for BootstrapCode {
    fn from_file<'de, D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        // serde's error would echo a code that TOML parses as a number.
        let text = String::deserialize(value).map_err(|_| "put the bootstrap code in quotes");
        text.and_then(|text| text.parse()).map_err(serde::de::Error::custom)
    }
}

impl Setting for Tokens {}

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
            _ => Err("use 'clock' or 'counter'"),
        }
    }
}
