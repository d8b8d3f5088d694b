//! The options and the help of `lockctl serve`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use lock_client::Endpoint;
use rustix::process::Pid;

use crate::options::values::{duration, endpoint, lease, process};

/// `lockctl serve`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Serve {
    /// Where the service listens: HOST:PORT or unix:PATH
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7180", value_parser = endpoint)]
    pub(crate) listen: Endpoint,
    /// File with the token for operators, created if it does not exist. Addresses that other hosts
    /// can reach need it for all requests
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Require the token for all requests, and accept any host name. Use it behind a proxy
    #[arg(long, requires = "token_file")]
    pub(crate) require_token: bool,
    /// Certificate for HTTPS, a PEM file
    #[arg(long, value_name = "FILE", requires = "https_key")]
    pub(crate) https_cert: Option<PathBuf>,
    /// Private key for HTTPS, a PEM file
    #[arg(long, value_name = "FILE", requires = "https_cert")]
    pub(crate) https_key: Option<PathBuf>,
    /// Shortest time for which the cluster keeps a caller's locks if it does not hear from the service
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = lease)]
    pub(crate) lease: Duration,
    /// How long callers that hold locks may finish after SIGTERM or SIGINT
    #[arg(long, value_name = "TIME", default_value = "25s", value_parser = duration)]
    pub(crate) stop_timeout: Duration,
    /// Second address with only /healthz, /readyz and /metrics, without HTTPS and token
    #[arg(long, value_name = "ADDRESS", value_parser = endpoint)]
    pub(crate) metrics_listen: Option<Endpoint>,
    /// Process with which the service ends.
    #[arg(long, hide = true, value_parser = process)]
    pub(crate) parent: Option<Pid>,
}

/// Text below the options. Lines have at most 80 columns.
pub(crate) const HELP: &str = "\
The service runs beside the programs of a host. Each of its sessions is a
session of the cluster. If the service dies, its callers lose their locks.
After SIGTERM or SIGINT, callers that hold locks may finish. SIGHUP reads the
token and the certificates again.

Only programs on this host can reach the default address. A unix socket accepts
only programs of the same user. Other addresses need --https-cert, --https-key
and --token-file.

Examples:
  lockctl serve                            then open http://127.0.0.1:7180
  lockctl serve --listen unix:/run/user/1000/locks --token-file token
  curl -X POST http://127.0.0.1:7180/v1/session";
