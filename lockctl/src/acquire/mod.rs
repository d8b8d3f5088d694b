//! `lockctl acquire` and `release`, for scripts whose locked work does not fit into a single command.
//!
//! `acquire` starts the background process (`holder`), waits until that process holds the lock, and prints the token.
//! It is safe to kill `acquire` at any moment, because the background process sees the pipe close and releases the
//! lock.
//!
//! A lock belongs to one process in one PID namespace. Subshells share `$$`, so they count as one holder. Containers in
//! a pod wait for each other and cannot release each other's locks, even if their scripts have the same PID.

pub(crate) mod holder;
mod owner;
mod release_socket;

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus, Stdio};

use lock_client::LockName;
use rustix::process::Pid;
use serde_json::json;

use crate::acquire::holder::Acquired;
use crate::acquire::release_socket::Released;
use crate::options::arguments::Common;
use crate::options::locking::Acquire;
use crate::output::failure::{Failure, exit};
use crate::output::text::shell_argument;
use crate::output::{print, print_json, say};
use crate::platform::command_processes::HOLDS_FOR;
use crate::platform::this_program;
use crate::process::signals::Children;

/// Acquires a lock for the process given by `--pid`, prints its token, and returns the exit status. The background
/// process keeps running and holds the lock.
pub(crate) async fn acquire(options: &Acquire, common: &Common) -> Result<u8, Failure> {
    owner::check(options.pid)?;
    let cannot = |error| Failure::system(format!("cannot start the background process that holds the lock: {error}"));

    // Without this, the kernel would discard the background process's exit status if our caller ignores SIGCHLD.
    let _children = Children::listen().map_err(cannot)?;
    let mut holder = reexec_command(HOLDS_FOR, &options.pid.to_string());
    let mut holder = holder.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().map_err(cannot)?;
    let (Some(mut to_holder), Some(from_holder)) = (holder.stdin.take(), holder.stdout.take()) else {
        return Err(Failure::system("cannot communicate with the background process that holds the lock; try again"));
    };

    // The background process writes one line once it holds the lock.
    let mut line = String::new();
    BufReader::new(from_holder).read_line(&mut line).map_err(cannot)?;
    let Ok(acquired) = serde_json::from_str::<Acquired>(&line) else {
        // It failed, and has already reported why.
        let ended = holder.wait().map_err(cannot)?;
        return Ok(failure_status(ended));
    };

    // A closed stdout counts as OK, because that caller wants the lock but not its token. After any other error, the
    // background process gets no confirmation and releases the lock.
    let printed = print_acquired(&options.name, options.pid, acquired, common);
    if let Err(failure) = printed
        && failure.exit_status != exit::OK
    {
        return Err(failure);
    }

    // This confirmation lets the background process keep the lock.
    to_holder.write_all(b"\n").map_err(cannot)?;
    Ok(exit::OK)
}

/// The exit status to use when the background process has exited without the lock. It never indicates success.
fn failure_status(ended: ExitStatus) -> u8 {
    let by_signal = ended.signal().map(|signal| signal + i32::from(exit::SIGNAL));
    let Some(status) = ended.code().or(by_signal) else { return exit::SYSTEM };
    match u8::try_from(status) {
        Ok(exit::OK) | Err(_) => exit::SYSTEM,
        Ok(status) => status,
    }
}

/// Prints the token, or with `--json` the whole report.
fn print_acquired(name: &LockName, owner: Pid, acquired: Acquired, common: &Common) -> Result<(), Failure> {
    let Acquired { token, waited_ms, slot } = acquired;
    if !common.json {
        return print(&format!("{token}\n"));
    }
    let mut report = json!({ "name": name, "token": token, "pid": owner.as_raw_pid(), "waited_ms": waited_ms });
    if let Some(slot) = slot {
        report["slot"] = slot.into();
    }
    print_json(&report)
}

/// Returns a command that re-runs this binary with the same arguments and one extra environment variable.
fn reexec_command(variable: &str, value: &str) -> Command {
    let mut child = Command::new(this_program());
    child.arg0("lockctl").args(std::env::args_os().skip(1)).env(variable, value);
    child
}

/// Releases the lock that was acquired for `owner`. Fails if there is no such lock, or if it was already lost.
pub(crate) async fn release(name: &LockName, owner: Pid, common: &Common) -> Result<u8, Failure> {
    let released = release_socket::release(owner, name).await.map_err(|error| {
        Failure::system(format!("cannot reach the background process that holds '{name}': {error}"))
    })?;
    let Some(released) = released else {
        let argument = shell_argument(name.as_str());
        return Err(Failure::new(
            exit::NOT_HELD,
            format!("process {owner} has not acquired '{name}'; 'lockctl inspect {argument}' shows the holder"),
        ));
    };

    // An output error only counts after a confirmed release, so that it cannot hide a lost lock.
    let is_lost = released == Released::Lost;
    let printed = if common.json { print_json(&json!({ "name": name, "lost": is_lost })) } else { Ok(()) };
    match released {
        Released::Confirmed => printed.map(|()| exit::OK),
        Released::Unconfirmed => {
            say(&format!(
                "the cluster did not confirm the release; lock '{name}' will be freed once the cluster is available, \
                 or when its lease expires"
            ));
            Ok(exit::OK)
        }
        Released::Lost => Err(Failure::new(
            exit::LOST,
            format!(
                "lock '{name}' was lost before it was released, so another client may have held it while your work was \
                 running"
            ),
        )),
    }
}
