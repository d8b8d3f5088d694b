//! Signals to this process, which are read one at a time instead of through handlers.
//!
//! Every signal that could terminate or stop `lockctl` is blocked before the first thread starts. This way, no signal
//! terminates `lockctl` without its command, and neither background output nor a change of the terminal's foreground
//! group stops it. Only SIGKILL, SIGSTOP and the process's own faults still take effect. If they terminate `lockctl`,
//! the watchdog kills the command.

use std::future::pending;
use std::io;
use std::time::{Duration, Instant};

use futures::FutureExt;
use nix::sys::signal::Signal::{SIGCHLD, SIGINT, SIGTSTP, SIGTTIN, SIGTTOU};
use nix::sys::signal::{SigSet, raise};
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{self, Receiver, channel};

use crate::output::failure::Failure;
use crate::output::{messages, say_failure};
use crate::platform::command_processes::is_lockctl;
use crate::platform::processes::Sender;
use crate::platform::{SignalSource, program_name};
use crate::process::on_main_thread;

/// Maximum number of queued requests. Any further signals stay pending in the kernel.
const REQUESTS_MAX: usize = 16;
/// A repeated SIGTERM or SIGINT from the same sender is dropped within this time, because `timeout` signals its child
/// and then its group.
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_millis(100);

/// What a signal asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// A signal whose default action is to terminate the process.
    End(Signal),
    /// Such a signal from the terminal, as for Ctrl-C.
    TerminalSignal(Signal),
    /// Ctrl-Z.
    Suspend,
    /// The terminal was resized.
    Resize,
    /// SIGCONT. An enclosing run may have paused this process and its command.
    Continue,
}

/// The blocked signals, which are all except SIGCHLD, received by [`Children`]. A fault still terminates this process.
pub(crate) fn blocked() -> SigSet {
    let mut set = SigSet::all();
    set.remove(SIGCHLD);
    set
}

/// Blocks the signals. Call this before starting any thread, because a signal takes effect if even one thread does not
/// block it.
pub(crate) fn block() -> Result<(), Failure> {
    blocked().thread_set_mask().map_err(|error| mask_failure("block", &io::Error::from(error)))
}

/// Unblocks all signals for the binary that this process executes next.
pub(crate) fn unblock() -> Result<(), Failure> {
    let unblocked = SigSet::empty().thread_set_mask();
    unblocked.map_err(|error| mask_failure("unblock", &io::Error::from(error)))
}

fn mask_failure(verb: &str, error: &io::Error) -> Failure {
    Failure::system(format!("cannot {verb} signals: {error}; if lockctl runs in a sandbox, allow rt_sigprocmask"))
}

/// Ensures that SIGTTIN and SIGTTOU stop our child processes if they use the terminal while another group has it.
/// `lockctl` then lends them the terminal.
///
/// In `$(...)`, an interactive shell starts `lockctl` with both signals ignored. Ignored signals are inherited across
/// exec, so the command's read would fail immediately. Handlers are not inherited, so this function installs handlers
/// instead.
pub(crate) fn stop_without_terminal() -> io::Result<()> {
    for number in [SIGTTIN, SIGTTOU] {
        drop(signal(SignalKind::from_raw(number as i32))?);
    }
    Ok(())
}

/// The requests that arrive as blocked signals.
#[derive(Debug)]
pub(crate) struct Signals {
    requests: Receiver<Request>,
    has_sigterm: bool,
    /// Whether Ctrl-C was pressed and not handled by a command.
    pub(crate) ends_by_ctrl_c: bool,
}

impl Signals {
    /// Starts the thread that reads the signals. Call [`block`] first.
    pub(crate) fn listen() -> io::Result<Self> {
        let source = SignalSource::open(&blocked())?;
        let (requests, receiver) = channel(REQUESTS_MAX);
        std::thread::Builder::new().name("signals".to_owned()).spawn(move || forward_requests(&source, &requests))?;
        Ok(Signals { requests: receiver, has_sigterm: false, ends_by_ctrl_c: false })
    }

    /// Waits for the next request. No request is lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> Request {
        let Some(request) = self.requests.recv().await else { return pending().await };
        self.has_sigterm |= request == Request::End(Signal::TERM);
        self.ends_by_ctrl_c |= request == Request::TerminalSignal(Signal::INT);
        request
    }

    /// Whether any request so far was SIGTERM. A service manager only sends it once.
    pub(crate) fn has_sigterm(&self) -> bool {
        self.has_sigterm
    }

    /// Waits for SIGTERM, unless it has already arrived. Ignores all other signals.
    pub(crate) async fn termination(&mut self) {
        while !self.has_sigterm {
            self.next().await;
        }
    }

    /// Waits for a signal that should terminate `lockctl` before it holds the locks. In the meantime, Ctrl-Z stops
    /// `lockctl` until a shell resumes it.
    pub(crate) async fn interruption(&mut self) -> Failure {
        loop {
            match self.next().await {
                Request::End(signal) | Request::TerminalSignal(signal) => return Failure::signal(signal.as_raw()),
                Request::Suspend => suspend(),
                Request::Resize | Request::Continue => {}
            }
        }
    }
}

/// Reads signals and forwards them as requests, until the source fails or the receiver is dropped.
fn forward_requests(source: &SignalSource, requests: &mpsc::Sender<Request>) {
    let mut last: Option<(Signal, Sender, Instant)> = None;
    while let Ok(received) = source.next() {
        // `None` stands for a signal that has no effect.
        let Some((signal, sender)) = received else { continue };

        // A process can send one request as two signals (see `DUPLICATE_SIGNAL_WINDOW`), but each Ctrl-C is a separate
        // request.
        if matches!(signal, Signal::TERM | Signal::INT) && sender != Sender::Kernel {
            if let Some((last_signal, last_sender, received_at)) = last
                && (last_signal, last_sender) == (signal, sender)
                && received_at.elapsed() < DUPLICATE_SIGNAL_WINDOW
            {
                continue;
            }
            last = Some((signal, sender, Instant::now()));
        }

        let Some(request) = request(signal, sender) else { continue };
        let sent = requests.blocking_send(request);
        if sent.is_err() {
            return;
        }
    }
}

/// Performs Ctrl-Z's default action, which is to stop this process unless no shell could resume it.
fn suspend() {
    let suspension = SigSet::from(SIGTSTP);
    // An error leaves the process running.
    if suspension.thread_unblock().is_ok() {
        raise(SIGTSTP).ok();
        suspension.thread_block().ok();
    }
}

/// Runs `work`. If it was interrupted by Ctrl-C, this process then dies by SIGINT (P6).
pub(crate) fn with_signals(work: impl AsyncFnOnce(&mut Signals) -> Result<u8, Failure>) -> Result<u8, Failure> {
    on_main_thread(async {
        let mut signals =
            Signals::listen().map_err(|error| Failure::system(format!("cannot listen for signals: {error}")))?;
        let done = work(&mut signals).await;
        // A Ctrl-C that is still queued in the channel counts too.
        while signals.next().now_or_never().is_some() {}
        if !signals.ends_by_ctrl_c {
            return done;
        }
        let exit = done.unwrap_or_else(say_failure);
        messages::finish();
        die_by_sigint();
        Ok(exit)
    })
}

/// Terminates this process as Ctrl-C does by default. Returns if the kernel refuses, as it does for PID 1 in a
/// container.
fn die_by_sigint() {
    SigSet::from(SIGINT).thread_unblock().and_then(|()| raise(SIGINT)).ok();
}

/// Whether this is SIGINT, SIGQUIT or SIGHUP from the terminal, or forwarded by another `lockctl`.
pub(crate) fn is_terminal_signal(signal: Signal, sender: Sender) -> bool {
    matches!(signal, Signal::INT | Signal::QUIT | Signal::HUP)
        && match sender {
            Sender::Kernel => true,
            Sender::Process(id) => program_name(id).is_some_and(|name| is_lockctl(&name)),
            Sender::Unknown => false,
        }
}

fn request(signal: Signal, sender: Sender) -> Option<Request> {
    match signal {
        Signal::TSTP => Some(Request::Suspend),
        Signal::WINCH => Some(Request::Resize),
        Signal::CONT => Some(Request::Continue),
        Signal::TTIN | Signal::TTOU | Signal::URG => None,
        signal if is_terminal_signal(signal, sender) => Some(Request::TerminalSignal(signal)),
        signal => Some(Request::End(signal)),
    }
}

/// State changes of child processes.
#[derive(Debug)]
pub(crate) struct Children(tokio::signal::unix::Signal);

impl Children {
    /// Call this before the first child starts. Otherwise, the kernel would discard the child's exit status if
    /// `lockctl`'s caller ignores SIGCHLD.
    pub(crate) fn listen() -> io::Result<Self> {
        signal(SignalKind::child()).map(Children)
    }

    /// Waits for the next change. Several changes may be coalesced into one.
    pub(crate) async fn next(&mut self) {
        self.0.recv().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_that_terminate_a_process_by_default_request_termination() {
        for signal in [Signal::HUP, Signal::USR1, Signal::ALARM, Signal::TERM] {
            assert_eq!(request(signal, Sender::Unknown), Some(Request::End(signal)));
        }
        assert_eq!(request(Signal::TSTP, Sender::Unknown), Some(Request::Suspend));
        assert_eq!(request(Signal::TTOU, Sender::Unknown), None);
    }
}
