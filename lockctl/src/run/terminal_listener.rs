//! A process that reports the signals that the terminal sends to the command (P3, P6).
//!
//! A terminal only signals its foreground group, so `lockctl` does not see Ctrl-C while the command has the terminal.
//! The exit status does not reveal it either: ssh, for example, exits with 255. This *listener* therefore joins the
//! command's group, and writes the number of each such signal to a pipe.

use std::io::{self, stdout};
use std::process::Child;
use std::time::Instant;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, getppid, kill_process, test_kill_process, waitid};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

use crate::output::failure::Failure;
use crate::platform::processes::Sender;
use crate::platform::{SignalSource, kill_command_with_parent};
use crate::process::signals;
use crate::run::launch;

/// The listener also reports this signal from `lockctl`. Linux delivers terminal signals first, because their
/// numbers are lower.
const FLUSH: Signal = Signal::URG;

/// `lockctl`'s handle to the listener.
#[derive(Debug)]
pub(super) struct TerminalListener {
    process: Child,
    reports: pipe::Receiver,
    /// When we sent the [`FLUSH`] that has not been answered yet.
    flushed_at: Option<Instant>,
    /// All terminal signals up to this time have been reported.
    pub(super) complete_until: Instant,
}

impl TerminalListener {
    pub(super) fn start(group: Pid) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        let reports = pipe::Receiver::from_owned_fd(reader.into())?;
        let process = launch::terminal_listener(group).stdout(writer).spawn()?;
        Ok(TerminalListener { process, reports, flushed_at: None, complete_until: Instant::now() })
    }

    pub(super) fn id(&self) -> Pid {
        Pid::from_child(&self.process)
    }

    /// Waits for the next terminal signal. Returns `None` if the listener was killed, or once all signals before
    /// `until` have been reported. No signal is lost if the future is dropped.
    pub(super) async fn next(&mut self, until: Option<Instant>) -> Option<Signal> {
        while until.is_none_or(|until| self.complete_until < until) {
            if until.is_some() {
                // Only send SIGCONT to a stopped listener, because it discards any Ctrl-Z that the listener has not
                // read yet.
                if self.is_stopped() {
                    self.resume();
                }
                self.flush();
            }
            let number = self.reports.read_u8().await.ok()?;
            match Signal::from_named_raw(number.into())? {
                FLUSH => self.complete_until = self.flushed_at.take().unwrap_or(self.complete_until),
                signal => return Some(signal),
            }
        }
        None
    }

    fn is_stopped(&self) -> bool {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        !matches!(waitid(WaitId::Pid(self.id()), options), Ok(None))
    }

    /// Resumes the listener, which is also stopped by a SIGSTOP to the command's group.
    pub(super) fn resume(&self) {
        kill_process(self.id(), Signal::CONT).ok();
    }

    /// Asks the listener to confirm that it has reported all terminal signals so far.
    pub(super) fn flush(&mut self) {
        if self.flushed_at.is_none() {
            self.flushed_at = Some(Instant::now());
            kill_process(self.id(), FLUSH).ok();
        }
    }
}

impl Drop for TerminalListener {
    fn drop(&mut self) {
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}

/// The listener's main function. It inherits the blocked signal mask, so it misses no signals during startup.
pub(super) fn listen() -> Result<u8, Failure> {
    kill_command_with_parent().map_err(Failure::system)?;
    let source = SignalSource::open(&signals::blocked()).map_err(Failure::system)?;
    loop {
        let Some((signal, sender)) = source.next().map_err(Failure::system)? else { continue };
        if is_reported(signal, sender)
            && let Ok(number) = u8::try_from(signal.as_raw())
        {
            rustix::io::write(stdout(), &[number]).map_err(Failure::system)?;
        }
    }
}

/// Whether the listener reports this signal to `lockctl`, because it is [`FLUSH`] or concerns the terminal.
fn is_reported(signal: Signal, sender: Sender) -> bool {
    // The sender does not matter, because the kernel merges identical signals and keeps only the first sender.
    if signal == FLUSH {
        return true;
    }
    // `lockctl` already knows about the signals that it forwarded to the group.
    if let Sender::Process(id) = sender
        && Some(id) == getppid()
    {
        return false;
    }
    // These count from any sender, because an interactive shell sends them itself when it wants the terminal.
    if matches!(signal, Signal::TTIN | Signal::TTOU) {
        return true;
    }
    // SIGINT, SIGQUIT or SIGHUP, from the terminal or passed on by a nested run.
    if signals::is_terminal_signal(signal, sender) {
        return true;
    }
    match sender {
        // A sender that is gone counts as a nested run, which can exit right after passing Ctrl-C on.
        Sender::Process(id) => signal == Signal::INT && test_kill_process(id) == Err(Errno::SRCH),
        // Ctrl-Z.
        Sender::Kernel => signal == Signal::TSTP,
        Sender::Unknown => false,
    }
}
