//! The flags of a member.
//!
//! The fields of [`ServeFlags`] are also the keys of the configuration file and, in capitals behind
//! [`Program::variables`], the names of variables. A field that is not set stays `None`; see
//! [`Program::resolve`].

use std::ffi::OsStr;
use std::fmt::Display;
use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use rsm::Durability;
use serde::de::{Deserialize, Deserializer, Error};
use wire::Endpoint;
use wire::input::{self, or_variable};

use crate::Program;
use crate::options::member_list::MemberList;
use crate::telemetry::collector::Collector;
use crate::telemetry::logging::LogFormat;

/// Sizes of the log, in MiB. The smallest one has room for the largest batch, the largest one can
/// be mapped as a whole.
const LOG_MIB: RangeInclusive<u64> = 4..=65536;

/// Declares [`ServeFlags`] and how its sources are combined. Each setting has its attributes, its name,
/// its type, and the parser of its variable.
macro_rules! settings {
    ($($(#[$($attribute:tt)*])* $name:ident: $type:ident = $parser:path,)*) => {
        /// Settings of a member, from the command line, from variables, or from a file.
        #[derive(Debug, Default, Args, serde::Deserialize)]
        #[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
        pub struct ServeFlags {
            $($(#[$($attribute)*])* pub $name: Option<$type>,)*
            /// Address on which tests set break points.
            #[cfg(feature = "break-points")]
            #[arg(long, hide = true)]
            #[serde(skip)]
            pub test_control: Option<Endpoint>,
        }

        impl ServeFlags {
            /// Fills missing fields from variables. The variable of a field that is set is not read.
            pub(crate) fn or_environment(mut self, program: &Program) -> Result<ServeFlags, String> {
                $(self.$name = or_variable(self.$name, &program.variable(&stringify!($name).to_uppercase()), $parser)?;)*
                Ok(self)
            }

            /// Fills missing fields from a file.
            pub(crate) fn or(mut self, file: ServeFlags) -> ServeFlags {
                $(self.$name = self.$name.or(file.$name);)*
                self
            }
        }
    };
}

settings! {
    /// This member's id in the --cluster list. Required [env: {variables}_ID].
    #[arg(long)]
    id: u64 = input::text,
    /// List of all members, which must be the same on each: 1=HOST:PORT,2=HOST:PORT,3=HOST:PORT. Append
    /// /witness to the address of a witness, which votes but stores no {contents}. Required
    /// [env: {variables}_CLUSTER].
    #[arg(long, value_name = "LIST")]
    #[serde(deserialize_with = "from_text")]
    cluster: MemberList = input::text,
    /// Directory for this member's log and snapshots, created if missing. Required [env: {variables}_DATA_DIR].
    #[arg(long, value_name = "DIR", value_parser = path())]
    #[serde(deserialize_with = "path_from_text")]
    data_dir: PathBuf = input::path,
    /// Cluster name, which appears in the members' certificates. Must be the same on all members
    /// [default: {cluster}] [env: {variables}_NAME].
    #[arg(long)]
    name: String = input::text,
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
    #[serde(deserialize_with = "from_text")]
    durability: Durability = input::text,
    /// Directory on tmpfs for the replicated log when --durability is ring. Remove it whenever you remove the
    /// data directory, and change it on one member at a time [default: a directory in /dev/shm]
    /// [env: {variables}_MEMORY_DIR].
    #[arg(long, value_name = "DIR", value_parser = path())]
    #[serde(deserialize_with = "path_from_text")]
    memory_dir: PathBuf = input::path,
    /// Allow an in-memory data directory, such as on tmpfs, even though a power failure would erase it
    /// [default: false] [env: {variables}_ALLOW_VOLATILE].
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "true|false")]
    allow_volatile: bool = input::text,
    /// Address to listen on for clients and other members: HOST:PORT or unix:PATH [default: this member's
    /// address in --cluster] [env: {variables}_LISTEN].
    #[arg(long, value_name = "ADDR")]
    #[serde(deserialize_with = "from_text")]
    listen: Endpoint = input::text,
    /// This member's certificate (PEM), issued for member-ID.CLUSTER and member.CLUSTER. Requires --tls-key and
    /// --tls-ca. The member then accepts only TLS connections with a certificate signed by the CA
    /// [env: {variables}_TLS_CERT].
    #[arg(long, value_name = "FILE", value_parser = path())]
    #[serde(deserialize_with = "path_from_text")]
    tls_cert: PathBuf = input::path,
    /// Private key for --tls-cert (PEM) [env: {variables}_TLS_KEY].
    #[arg(long, value_name = "FILE", value_parser = path())]
    #[serde(deserialize_with = "path_from_text")]
    tls_key: PathBuf = input::path,
    /// Certificate (PEM) of the CA that signs member and client certificates. All three TLS files are reloaded
    /// when they change, and on SIGHUP [env: {variables}_TLS_CA].
    #[arg(long, value_name = "FILE", value_parser = path())]
    #[serde(deserialize_with = "path_from_text")]
    tls_ca: PathBuf = input::path,
    /// TOML file that defines what each client may do. Requires TLS, because clients are identified by their
    /// certificates. Without this file, every client may use and list locks, and only the client named operator and
    /// the members may manage the cluster. The file is reloaded when it changes, and on SIGHUP
    /// [env: {variables}_ACCESS_RULES].
    ///
    /// Each [[rule]] sets client = "NAME" or "*", where NAME is a DNS name or URI, and may = [...] with
    /// {access_actions} as possible values. Optionally, prefix = "TEXT" limits the rule to {contents} with that
    /// prefix. A rule can also set quota.sessions, quota.lock-entries, quota.watches and quota.marks.
    #[allow(rustdoc::broken_intra_doc_links, reason = "this is also the text of --help")]
    #[arg(long, value_name = "FILE", value_parser = path())]
    #[serde(deserialize_with = "path_from_text")]
    access_rules: PathBuf = input::path,
    /// Allow connections from other hosts without TLS, and therefore without encryption or authentication
    /// [default: false] [env: {variables}_INSECURE_LISTEN_ANYWHERE].
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "true|false")]
    insecure_listen_anywhere: bool = input::text,
    /// Maximum number of connections from clients with sessions. At the limit, the primary rejects new clients
    /// and keeps existing ones [default: about 7/8 of the open file limit] [env: {variables}_MAX_CONNECTIONS].
    // Only a program whose clients have sessions shows it.
    #[arg(long, value_name = "N", hide = true)]
    max_connections: NonZeroUsize = input::text,
    /// Number of threads that handle client connections in addition to the main thread, from 0 to 8. Raise it
    /// if 'top -H' shows that the network threads are busy [default: half the cores up to 8, or 0 with one or
    /// two cores] [env: {variables}_NETWORK_THREADS].
    #[arg(long, value_name = "N", hide = true)]
    network_threads: usize = input::text,
    /// Address for GET /metrics (Prometheus), /healthz and /readyz. Requests are not authenticated
    /// [default: none] [env: {variables}_METRICS_LISTEN].
    #[arg(long, value_name = "ADDR")]
    #[serde(deserialize_with = "from_text")]
    metrics_listen: Endpoint = input::text,
    /// Format of log messages on stderr [default: text] [env: {variables}_LOG_FORMAT]. Use RUST_LOG to select
    /// what is logged, for example RUST_LOG=warn or RUST_LOG=info,rsm=debug.
    #[arg(long, value_name = "text|json")]
    #[serde(deserialize_with = "from_text")]
    log_format: LogFormat = input::text,
    /// OpenTelemetry collector to send traces to, using OTLP over HTTP: http://HOST:PORT, with an optional path
    /// [default: none] [env: {variables}_OTLP_ENDPOINT].
    #[arg(long, value_name = "URL")]
    #[serde(deserialize_with = "from_text")]
    otlp_endpoint: Collector = input::text,
    /// Size of the replicated log in MiB, from 4 to 65536. The log holds recent changes, which members use to
    /// recover or catch up. Its size is fixed when the data directory is created [default: {log_mib}]
    /// [env: {variables}_LOG_MIB].
    #[arg(long, value_name = "MIB", value_parser = log_mib)]
    #[serde(deserialize_with = "log_mib_from_file")]
    log_mib: u64 = log_mib_from_variable,
    /// Space for the history of holds, waits and job runs, in MiB, up to 1024. Use 0 to disable the history
    /// [default: 64] [env: {variables}_HISTORY_MIB].
    // Only a program with a history shows this flag and the next one.
    #[arg(long, value_name = "MIB", hide = true)]
    history_mib: u64 = input::text,
    /// Shortest hold or wait to record in the history, such as 500ms or 5s, up to 1h [default: 1s]
    /// [env: {variables}_HISTORY_THRESHOLD].
    #[arg(long, value_name = "TIME", hide = true)]
    history_threshold: String = input::text,
}

/// Parser of a flag that is a path.
pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().try_map(|value| input::path(&value))
}

/// Reads a value that has the same form in the file as on the command line.
fn from_text<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(deserializer: D) -> Result<Option<T>, D::Error> {
    String::deserialize(deserializer)?.parse().map(Some).map_err(D::Error::custom)
}

fn path_from_text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<PathBuf>, D::Error> {
    input::path(String::deserialize(deserializer)?.as_ref()).map(Some).map_err(D::Error::custom)
}

fn log_mib_from_file<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    log_mib(&u64::deserialize(deserializer)?.to_string()).map(Some).map_err(D::Error::custom)
}

fn log_mib_from_variable(value: &OsStr) -> Result<u64, String> {
    log_mib(&input::text::<String>(value)?)
}

fn log_mib(text: &str) -> Result<u64, String> {
    let mib = text.parse().ok().filter(|mib| LOG_MIB.contains(mib));
    mib.ok_or_else(|| {
        let text = wire::secret::shown(text);
        format!("{text} MiB is not possible; write a number from {} to {}", LOG_MIB.start(), LOG_MIB.end())
    })
}
