//! The settings common to all applications.

use std::ffi::OsStr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;

use rsm::Durability;
use serde::de::{Deserialize, Deserializer, Error};
use wire::Endpoint;

use crate::{Collector, LogFormat, MemberList, Setting, path};

crate::settings! {
    /// The settings that every program has, as the operator gave them.
    pub struct CommonSettings {
        /// This member's id in the --cluster list. Required [env: {variables}_ID].
        #[arg(long)]
        id: u64,
        /// List of all members, which must be the same on each: 1=HOST:PORT,2=HOST:PORT,3=HOST:PORT. Append
        /// /witness to the address of a witness, which votes but stores no {contents}. Required
        /// [env: {variables}_CLUSTER].
        #[arg(long, value_name = "LIST")]
        cluster: MemberList,
        /// Directory for this member's log and snapshots, created if missing. Required [env: {variables}_DATA_DIR].
        #[arg(long, value_name = "DIR", value_parser = path())]
        data_dir: PathBuf,
        /// Cluster name, which appears in the members' certificates. Must be the same on all members
        /// [default: {cluster}] [env: {variables}_NAME].
        #[arg(long)]
        name: String,
        /// Which failures the {contents} survive. Must be the same on all members [default: nvm]
        /// [env: {variables}_DURABILITY].
        ///
        /// nvm: survives a power failure. The log is kept in persistent memory if the data directory is on such a
        /// device, and otherwise in a file.
        ///
        /// full-ss: survives a power failure. The log is always kept in a file.
        ///
        /// epoch-ss: survives the failure of a minority of members. The log is kept in memory, and a member copies
        /// it from the others at startup. If a majority fails at once, the cluster stops permanently.
        ///
        /// ring: survives all processes exiting, or individual hosts failing. The log is kept in shared memory on
        /// this host and one neighbour. If a majority of hosts fail together with their neighbours, the cluster
        /// stops permanently.
        #[arg(long, value_name = "MODE")]
        durability: Durability,
        /// Directory on tmpfs for the replicated log when --durability is ring. Remove it whenever you remove the
        /// data directory, and change it on one member at a time [default: a directory in /dev/shm]
        /// [env: {variables}_MEMORY_DIR].
        #[arg(long, value_name = "DIR", value_parser = path())]
        memory_dir: PathBuf,
        /// Allow an in-memory data directory, such as on tmpfs, even though a power failure would erase it
        /// [default: false] [env: {variables}_ALLOW_VOLATILE].
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "true|false")]
        allow_volatile: bool,
        /// Address to listen on for clients and other members: HOST:PORT or unix:PATH [default: this member's
        /// address in --cluster] [env: {variables}_LISTEN].
        #[arg(long, value_name = "ADDR")]
        listen: Endpoint,
        /// This member's certificate (PEM), issued for member-ID.CLUSTER and member.CLUSTER. Requires --tls-key and
        /// --tls-ca. The member then accepts only TLS connections with a certificate signed by the CA
        /// [env: {variables}_TLS_CERT].
        #[arg(long, value_name = "FILE", value_parser = path())]
        tls_cert: PathBuf,
        /// Private key for --tls-cert (PEM) [env: {variables}_TLS_KEY].
        #[arg(long, value_name = "FILE", value_parser = path())]
        tls_key: PathBuf,
        /// Certificate (PEM) of the CA that signs member and client certificates. All three TLS files are reloaded
        /// when they change, and on SIGHUP [env: {variables}_TLS_CA].
        #[arg(long, value_name = "FILE", value_parser = path())]
        tls_ca: PathBuf,
        /// Allow connections from other hosts without TLS, and therefore without encryption or authentication
        /// [default: false] [env: {variables}_INSECURE_LISTEN_ANYWHERE].
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "true|false")]
        insecure_listen_anywhere: bool,
        /// Address for GET /metrics (Prometheus), /healthz and /readyz. Requests are not authenticated
        /// [default: none] [env: {variables}_METRICS_LISTEN].
        #[arg(long, value_name = "ADDR")]
        metrics_listen: Endpoint,
        /// Format of log messages on stderr [default: text] [env: {variables}_LOG_FORMAT]. Use RUST_LOG to select
        /// what is logged, for example RUST_LOG=warn or RUST_LOG=info,rsm=debug.
        #[arg(long, value_name = "text|json")]
        log_format: LogFormat,
        /// OpenTelemetry collector to send traces to, using OTLP over HTTP: http://HOST:PORT, with an optional path
        /// [default: none] [env: {variables}_OTLP_ENDPOINT].
        #[arg(long, value_name = "URL")]
        otlp_endpoint: Collector,
        /// Size of the replicated log in MiB, from 4 to 65536. The log holds recent changes, which members use to
        /// recover or catch up. Its size is fixed when the data directory is created [default: {log_mib}]
        /// [env: {variables}_LOG_MIB].
        #[arg(long, value_name = "MIB")]
        log_mib: LogMib,
        /// Never help create a cluster, even for the 'init' command. Set this once the cluster exists, so that running
        /// 'init' by mistake cannot replace lost data with an empty cluster [default: false]
        /// [env: {variables}_NO_BOOTSTRAP].
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "true|false")]
        no_bootstrap: bool,
        /// Create a cluster whenever all members are empty, without waiting for the 'init' command. Use this only for
        /// throwaway clusters, because losing all data then silently produces an empty cluster [default: false]
        /// [env: {variables}_AUTO_INIT].
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "true|false")]
        auto_init: bool,
    }
    flags_only {
        /// Address on which tests set break points.
        #[cfg(feature = "break-points")]
        #[arg(long, hide = true)]
        pub test_control: Option<Endpoint>,
    }
}

/// Allowed log sizes in MiB. The smallest has room for the largest batch, and the largest can still be mapped in full.
const LOG_MIB: RangeInclusive<u64> = 4..=65536;

/// A valid log size in MiB.
#[derive(Clone, Copy, Debug)]
pub struct LogMib(pub(crate) u64);

impl FromStr for LogMib {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mib = text.parse().ok().filter(|mib| LOG_MIB.contains(mib));
        mib.map(LogMib).ok_or_else(|| {
            let text = wire::secret::redacted(text);
            format!("log-mib must be from {} to {}, not {text}", LOG_MIB.start(), LOG_MIB.end())
        })
    }
}

impl Setting for LogMib {
    const IS_NUMBER_OR_BOOLEAN: bool = true;

    fn from_variable(value: &OsStr) -> Result<Self, String> {
        wire::input::text::<String>(value)?.parse()
    }

    fn from_file<'de, D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        u64::deserialize(value)?.to_string().parse().map_err(D::Error::custom)
    }
}
