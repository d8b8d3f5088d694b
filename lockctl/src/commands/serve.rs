//! `lockctl serve`: starts the HTTP service from the `lock-http` crate.

use std::ffi::OsStr;
use std::time::Duration;

use lock_client::history::{self, History, HistoryError, HistoryFilter, HistoryQuery};
use lock_client::{About, LockClient, Operator, Role, member_about};
use lock_http::{Backend, MemberState, Overview, Server, Settings, StartError};
use rustix::process::{Pid, Signal, getppid};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use wire::input::or_variable;

use crate::cluster::observer::{ClusterSnapshot, Observer, gather};
use crate::cluster::session::{connect, operator};
use crate::cluster::unreachable::group_by_reason;
use crate::options::arguments::Common;
use crate::options::serve::Serve;
use crate::output::failure::{Failure, exit};
use crate::output::say;
use crate::platform::signal_at_end_of_parent;

/// How long to search for a primary before reporting why none was found.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves until SIGTERM or SIGINT, and then lets the callers finish. A second signal exits without waiting for them.
/// SIGHUP reloads the token and the certificates.
pub(crate) async fn run(options: Serve, mut common: Common) -> Result<u8, Failure> {
    if let Some(parent) = options.parent {
        exit_with_parent(parent)?;
    }
    let lease = options.lease;
    let no_signals = |error| Failure::system(format!("cannot listen for signals: {error}"));
    // A reload must not kill a service that is still starting.
    let mut hangup = signal(SignalKind::hangup()).map_err(no_signals)?;
    let server = bind(options, &common).await?;
    let mut terminate = signal(SignalKind::terminate()).map_err(no_signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(no_signals)?;

    let url = server.url();
    // A service's standard output is its log, which may be a full pipe, so switch to output that never blocks.
    daemon::output::start();
    if common.json {
        daemon::output::stdout(format!("{}\n", json!({ "address": url })));
    } else {
        daemon::output::stdout(format!("serving at {url}\n"));
    }

    // The first SIGTERM or SIGINT notifies `stop`. The second one completes this future, which drops the running
    // server.
    let stop = Notify::new();
    let reload_secrets = server.reloader();
    let cluster_tls = common.tls.clone();
    let second_signal = async {
        let mut is_stopping = false;
        loop {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
                _ = hangup.recv() => {
                    reload_secrets();
                    if let Some(tls) = &cluster_tls {
                        tls.read_again();
                    }
                    continue;
                }
            }
            if is_stopping {
                return;
            }
            is_stopping = true;
            stop.notify_one();
        }
    };

    common.client_name.get_or_insert_with(|| "lockctl serve".to_owned());
    let access = ClusterAccess { common, lease, observer: Observer::default() };
    tokio::select! {
        () = server.run(access, stop.notified()) => {}
        () = second_signal => {}
    }
    Ok(exit::OK)
}

/// Arranges for this process to receive SIGTERM when `parent` exits. This is how `lock-server dev` starts the service.
fn exit_with_parent(parent: Pid) -> Result<(), Failure> {
    let requested = signal_at_end_of_parent(Signal::TERM);
    // There is no signal if the parent had already exited before we asked for one.
    if requested.is_err() || getppid() != Some(parent) {
        return Err(Failure::system("not starting the HTTP service, because its parent process has already exited"));
    }
    Ok(())
}

/// Reads the service's files and binds its addresses.
async fn bind(options: Serve, common: &Common) -> Result<Server, Failure> {
    let settings = Settings {
        listen: options.listen,
        token_file: options.token_file,
        https: options.https_cert.zip(options.https_key),
        require_token: options.require_token,
        trust_local: options.trust_local || env_trusts_local()?,
        metrics_listen: options.metrics_listen,
        // The cluster goes down with the parent, so no caller could finish anyway.
        stop_timeout: if options.parent.is_some() { Duration::ZERO } else { options.stop_timeout },
        cluster_tls: common.tls.clone(),
    };
    Server::bind(settings).await.map_err(|error| match error {
        StartError::Settings(_) => Failure::usage(error),
        StartError::Listen(..) => Failure::system(error),
    })
}

fn env_trusts_local() -> Result<bool, Failure> {
    let parse = |value: &OsStr| match value.to_ascii_lowercase().to_str() {
        Some("true") => Ok(true),
        Some("false") => Ok(false),
        _ => Err("expected 'true' or 'false'"),
    };
    Ok(or_variable(None, "LOCK_TRUST_LOCAL", parse).map_err(Failure::usage)?.unwrap_or(false))
}

/// Access to the cluster that `lockctl`'s options specify.
#[derive(Clone)]
struct ClusterAccess {
    common: Common,
    lease: Duration,
    observer: Observer,
}

impl Backend for ClusterAccess {
    async fn connect(&self) -> Result<LockClient, String> {
        connect(&self.common, self.lease, CONNECT_TIMEOUT).await.map_err(|failure| failure.line)
    }

    fn lease(&self) -> Duration {
        self.lease
    }

    /// Asks the members for their state, and returns the summary for the HTTP status and the web page.
    async fn overview(&mut self) -> Overview {
        let ClusterSnapshot { cluster, activity, rates } = self.observer.poll(&self.common).await;
        let verdict = cluster.verdict_for_clients();
        let commit_op = cluster.commit_op();
        let summary = if cluster.has_any_response() {
            verdict.lines
        } else {
            [vec!["no member of the cluster is responding".to_owned()], group_by_reason(&cluster.silent_addresses())]
                .concat()
        };
        let members = cluster.status.members.iter().map(|member| MemberState {
            id: member.id,
            address: member.address.clone(),
            role: member.role,
            in_sync: cluster.is_in_sync(member),
            lag_ops: match member.role {
                // A witness has no state, so it executes no ops.
                Role::Witness => None,
                _ => member.applied_op.map(|op| commit_op.saturating_sub(op)),
            },
            durability: member.durability.clone(),
        });
        Overview {
            serving: verdict.is_serving,
            summary,
            warnings: cluster.warnings(),
            view: cluster.status.view.as_ref().map(|view| view.id),
            primary: cluster.status.view.as_ref().map(|view| view.primary),
            members: members.collect(),
            sessions: activity.map(|activity| activity.sessions),
            locks: activity.map(|activity| activity.locks),
            waiters: activity.map(|activity| activity.waiters),
            ops_per_second: rates.0,
            grants_per_second: rates.1,
        }
    }

    async fn about(&self, address: &str) -> Option<About> {
        member_about(address, self.common.tls.as_ref()).await.ok().flatten()
    }

    async fn operator(&self) -> Option<Operator> {
        operator(&self.common).await.ok()
    }

    async fn filtered_history(&self, query: &HistoryQuery, filter: &HistoryFilter) -> Result<History, HistoryError> {
        history::read_filtered(&self.common.endpoints, self.common.tls.as_ref(), query, filter).await
    }

    async fn listable_prefixes(&self) -> Option<Vec<String>> {
        // Access rules require TLS.
        let tls = self.common.tls.as_ref()?;
        let primary = gather(&self.common).await.primary()?.parse().ok()?;
        Operator::level_at(&primary, Some(tls)).await.ok().map(|level| level.listable_prefixes)
    }

    fn say(&self, line: &str) {
        say(line);
    }
}
