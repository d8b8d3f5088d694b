//! Options and help text for `lockctl serve`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use lock_client::Endpoint;
use rustix::process::Pid;

use crate::options::values::{duration, endpoint, lease, process};

/// `lockctl serve`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Serve {
    /// Address to listen on: HOST:PORT or unix:PATH
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7180", value_parser = endpoint)]
    pub(crate) listen: Endpoint,
    /// File containing the access token, created if missing. Every TCP request needs this token if the service
    /// has a client certificate, or if other hosts can reach the address
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Require the token for all requests, and accept any host name. Use this behind a proxy
    #[arg(long, requires = "token_file")]
    pub(crate) require_token: bool,
    /// Let every process on this host use the service's client certificate without the token, for example in a
    /// pod [env: LOCK_TRUST_LOCAL]
    #[arg(long)]
    pub(crate) trust_local: bool,
    /// Certificate for HTTPS (PEM)
    #[arg(long, value_name = "FILE", requires = "https_key")]
    pub(crate) https_cert: Option<PathBuf>,
    /// Private key for HTTPS (PEM)
    #[arg(long, value_name = "FILE", requires = "https_cert")]
    pub(crate) https_key: Option<PathBuf>,
    /// Minimum time that the cluster keeps a caller's locks without hearing from the service
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = lease)]
    pub(crate) lease: Duration,
    /// How long lock holders have to finish after SIGTERM or SIGINT
    #[arg(long, value_name = "TIME", default_value = "25s", value_parser = duration)]
    pub(crate) stop_timeout: Duration,
    /// Additional address for /healthz, /readyz and /metrics only, without HTTPS or a token
    #[arg(long, value_name = "ADDRESS", value_parser = endpoint)]
    pub(crate) metrics_listen: Option<Endpoint>,
    /// Process with which the service ends.
    #[arg(long, hide = true, value_parser = process)]
    pub(crate) parent: Option<Pid>,
}

/// Text below the options. Lines have at most 80 columns.
pub(crate) const HELP: &str = "\
The service runs alongside the applications on a host. Each of its sessions is a
cluster session. If the service dies, its callers lose their locks. On SIGTERM
or SIGINT, it lets callers that hold locks finish. SIGHUP reloads the token and
certificates.

The default address is reachable only from this host, and a Unix socket accepts
only processes run by the same user. Other addresses require --https-cert,
--https-key and --token-file.

If the cluster uses TLS, callers act with the service's certificate, so a TCP
address requires either --token-file or --trust-local.

Examples:
  lockctl serve                            then open http://127.0.0.1:7180
  lockctl serve --token-file token         for a cluster with TLS
  lockctl serve --listen unix:/run/user/1000/locks --token-file token
  curl -X POST http://127.0.0.1:7180/v1/session";
