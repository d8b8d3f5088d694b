//! Runs one member until it is stopped or cannot continue.
//!
//! If startup fails because of a fault that may clear by itself, such as a full disk, or a name server or address that
//! comes up late during boot, the process retries instead of exiting. An address in use can become free too, but the
//! process exits with [`EXIT_FAULT`], so that a second process for the same member does not wait around to take over.
//! On any other startup fault, it exits with [`EXIT_USAGE`], after which a service manager must not restart it. A
//! member that was removed or replaced exits the same way.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use rsm::Handle;
use tokio::sync::Notify;
use wire::Endpoint;

#[cfg(feature = "break-points")]
use crate::control;
use crate::private_files::{make_new_files_private, warn_if_public};
use crate::service_manager::ServiceManager;
use crate::signals::survive_sighup;
use crate::telemetry::logging::FILTER;
use crate::telemetry::metrics::status_text;
use crate::telemetry::spans::Spans;
use crate::telemetry::variables::Variables;
use crate::{EXIT_FAULT, EXIT_USAGE, Member, MemberSettings, Program, ServeError, StopSignals};

/// Delay between startup attempts.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The longest that a transient fault may hold up the host's boot. One that lasts longer, such as a full disk, probably
/// needs an operator.
const BOOT_DELAY_MAX: Duration = Duration::from_secs(60);
/// Interval between log lines about failed attempts.
const RETRY_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between checks of the member's status.
const STATUS_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait before logging that the member is not serving. Startup or a change of primary is usually faster
/// than this.
const NOT_SERVING_LOG_DELAY: Duration = Duration::from_secs(10);
/// The same for a member without a cluster. Its operator is probably watching, and has a command to run.
const NO_CLUSTER_LOG_DELAY: Duration = Duration::from_secs(2);

impl Program {
    /// Starts logging, then runs a member until a signal stops it or it cannot continue, and returns the process's exit
    /// status. `start` starts the member with these settings, but is not called while `obstacle` returns a message for
    /// the operator.
    pub async fn serve(
        &self,
        settings: &MemberSettings,
        obstacle: impl AsyncFnMut() -> Option<String>,
        start: impl AsyncFnMut() -> Result<Member, ServeError>,
    ) -> ExitCode {
        let signals = match survive_sighup().and_then(|()| StopSignals::new()) {
            Ok(signals) => signals,
            Err(line) => return self.complain(&line),
        };
        let spans = self.start_logs(settings);
        let status = self.run_member(settings, signals, obstacle, start).await;
        drop(spans);
        daemon::output::flush();
        status
    }

    /// Starts the member and runs it until a signal stops it or it stops on its own, keeping the service manager
    /// informed. Returns the exit status, which tells the service manager whether to restart the process. Startup is
    /// delayed while `obstacle` returns a reason.
    async fn run_member(
        &self,
        settings: &MemberSettings,
        mut signals: StopSignals,
        obstacle: impl AsyncFnMut() -> Option<String>,
        start: impl AsyncFnMut() -> Result<Member, ServeError>,
    ) -> ExitCode {
        let manager = ServiceManager::from_environment();
        // Each connection needs a file descriptor.
        daemon::http::raise_file_limit();
        warn_if_public(&settings.node.data_dir);

        // Only this user may read the store. Clients running as other users may need the Unix socket, so
        // `set_socket_permissions` sets its permissions from the original umask.
        let umask = make_new_files_private();
        let member = tokio::select! {
            started = start_with_retries(&manager, obstacle, start) => match started {
                Ok(member) => member,
                // The address may become free, so exit with a status that allows a restart.
                Err(error) if error.is_address_in_use() => {
                    let line = error.to_string();
                    manager.notify_failed(&line);
                    self.warn(&line);
                    return ExitCode::from(EXIT_FAULT);
                }
                // `complain` prints the error and returns `EXIT_USAGE`, which forbids a restart.
                Err(error) => return self.complain(&error.to_string()),
            },
            _ = signals.next() => return ExitCode::SUCCESS,
        };
        set_socket_permissions(&settings.listen, umask);
        // Tests set break points through a control socket.
        #[cfg(feature = "break-points")]
        if let Some(endpoint) = &settings.test_control
            && let Err(error) = control::start(endpoint, member.handle().clone()).await
        {
            return self.complain(&format!("--test-control {endpoint}: {error}"));
        }
        manager.notify_ready();

        // The three reporters never return. `None` means that a stop signal arrived.
        let ended = tokio::select! {
            ended = member.wait() => Some(ended),
            never = manager.report(member.handle()) => match never {},
            never = log_changes(member.handle(), &settings.listen) => match never {},
            never = log_election_timeout(member.handle()) => match never {},
            _ = signals.next() => None,
        };
        match ended {
            None => {
                tracing::info!("stopping");
                manager.notify_stopping();
                tokio::select! {
                    () = member.stop() => ExitCode::SUCCESS,
                    // A second signal makes the process exit immediately.
                    _ = signals.next() => ExitCode::from(EXIT_FAULT),
                }
            }
            Some(Ok(())) => ExitCode::SUCCESS,
            Some(Err(line)) => {
                manager.notify_failed(&line);
                self.warn(&line);
                // A member that was removed or replaced must not be restarted.
                let is_leaving = member.handle().status().is_leaving;
                ExitCode::from(if is_leaving { EXIT_USAGE } else { EXIT_FAULT })
            }
        }
    }

    /// Starts logging to stderr. The result sends spans to the collector, if there is one, until it
    /// is dropped.
    fn start_logs(&self, settings: &MemberSettings) -> Option<Spans> {
        let variables = Variables::from_environment();
        let node = &settings.node;
        let collector = if variables.is_disabled { None } else { settings.otlp_endpoint.as_ref() };
        let spans = collector.map(|collector| Spans::new(self, collector, node.member.0, &node.cluster, &variables));
        let (spans, problem) = match spans.transpose() {
            Ok(spans) => (spans, None),
            Err(problem) => (None, Some(problem)),
        };
        let (spans, layer) = spans.unzip();
        settings.log_format.start(self, FILTER, layer);
        if !variables.is_disabled {
            for line in &variables.ignored_endpoints {
                tracing::warn!("{line}");
            }
        }
        if collector.is_some() {
            for line in &variables.warnings {
                tracing::warn!("{line}");
            }
        }
        if let Some(problem) = problem {
            tracing::warn!("continuing without trace export: {problem}");
        }
        spans
    }
}

/// Starts the member, retrying as long as the fault may clear by itself.
///
/// A member that is waiting for an operator reports that it is ready, because it would otherwise hold up the rest of
/// the boot.
async fn start_with_retries<T>(
    manager: &ServiceManager,
    mut obstacle: impl AsyncFnMut() -> Option<String>,
    mut start: impl AsyncFnMut() -> Result<T, ServeError>,
) -> Result<T, ServeError> {
    let needs_operator = Notify::new();
    let release_boot = async {
        needs_operator.notified().await;
        manager.notify_ready();
        // The watchdog is running from now on, even while a later attempt opens a large store.
        manager.feed_watchdog().await
    };

    let attempts = async {
        let began = Instant::now();
        let mut last_line: Option<Instant> = None;
        loop {
            let (reason, is_lasting) = match obstacle().await {
                Some(line) => (line, true),
                None => match start().await {
                    Err(error) if error.is_temporary() => (error.to_string(), began.elapsed() >= BOOT_DELAY_MAX),
                    result => return result,
                },
            };
            if last_line.is_none_or(|last| last.elapsed() >= RETRY_LOG_INTERVAL) {
                tracing::warn!("{reason}; the member will start automatically once this is resolved");
                last_line = Some(Instant::now());
            }
            manager.notify_waiting(&reason);
            if is_lasting {
                needs_operator.notify_one();
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    };

    tokio::select! {
        result = attempts => result,
        never = release_boot => match never {},
    }
}

/// Makes a local socket accessible to the users that the operator's umask allows.
fn set_socket_permissions(listen: &Endpoint, umask: u32) {
    if let Endpoint::Unix(path) = listen {
        let mode = 0o777 & !umask;
        if let Err(error) = fs::set_permissions(path, fs::Permissions::from_mode(mode)) {
            tracing::warn!(
                path = %path.display(),
                %error,
                "cannot set the socket's permissions; if other users cannot connect, set them with chmod"
            );
        }
    }
}

/// Logs the member's address, role and view once it is serving, and whenever they change.
async fn log_changes(handle: &Handle, listen: &Endpoint) -> ! {
    let mut logged = String::new();
    let mut served_at = Instant::now();
    loop {
        let status = handle.status();
        let line = match &status.waits_for {
            None => {
                served_at = Instant::now();
                Some(format!("serving on {listen}: {}", status_text(&status)))
            }
            Some(reason) => {
                let quiet = if status.view.is_some() { NOT_SERVING_LOG_DELAY } else { NO_CLUSTER_LOG_DELAY };
                (served_at.elapsed() >= quiet).then(|| format!("not serving: {reason}"))
            }
        };
        if let Some(line) = line.filter(|line| *line != logged) {
            tracing::info!("{line}");
            logged = line;
        }
        tokio::time::sleep(STATUS_INTERVAL).await;
    }
}

/// Logs this member's election timeout each time it has risen by half.
async fn log_election_timeout(handle: &Handle) -> ! {
    let quiet = Duration::from_micros(rsm::Timing::default().suspect);
    let mut lowest_since_line = quiet;
    loop {
        tokio::time::sleep(STATUS_INTERVAL).await;
        let timeout = handle.election_timeout().max(quiet);
        lowest_since_line = lowest_since_line.min(timeout);
        // A single server has no primary to wait for.
        let has_others = handle.status().view.as_ref().is_some_and(|view| view.slots.len() > 1);
        if has_others && timeout >= lowest_since_line * 3 / 2 {
            tracing::info!(
                patience_ms = timeout.as_millis() as u64,
                "raised the election timeout, because a member or the network stalled briefly"
            );
            lowest_since_line = timeout;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io;

    use super::*;

    #[tokio::test]
    async fn startup_is_retried_until_the_fault_is_permanent() {
        let fault = |kind: io::ErrorKind| {
            let endpoint = "127.0.0.1:7101".parse().expect("an address");
            ServeError::Listen { endpoint, error: io::Error::from(kind) }
        };
        let mut faults = [io::ErrorKind::AddrNotAvailable, io::ErrorKind::InvalidInput].into_iter();
        let start = async || Err::<(), _>(fault(faults.next().expect("the last fault is permanent")));
        let error =
            start_with_retries(&ServiceManager::from_environment(), async || None, start).await.expect_err("permanent");
        assert_matches!(&error, ServeError::Listen { error, .. } if error.kind() == io::ErrorKind::InvalidInput);
        assert_eq!(faults.next(), None);
    }
}
