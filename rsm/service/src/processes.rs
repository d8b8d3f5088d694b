//! Processes that a command like `dev` runs on this host.
//!
//! They run the same binary as in production, each with its own log. This process only starts, watches and stops them.
//! If it dies, the system sends them a signal.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, ExitStatus, Stdio};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::signal::unix::{Signal as SignalStream, SignalKind, signal};
use tokio::time::{sleep, timeout};

use crate::descendants::Descendants;
use crate::service_manager::SOCKET_VARIABLE;
use crate::{DataDir, Program, StopSignals, print_to_stderr};

/// The environment variable that holds the parent's process id. The processes must not outlive their parent.
const PARENT: &str = "PARENT";
/// Environment variables that are meant for a single member. They are removed, because all members would inherit them.
const PER_MEMBER_VARIABLES: [&str; 11] = [
    "CONFIG",
    "LISTEN",
    "FORWARD_LISTEN",
    "METRICS_LISTEN",
    "MEMORY_DIR",
    "TLS_CERT",
    "TLS_KEY",
    "TLS_CA",
    "ACCESS_RULES",
    "NO_BOOTSTRAP",
    "BOOTSTRAP_CODE",
];
/// How long a process has to exit after SIGTERM before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before a dead process is restarted.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// Child processes that exit when this process does.
#[derive(Debug)]
pub struct Processes {
    /// The application that this process is running.
    own_program: Program,
    /// Directory for their logs.
    dir: PathBuf,
    /// The flag that selects a different directory.
    flag: &'static str,
    /// Whether the directory is removed when this process exits.
    is_temporary: bool,
    processes: Vec<Process>,
    /// Handles SIGCHLD. Without this, the kernel would discard the children's exit statuses if this process's parent
    /// ignores SIGCHLD.
    _children: SignalStream,
}

#[derive(Debug)]
struct Process {
    /// Name in messages, for example "member 1".
    name: String,
    program: Program,
    arguments: Vec<String>,
    child: Option<Child>,
}

/// What happens while the processes run.
enum Event {
    Signal(ExitCode),
    Exec(io::Result<ExitStatus>),
    Died(usize, String),
}

impl Processes {
    /// Starts with no processes. Their logs will go in this directory.
    ///
    /// # Errors
    /// Returns a one-line reason if signals cannot be handled.
    pub fn new(dir: &DataDir) -> Result<Self, String> {
        daemon::output::start();
        let children =
            signal(SignalKind::child()).map_err(|error| format!("cannot install a signal handler: {error}"))?;
        Ok(Processes {
            own_program: *dir.program(),
            dir: dir.path().to_owned(),
            flag: dir.flag(),
            is_temporary: dir.is_temporary(),
            processes: Vec::new(),
            _children: children,
        })
    }

    /// Starts a process that runs `program` from the current executable. If `program` is not the one this process is
    /// running, the executable must contain both, and choose between them by the name it is invoked with. `name` is for
    /// messages, for example "member 1".
    ///
    /// # Errors
    /// Returns a one-line reason if the process cannot be started.
    pub fn start(&mut self, program: &Program, name: &str, arguments: Vec<String>) -> Result<(), String> {
        self.processes.push(Process { name: name.to_owned(), program: *program, arguments, child: None });
        self.spawn(self.processes.len() - 1)
    }

    fn spawn(&mut self, index: usize) -> Result<(), String> {
        let path = self.log(index);
        let log = std::fs::File::options().create(true).append(true).open(&path);
        let log =
            log.map_err(|error| format!("cannot open {}: {error}; choose another {}", path.display(), self.flag))?;
        let process = &mut self.processes[index];
        let start = || -> io::Result<Child> {
            let mut command = Command::new(std::env::current_exe()?);
            if process.program != self.own_program {
                command.arg0(process.program.name);
            }
            for name in PER_MEMBER_VARIABLES {
                command.env_remove(process.program.variable(name));
            }
            command
                .args(&process.arguments)
                .env(process.program.variable(PARENT), std::process::id().to_string())
                .env_remove(SOCKET_VARIABLE)
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log)
                // Ctrl-C must reach only this process, which then stops the others.
                .process_group(0)
                .spawn()
        };
        let child = start().map_err(|error| format!("cannot start {}: {error}", process.name))?;
        process.child = Some(child);
        Ok(())
    }

    fn log(&self, index: usize) -> PathBuf {
        self.dir.join(format!("{}.log", self.processes[index].name.replace(' ', "-")))
    }

    /// Checks that all processes are still running. Call it while waiting for them to start serving.
    ///
    /// # Errors
    /// Returns a one-line message that says which process exited, and how.
    pub fn check(&mut self) -> Result<(), String> {
        let mut processes = self.processes.iter_mut().enumerate();
        let ended = processes.find_map(|(index, process)| match process.child.as_mut()?.try_wait() {
            Ok(None) => None,
            Ok(Some(status)) => Some((index, describe_exit(status))),
            Err(error) => Some((index, error.to_string())),
        });
        let Some((index, how)) = ended else { return Ok(()) };
        let last = last_line(&self.log(index));
        Err(format!("{} {how} before it was ready: {last}", self.processes[index].name))
    }

    /// Advice on getting at the logs after a fatal error, since they are deleted along with a temporary directory.
    pub fn advice_on_logs(&self) -> String {
        if self.is_temporary {
            format!("to keep the logs, run it again with {} DIR", self.flag)
        } else {
            format!("see the logs in {}", self.dir.display())
        }
    }

    /// Returns the shell command that restarts a process. The first process has index 0.
    pub fn command_line(&self, index: usize) -> String {
        let Process { program, arguments, .. } = &self.processes[index];
        let file = std::env::current_exe().map_or_else(|_| program.name.into(), |path| path.display().to_string());
        let arguments: Vec<_> = arguments.iter().map(|argument| quoted(argument)).collect();
        let command = format!("{} {}", quoted(&file), arguments.join(" "));
        if *program == self.own_program { command } else { format!("(exec -a {} {command})", program.name) }
    }

    /// Watches the processes until a signal arrives or the `--exec` command exits. Reports each process that dies, and
    /// restarts it if `restart` is set.
    ///
    /// # Errors
    /// Returns a one-line message that says what could not be started.
    pub async fn watch(
        &mut self,
        signals: &mut StopSignals,
        exec: Option<Command>,
        restart: bool,
    ) -> Result<ExitCode, String> {
        let exec = exec.map(|mut command| command.spawn()).transpose();
        let mut exec = exec.map_err(|error| format!("--exec: cannot start sh: {error}"))?;
        loop {
            let event = tokio::select! {
                status = signals.next() => Event::Signal(status),
                ended = wait_for_exec(exec.as_mut()) => Event::Exec(ended),
                (index, how) = self.wait_for_next_exit() => Event::Died(index, how),
            };
            match event {
                // Without a command, a signal is the normal way to stop.
                Event::Signal(status) => {
                    let Some(mut exec) = exec else { return Ok(ExitCode::SUCCESS) };
                    stop_shell(&mut exec).await;
                    return Ok(status);
                }
                Event::Exec(ended) => return ended.map(shell_exit_code).map_err(|error| format!("--exec: {error}")),
                Event::Died(index, how) => self.on_exit(index, &how, restart).await?,
            }
        }
    }

    /// Waits for the next process to exit, and returns its index and how it exited.
    pub async fn wait_for_next_exit(&mut self) -> (usize, String) {
        let waits = self.processes.iter_mut().enumerate().filter_map(|(index, process)| {
            let child = process.child.as_mut()?;
            Some(async move { (index, child.wait().await.map_or_else(|error| error.to_string(), describe_exit)) })
        });
        match waits.collect::<FuturesUnordered<_>>().next().await {
            Some(death) => death,
            None => std::future::pending().await,
        }
    }

    /// Reports the result of [`Processes::wait_for_next_exit`], and restarts the process if `restart` is set.
    ///
    /// # Errors
    /// Returns a one-line reason if the process cannot be started.
    pub async fn on_exit(&mut self, index: usize, how: &str, restart: bool) -> Result<(), String> {
        self.processes[index].child = None;
        let name = &self.processes[index].name;
        if restart {
            print_to_stderr(&format!("{name} {how}; restarting it"));
            sleep(RESTART_PAUSE).await;
            return self.spawn(index);
        }
        print_to_stderr(&format!("{name} {how}; start it again with: {}", self.command_line(index)));
        Ok(())
    }

    /// Kills a process, unless it has already exited. The first process has index 0.
    pub async fn kill(&mut self, index: usize) {
        if let Some(mut child) = self.processes[index].child.take() {
            drop(child.kill().await);
        }
    }

    /// Restarts a process, unless it is running.
    ///
    /// # Errors
    /// Returns a one-line reason if the process cannot be started.
    pub fn restart_if_stopped(&mut self, index: usize) -> Result<(), String> {
        let runs = self.processes[index].child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)));
        if runs { Ok(()) } else { self.spawn(index) }
    }

    /// Returns the names and ids of the running processes.
    pub fn running(&self) -> impl Iterator<Item = (&str, u32)> {
        self.processes.iter().filter_map(|process| Some((process.name.as_str(), process.child.as_ref()?.id()?)))
    }

    /// Stops all processes.
    pub async fn stop(&mut self) {
        self.stop_from(0).await;
    }

    /// Stops the processes from this index onwards. Use it for processes that need the earlier ones in order to shut
    /// down cleanly.
    pub async fn stop_from(&mut self, first: usize) {
        let children = self.processes.iter_mut().skip(first).filter_map(|process| process.child.take());
        let stops = children.map(|mut child| async move { stop_child(&mut child).await });
        stops.collect::<FuturesUnordered<_>>().collect::<Vec<()>>().await;
    }
}

impl Program {
    /// Returns whether this process was started by [`Processes`], as in a development cluster.
    pub fn has_parent(&self) -> bool {
        std::env::var_os(self.variable(PARENT)).is_some()
    }

    /// If [`Processes`] started this process, makes the system terminate it when its parent dies. Returns false if the
    /// parent is already dead.
    pub fn exit_with_parent(&self) -> bool {
        let parent = std::env::var(self.variable(PARENT)).ok().and_then(|parent| parent.parse::<i32>().ok());
        let Some(parent) = parent else { return true };
        if let Err(error) = daemon::platform::signal_at_end_of_parent(Signal::TERM) {
            self.warn(&format!("cannot monitor the parent process: {error}; if it is killed, stop this one manually"));
        }
        rustix::process::getppid().map(Pid::as_raw_nonzero).is_some_and(|now| now.get() == parent)
    }
}

/// Returns a shell that runs this command and can find the binaries next to this one.
pub fn shell(command: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(command);
    if let Some(path) = path_with_own_directory() {
        shell.env("PATH", path);
    }
    shell
}

/// Returns this binary's directory, which usually contains the other binaries too.
pub fn own_directory() -> Option<PathBuf> {
    std::env::current_exe().ok()?.parent().map(Path::to_path_buf)
}

/// Returns a PATH that lets a shell find the binaries next to this one.
fn path_with_own_directory() -> Option<OsString> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::join_paths(own_directory().into_iter().chain(std::env::split_paths(&path))).ok()
}

/// Stops the `--exec` shell and its commands while the cluster is still up to accept their releases.
async fn stop_shell(shell: &mut Child) {
    let Some(pid) = pid_of(shell) else { return };
    let commands = Descendants::of(pid);
    // Signal the shell first, so that it starts no more commands.
    futures::future::join(stop_child(shell), commands.stop(STOP_TIMEOUT)).await;
}

/// `None` if the child has exited and been reaped.
fn pid_of(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.try_into().ok()?)
}

/// Asks the process to exit, and kills it after [`STOP_TIMEOUT`].
async fn stop_child(child: &mut Child) {
    // The process may already be gone.
    if let Some(pid) = pid_of(child) {
        kill_process(pid, Signal::TERM).unwrap_or_default();
    }
    if timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
        drop(child.kill().await);
    }
}

async fn wait_for_exec(exec: Option<&mut Child>) -> io::Result<ExitStatus> {
    match exec {
        Some(child) => child.wait().await,
        None => std::future::pending().await,
    }
}

fn last_line(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    text.lines().last().unwrap_or("nothing was logged").to_owned()
}

fn describe_exit(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exited with status {code}"),
        (None, Some(signal)) => format!("was killed by signal {signal}"),
        (None, None) => "ended".into(),
    }
}

/// Converts an exit status to the code that a shell would report for it.
fn shell_exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX))
}

/// Quotes the text as a single shell word.
fn quoted(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_=./:,+@%".contains(c);
    if !text.is_empty() && text.chars().all(plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_with_special_characters_is_quoted_for_the_shell() {
        assert_eq!(quoted("--id=1"), "--id=1");
        assert_eq!(quoted("a b"), "'a b'");
        assert_eq!(quoted("it's"), r"'it'\''s'");
        assert_eq!(quoted(""), "''");
    }
}
