//! The fallback implementation, which only relies on what macOS and the BSDs have in common.

use std::io::{self, ErrorKind, Read};
use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use nix::sys::signal::{SigSet, Signal as NamedSignal};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpgrp, kill_process, test_kill_process};
use tokio::signal::unix::{SignalKind, signal};

use crate::output::failure::Failure;
use crate::platform::command_processes::{self, CommandProcesses, Descendant, Found, Kind};
use crate::platform::processes::{Sender, pid};

/// The command that lists processes.
const PS: &str = "/bin/ps";
/// The directory for the sockets. We don't use `TMPDIR`, because it can differ between `lockctl` invocations.
const SOCKETS: &str = "/tmp";
/// The directory that lists this process's open files.
pub(crate) const OPEN_FILES: &str = "/dev/fd";
/// Polling interval while waiting for a process to exit.
const EXIT_POLL: Duration = Duration::from_millis(100);

/// The path of the running binary. If its file has been replaced, this refers to the new one.
pub(crate) fn this_program() -> PathBuf {
    std::env::current_exe().unwrap_or_else(|_| "lockctl".into())
}

/// Does nothing, because these systems have no parent-death signal. If `lockctl` is killed, the watchdog kills the
/// command.
pub(crate) fn kill_command_with_parent() -> io::Result<()> {
    Ok(())
}

/// Fails unless `ps` shows the running processes.
pub(crate) fn check_visible() -> Result<(), Failure> {
    list_group(getpgrp()).map(drop).map_err(|error| Failure::system(format!("{PS}: {error}")))
}

/// Finds nothing, because only processes outside the command's group would be useful.
pub(crate) fn find_quickly(_: &CommandProcesses) -> Vec<Descendant> {
    Vec::new()
}

/// Only a search can tell, because this process does not adopt orphans.
pub(crate) fn has_left_nothing(_: &CommandProcesses, _: &[Pid]) -> bool {
    false
}

impl command_processes::Process {
    /// Returns false if the process exists but could not be signalled.
    pub(crate) fn signal(&self, signal: Signal) -> bool {
        kill_process(self.id, signal) != Err(Errno::PERM)
    }
}

/// Resumes the command's process group.
pub(crate) fn continue_all(command: &mut CommandProcesses, _: Instant, may_run: impl Fn() -> bool) -> Signalled {
    if may_run() {
        command.signal_group(Signal::CONT);
    }
    Signalled::default()
}

/// Always empty. See [`HAS_PAUSE`].
#[derive(Debug, Default)]
pub(crate) struct Signalled(());

impl Signalled {
    pub(crate) fn are_stopped(&self) -> bool {
        false
    }

    pub(crate) fn linked_groups(&self) -> Vec<Pid> {
        Vec::new()
    }

    pub(crate) fn continue_stopped(&self, _: impl Fn() -> bool) {}
}

/// A pause would stop a nested run's `lockctl`, but would not find its command.
pub(crate) const HAS_PAUSE: bool = false;

/// See [`HAS_PAUSE`].
pub(crate) fn can_pause(_: &CommandProcesses) -> bool {
    false
}

/// Always fails. See [`HAS_PAUSE`].
pub(crate) fn pause(_: &mut CommandProcesses, _: Instant, _: impl Fn(&Descendant) -> bool) -> Option<Signalled> {
    None
}

/// Does nothing, like [`reap_orphans`].
pub(crate) fn adopt_orphans() -> io::Result<Vec<Pid>> {
    Ok(Vec::new())
}

/// Does nothing, because the system reparents orphans to its init process.
pub(crate) fn reap_orphans(_: &[Pid]) -> Vec<Option<Pid>> {
    Vec::new()
}

/// Finds the running processes in the command's group, which is the only proof of descent here (see `run/core/mod.rs`).
pub(crate) fn find(command: &mut CommandProcesses) -> Found {
    let listed = list_group(command.group);
    Found { is_complete: listed.is_ok(), descendants: listed.unwrap_or_default() }
}

fn list_group(group: Pid) -> io::Result<Vec<Descendant>> {
    let mut ps = Command::new(PS);
    ps.args(["-A", "-o", "pgid=", "-o", "stat=", "-o", "pid=", "-o", "ucomm="]);
    ps.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut ps = ps.spawn()?;
    let mut listing = Vec::new();
    let read = ps.stdout.take().map(|mut output| output.read_to_end(&mut listing)).transpose();
    // If `lockctl`'s caller ignores SIGCHLD, the exit status of `ps` is lost, so we only use its output.
    ps.wait().ok();
    read?;
    // A process name can contain arbitrary bytes.
    let processes = String::from_utf8_lossy(&listing);
    if in_group(&processes, getpgrp()).is_empty() {
        return Err(io::Error::other("the output of ps does not include lockctl"));
    }
    Ok(in_group(&processes, group))
}

/// The running processes in the group. Each line contains a process's group, state, pid and name. State "Z" is a
/// zombie.
fn in_group(processes: &str, group: Pid) -> Vec<Descendant> {
    let parse = |line: &str| {
        let mut fields = line.split_whitespace();
        let runs = pid(fields.next()?) == Some(group) && !fields.next()?.starts_with('Z');
        let mut process = command_processes::Process::named(pid(fields.next()?)?, fields.next().unwrap_or_default());
        process.group = Some(group);
        runs.then_some(Descendant { process, kind: Kind::Own, detached_with: None })
    };
    processes.lines().filter_map(parse).collect()
}

/// Always false, because finding out would need an unsafe call.
pub(crate) fn is_ignored(_: Signal) -> bool {
    false
}

/// `sigwait` does not report the sender of a signal.
pub(crate) const HAS_SENDERS: bool = false;

/// Reads blocked signals one at a time.
#[derive(Debug)]
pub(crate) struct SignalSource(SigSet);

impl SignalSource {
    pub(crate) fn open(blocked: &SigSet) -> io::Result<Self> {
        // Without a handler, the system discards this signal even though it is blocked.
        drop(signal(SignalKind::window_change())?);
        let mut awaited: SigSet = NamedSignal::iterator().filter(|signal| blocked.contains(*signal)).collect();
        // We can trigger SIGXFSZ ourselves by writing output, and here we cannot tell who sent a signal.
        awaited.remove(NamedSignal::SIGXFSZ);
        Ok(SignalSource(awaited))
    }

    /// Waits for a signal. The system discards those that `lockctl`'s caller ignores.
    pub(crate) fn next(&self) -> io::Result<Option<(Signal, Sender)>> {
        Ok(Signal::from_named_raw(self.0.wait()? as i32).map(|signal| (signal, Sender::Unknown)))
    }
}

/// A run cannot adopt its orphans on these systems, so there is no way to tell that this process is one of its daemons.
pub(crate) fn is_daemon_of(_run: Pid) -> bool {
    false
}

/// The file name of a process's executable. On macOS, `ps` prints a full path.
pub(crate) fn program_name(pid: Pid) -> Option<String> {
    let output = Command::new(PS).args(["-o", "comm=", "-p", &pid.to_string()]).output().ok()?;
    Some(Path::new(String::from_utf8_lossy(&output.stdout).trim()).file_name()?.to_str()?.to_owned())
}

/// A process whose exit can be waited for.
#[derive(Debug)]
pub(crate) struct WatchedProcess(Pid);

impl WatchedProcess {
    /// Returns `None` if there is no such process.
    pub(crate) fn open(pid: Pid) -> io::Result<Option<Self>> {
        Ok(exists(pid).then_some(WatchedProcess(pid)))
    }

    /// Waits until the process has exited and its parent has reaped it.
    pub(crate) fn wait(&self) {
        while exists(self.0) {
            thread::sleep(EXIT_POLL);
        }
    }
}

fn exists(pid: Pid) -> bool {
    test_kill_process(pid) != Err(Errno::SRCH)
}

fn socket_file(name: &str) -> PathBuf {
    Path::new(SOCKETS).join(name.replace('/', "-"))
}

/// Whether the socket's process was killed, so that nothing is listening on it. A datagram socket cannot connect to a
/// stream socket, so a listener does not notice this check.
fn is_abandoned(file: &Path) -> bool {
    let connected = UnixDatagram::unbound().and_then(|socket| socket.connect(file));
    connected.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

/// Listens on the socket with this name. Fails with [`ErrorKind::AddrInUse`] if another process already does.
pub(crate) fn bind(name: &str) -> io::Result<UnixListener> {
    let file = socket_file(name);
    if is_abandoned(&file) {
        fs::remove_file(&file)?;
    }
    UnixListener::bind(file)
}

/// Connects to the socket with this name. Fails with [`ErrorKind::ConnectionRefused`] if nothing is listening.
pub(crate) fn connect(name: &str) -> io::Result<UnixStream> {
    UnixStream::connect(socket_file(name)).map_err(|error| match error.kind() {
        ErrorKind::NotFound => ErrorKind::ConnectionRefused.into(),
        _ => error,
    })
}

/// Always `None`, because only Linux has PID namespaces.
pub(crate) fn pid_namespace() -> Option<u64> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_running_unless_all_its_processes_are_zombies() {
        let group = |number| Pid::from_raw(number).expect("not 0");
        let processes = "    1 Ss 1 init\n   42 Z 42 sh\n   42 S+ 43 sh\n  420 Z+ 420 sh\n";
        assert_eq!([42, 420, 4].map(|number| in_group(processes, group(number)).len()), [1, 0, 0]);
    }
}
