//! Reports the member's state to systemd, or to another service manager that speaks the same protocol.
//!
//! Each report is one datagram, sent to the socket given in the environment, if there is one. The member never waits
//! for the service manager, so a datagram is dropped if the socket is full.
//!
//! | report | when |
//! |---|---|
//! | `READY=1` | The member listens and has read its store, or it cannot start until an operator acts. |
//! | `STATUS=` | Its role or view changes. `systemctl status` shows this text. |
//! | `WATCHDOG=1` | Repeatedly, while its replica thread works or it waits for that operator. |
//! | `STOPPING=1` | It gets SIGTERM or SIGINT. |

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use rsm::Handle;

use crate::telemetry::metrics::{SILENT_MAX, status_text};

/// Environment variable with the socket's path, or with @ and a name in the abstract namespace.
pub(crate) const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";
/// Environment variable with the longest allowed gap between watchdog pings, in µs. After a longer gap, the service
/// manager kills the process.
const WATCHDOG_VARIABLE: &str = "WATCHDOG_USEC";
/// Environment variable with the id of the process that must send the watchdog pings.
const WATCHDOG_PID_VARIABLE: &str = "WATCHDOG_PID";
/// Maximum interval between checks of the member's status.
const INTERVAL: Duration = Duration::from_secs(1);
/// Extra startup time that a member requests while it cannot start yet. It must be longer than the delay between
/// attempts.
const START_EXTENSION: Duration = Duration::from_secs(60);

/// The connection to the service manager, if there is one.
#[derive(Debug)]
pub(crate) struct ServiceManager {
    socket: Option<UnixDatagram>,
    /// Interval between watchdog pings: half the longest allowed gap.
    watchdog_interval: Option<Duration>,
}

impl ServiceManager {
    /// Connects to the service manager given in the environment.
    pub(crate) fn from_environment() -> Self {
        let mut socket = None;
        if let Ok(name) = std::env::var(SOCKET_VARIABLE) {
            match connect(&name) {
                Ok(connected) => socket = Some(connected),
                Err(error) => tracing::warn!(
                    name,
                    %error,
                    "cannot connect to the service manager, so it will not see this member start; check NOTIFY_SOCKET"
                ),
            }
        }
        ServiceManager { socket, watchdog_interval: watchdog_timeout().map(|timeout| timeout / 2) }
    }

    /// Reports that the member is listening and has opened its store, or that the boot should not wait for that.
    pub(crate) fn notify_ready(&self) {
        self.send("READY=1");
    }

    /// Reports why the member cannot start yet, and asks for more time. The `install` script that `lock-server setup`
    /// writes matches on the first words.
    pub(crate) fn notify_waiting(&self, line: &str) {
        self.send(&format!("EXTEND_TIMEOUT_USEC={}\nSTATUS=waiting to start: {line}", START_EXTENSION.as_micros()));
    }

    /// Pings the watchdog until the member has a replica thread.
    pub(crate) async fn feed_watchdog(&self) -> ! {
        if let Some(interval) = self.watchdog_interval {
            loop {
                self.send("WATCHDOG=1");
                tokio::time::sleep(interval.min(INTERVAL)).await;
            }
        }
        std::future::pending().await
    }

    /// Reports that the member is stopping on request.
    pub(crate) fn notify_stopping(&self) {
        self.send("STOPPING=1\nSTATUS=stopping");
    }

    /// Reports why the member has stopped.
    pub(crate) fn notify_failed(&self, line: &str) {
        self.send(&format!("STATUS={line}"));
    }

    /// Reports each change in the member's status, and pings the watchdog while the replica thread is alive.
    pub(crate) async fn report(&self, handle: &Handle) -> ! {
        let mut reported = String::new();
        loop {
            let status = handle.status();
            let text = match &status.waits_for {
                None => status_text(&status),
                Some(reason) => format!("{}; {reason}", status_text(&status)),
            };
            if text != reported {
                self.send(&format!("STATUS={text}"));
                reported = text;
            }
            if self.watchdog_interval.is_some() && handle.silent_for() <= SILENT_MAX {
                self.send("WATCHDOG=1");
            }
            tokio::time::sleep(self.watchdog_interval.map_or(INTERVAL, |interval| interval.min(INTERVAL))).await;
        }
    }

    fn send(&self, state: &str) {
        if let Some(socket) = &self.socket
            && let Err(error) = socket.send(state.as_bytes())
        {
            tracing::debug!(%error, state, "cannot notify the service manager");
        }
    }
}

/// Longest allowed gap between watchdog pings, or `None` if the service manager expects none from this process.
fn watchdog_timeout() -> Option<Duration> {
    let number = |variable| std::env::var(variable).ok()?.parse::<u64>().ok();
    // This process may have inherited the variables from the one that is being watched.
    if let Some(watched) = number(WATCHDOG_PID_VARIABLE)
        && watched != u64::from(std::process::id())
    {
        return None;
    }
    match number(WATCHDOG_VARIABLE)? {
        0 => None,
        timeout_us => Some(Duration::from_micros(timeout_us)),
    }
}

fn connect(name: &str) -> io::Result<UnixDatagram> {
    let address = match name.strip_prefix('@') {
        Some(name) => daemon::platform::abstract_address(name)?,
        None => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.connect_addr(&address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_arrives_at_a_socket_with_a_path() {
        let dir = tempfile::tempdir_in("/tmp").expect("a directory with a short name");
        let path = dir.path().join("notify");
        let manager = UnixDatagram::bind(&path).expect("bound");
        let socket = connect(path.to_str().expect("text")).expect("connected");
        ServiceManager { socket: Some(socket), watchdog_interval: None }.notify_stopping();
        let mut datagram = [0; 100];
        let size = manager.recv(&mut datagram).expect("a datagram");
        assert_eq!(&datagram[..size], b"STOPPING=1\nSTATUS=stopping");
    }

    #[test]
    fn a_missing_service_manager_is_harmless() {
        assert!(connect("/no/such/socket").is_err());
        let dir = tempfile::tempdir_in("/tmp").expect("a directory with a short name");
        let path = dir.path().join("notify");
        let manager = UnixDatagram::bind(&path).expect("bound");
        let socket = connect(path.to_str().expect("text")).expect("connected");
        drop(manager);
        ServiceManager { socket: Some(socket), watchdog_interval: None }.notify_ready();
        ServiceManager { socket: None, watchdog_interval: None }.notify_ready();
    }
}
