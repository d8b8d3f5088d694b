//! The flags of a member.
//!
//! The fields of [`ServeFlags`] are also the keys of the configuration file and, in capitals behind
//! [`Program::variables`], the names of variables. A field that is not set stays `None`; see
//! [`Program::resolve`].

use std::fmt::Display;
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

/// Settings of a member, from the command line, from variables, or from a file.
#[derive(Debug, Default, Args, serde::Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct ServeFlags {
    /// Number of this member [env: {variables}_ID].
    #[arg(long)]
    pub id: Option<u64>,
    /// List of all members, the same for each of them: 1=HOST:PORT,2=HOST:PORT,3=HOST:PORT. Write
    /// /witness after the address of a witness, which votes but stores no {contents} [env:
    /// {variables}_CLUSTER].
    #[arg(long, value_name = "LIST")]
    #[serde(deserialize_with = "from_text")]
    pub cluster: Option<MemberList>,
    /// Directory for the log and the snapshots of this member. It is created if it does not exist
    /// [env: {variables}_DATA_DIR].
    #[arg(long, value_name = "DIR", value_parser = path())]
    #[serde(deserialize_with = "path_from_text")]
    pub data_dir: Option<PathBuf>,
    /// Name of the cluster, the same for all members [default: {cluster}] [env: {variables}_NAME].
    #[arg(long)]
    pub name: Option<String>,
    /// Which failures the {contents} survive, the same for all members [default: nvm]
    /// [env: {variables}_DURABILITY].
    ///
    /// nvm: a power failure. The log is in persistent memory if the data directory is on some,
    /// otherwise in a file.
    ///
    /// full-ss: a power failure. The log is always in a file.
    ///
    /// epoch-ss: the failure of a minority. The log is in memory, and a member copies it from the
    /// others when it starts. If a majority fails at once, the cluster stops for good.
    ///
    /// ring: the end of all processes, or the failure of single hosts. The log is in the shared
    /// memory of this host and of one neighbour. If a majority of hosts fails together with their
    /// neighbours, the cluster stops for good.
    #[arg(long, value_name = "MODE")]
    #[serde(deserialize_with = "from_text")]
    pub durability: Option<Durability>,
    /// Directory on tmpfs for the log in the mode ring. The default is a directory in /dev/shm.
    /// Remove it together with the data directory [env: {variables}_MEMORY_DIR].
    #[arg(long, value_name = "DIR", value_parser = path())]
    #[serde(deserialize_with = "path_from_text")]
    pub memory_dir: Option<PathBuf>,
    /// Accept a data directory in memory, which is lost in a power failure [env:
    /// {variables}_ALLOW_VOLATILE].
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "true|false")]
    pub allow_volatile: Option<bool>,
    /// Address to listen on [default: this member's address in the list] [env: {variables}_LISTEN].
    #[arg(long, value_name = "ADDR")]
    #[serde(deserialize_with = "from_text")]
    pub listen: Option<Endpoint>,
    /// Certificate of this member (PEM) for the names member-ID.CLUSTER and member.CLUSTER. Needs
    /// --tls-key and --tls-ca. The port then accepts only TLS connections with a certificate of the
    /// CA [env: {variables}_TLS_CERT].
    #[arg(long, value_name = "FILE", value_parser = path())]
    #[serde(deserialize_with = "path_from_text")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of the certificate (PEM) [env: {variables}_TLS_KEY].
    #[arg(long, value_name = "FILE", value_parser = path())]
    #[serde(deserialize_with = "path_from_text")]
    pub tls_key: Option<PathBuf>,
    /// CA of members and clients (PEM). The three files are read again when they change, and on
    /// SIGHUP [env: {variables}_TLS_CA].
    #[arg(long, value_name = "FILE", value_parser = path())]
    #[serde(deserialize_with = "path_from_text")]
    pub tls_ca: Option<PathBuf>,
    /// Rules for what each client may do (TOML). They need TLS, because they name clients by their
    /// certificates. Without this file, each client may do everything. The file is read again when
    /// it changes, and on SIGHUP [env: {variables}_ACCESS_RULES].
    ///
    /// Each [[rule]] has client = "NAME" or "*", may = [...] with {access_actions}, and optionally
    /// prefix = "TEXT" for the names of {contents}.
    #[allow(rustdoc::broken_intra_doc_links, reason = "this is also the text of --help")]
    #[arg(long, value_name = "FILE", value_parser = path())]
    #[serde(deserialize_with = "path_from_text")]
    pub access_rules: Option<PathBuf>,
    /// Allow connections from other hosts without TLS: without encryption and without
    /// authentication [env: {variables}_INSECURE_LISTEN_ANYWHERE].
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "true|false")]
    pub insecure_listen_anywhere: Option<bool>,
    /// Address for GET /metrics (Prometheus), /healthz and /readyz. It needs no authentication and
    /// shows no names of {contents} [default: none] [env: {variables}_METRICS_LISTEN].
    #[arg(long, value_name = "ADDR")]
    #[serde(deserialize_with = "from_text")]
    pub metrics_listen: Option<Endpoint>,
    /// Format of the log on stderr [default: text] [env: {variables}_LOG_FORMAT]. The variable
    /// RUST_LOG selects what is logged, for example RUST_LOG=warn or RUST_LOG=info,rsm=debug.
    #[arg(long, value_name = "text|json")]
    #[serde(deserialize_with = "from_text")]
    pub log_format: Option<LogFormat>,
    /// OpenTelemetry collector for traces, which accepts OTLP over HTTP: http://HOST:PORT, with or
    /// without a path [default: none] [env: {variables}_OTLP_ENDPOINT].
    #[arg(long, value_name = "URL")]
    #[serde(deserialize_with = "from_text")]
    pub otlp_endpoint: Option<Collector>,
    /// Size of the log in MiB, from 4 to 65536. It is used when the data directory is created
    /// [default: {log_mib}] [env: {variables}_LOG_MIB].
    #[arg(long, value_name = "MIB", value_parser = log_mib)]
    #[serde(deserialize_with = "log_mib_from_file")]
    pub log_mib: Option<u64>,
    /// Address on which tests set break points.
    #[cfg(feature = "break-points")]
    #[arg(long, hide = true)]
    #[serde(skip)]
    pub test_control: Option<Endpoint>,
}

impl ServeFlags {
    /// Fills missing fields from variables. The variable of a field that is set is not read.
    pub(crate) fn or_environment(self, program: &Program) -> Result<ServeFlags, String> {
        Ok(ServeFlags {
            id: or_variable(self.id, &program.variable("ID"), input::text)?,
            cluster: or_variable(self.cluster, &program.variable("CLUSTER"), input::text)?,
            data_dir: or_variable(self.data_dir, &program.variable("DATA_DIR"), input::path)?,
            name: or_variable(self.name, &program.variable("NAME"), input::text)?,
            durability: or_variable(self.durability, &program.variable("DURABILITY"), input::text)?,
            memory_dir: or_variable(self.memory_dir, &program.variable("MEMORY_DIR"), input::path)?,
            allow_volatile: or_variable(self.allow_volatile, &program.variable("ALLOW_VOLATILE"), input::text)?,
            listen: or_variable(self.listen, &program.variable("LISTEN"), input::text)?,
            tls_cert: or_variable(self.tls_cert, &program.variable("TLS_CERT"), input::path)?,
            tls_key: or_variable(self.tls_key, &program.variable("TLS_KEY"), input::path)?,
            tls_ca: or_variable(self.tls_ca, &program.variable("TLS_CA"), input::path)?,
            access_rules: or_variable(self.access_rules, &program.variable("ACCESS_RULES"), input::path)?,
            insecure_listen_anywhere: or_variable(
                self.insecure_listen_anywhere,
                &program.variable("INSECURE_LISTEN_ANYWHERE"),
                input::text,
            )?,
            metrics_listen: or_variable(self.metrics_listen, &program.variable("METRICS_LISTEN"), input::text)?,
            log_format: or_variable(self.log_format, &program.variable("LOG_FORMAT"), input::text)?,
            otlp_endpoint: or_variable(self.otlp_endpoint, &program.variable("OTLP_ENDPOINT"), input::text)?,
            log_mib: or_variable(self.log_mib, &program.variable("LOG_MIB"), |value| {
                log_mib(&input::text::<String>(value)?)
            })?,
            #[cfg(feature = "break-points")]
            test_control: self.test_control,
        })
    }

    /// Fills missing fields from `other`.
    pub(crate) fn or(self, other: ServeFlags) -> ServeFlags {
        ServeFlags {
            id: self.id.or(other.id),
            cluster: self.cluster.or(other.cluster),
            data_dir: self.data_dir.or(other.data_dir),
            name: self.name.or(other.name),
            durability: self.durability.or(other.durability),
            memory_dir: self.memory_dir.or(other.memory_dir),
            allow_volatile: self.allow_volatile.or(other.allow_volatile),
            listen: self.listen.or(other.listen),
            tls_cert: self.tls_cert.or(other.tls_cert),
            tls_key: self.tls_key.or(other.tls_key),
            tls_ca: self.tls_ca.or(other.tls_ca),
            access_rules: self.access_rules.or(other.access_rules),
            insecure_listen_anywhere: self.insecure_listen_anywhere.or(other.insecure_listen_anywhere),
            metrics_listen: self.metrics_listen.or(other.metrics_listen),
            log_format: self.log_format.or(other.log_format),
            otlp_endpoint: self.otlp_endpoint.or(other.otlp_endpoint),
            log_mib: self.log_mib.or(other.log_mib),
            #[cfg(feature = "break-points")]
            test_control: self.test_control.or(other.test_control),
        }
    }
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

fn log_mib(text: &str) -> Result<u64, String> {
    let mib = text.parse().ok().filter(|mib| LOG_MIB.contains(mib));
    mib.ok_or_else(|| {
        format!("{text} MiB is not possible; write a number from {} to {}", LOG_MIB.start(), LOG_MIB.end())
    })
}
