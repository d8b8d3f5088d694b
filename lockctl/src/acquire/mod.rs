//! `lockctl acquire` and `release`: a lock for a script whose work does not fit into one command.
//!
//! `acquire` starts the background process (`holder`), waits until that process has the lock, and
//! prints the token. `acquire` can be killed at any moment. The background process then sees that
//! the pipe is closed, and releases the lock.

mod caller;
pub(crate) mod holder;
mod owner;
mod release_socket;
mod subshells;

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, Stdio};

use lock_client::LockName;
use rustix::process::Pid;
use serde_json::json;

use crate::acquire::holder::Acquired;
use crate::acquire::owner::{Owner, owners};
use crate::acquire::release_socket::Released;
use crate::options::arguments::Common;
use crate::options::locking::Acquire;
use crate::output::failure::{Failure, exit};
use crate::output::text::shell_argument;
use crate::output::{print, print_json, say};
use crate::platform::command_processes::HOLDS_FOR;
use crate::platform::{RunningProcesses, this_program};
use crate::process::signals::Children;

/// Acquires a lock for the process that called `lockctl`.
pub(crate) async fn acquire(options: &Acquire, common: &Common) -> Result<u8, Failure> {
    let (owner, doubt) = Owner::find(options.pid)?;
    let cannot = |error| Failure::system(format!("the background process cannot hold the lock: {error}"));
    let _children = Children::listen().map_err(cannot)?;
    let mut holder = again(HOLDS_FOR, &owner.to_string());
    let mut holder = holder.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().map_err(cannot)?;
    let (Some(mut to_holder), Some(from_holder)) = (holder.stdin.take(), holder.stdout.take()) else {
        return Err(Failure::system("the background process has no pipes"));
    };
    let mut line = String::new();
    BufReader::new(from_holder).read_line(&mut line).map_err(cannot)?;
    let Ok(Acquired { token, waited_ms, slot }) = serde_json::from_str(&line) else {
        // The background process has reported the reason.
        let ended = holder.wait().map_err(cannot)?;
        let exit = ended.code().or(ended.signal().map(|signal| signal + i32::from(exit::SIGNAL)));
        let exit = exit.and_then(|exit| u8::try_from(exit).ok()).filter(|exit| *exit != exit::OK);
        return Ok(exit.unwrap_or(exit::SYSTEM));
    };
    if let Some(doubt) = doubt {
        say(&doubt.to_string());
    }
    let mut report =
        json!({ "name": options.name, "token": token, "pid": owner.pid().as_raw_pid(), "waited_ms": waited_ms });
    if let Some(slot) = slot {
        report["slot"] = slot.into();
    }
    let printed = match common.json {
        true => print_json(&report),
        false => print(&format!("{token}\n")),
    };
    // A caller that closed the output wants the lock without its token. After another error, the
    // lock is released.
    printed.or_else(|failure| if failure.exit == exit::OK { Ok(()) } else { Err(failure) })?;
    to_holder.write_all(b"\n").map_err(cannot)?;
    Ok(exit::OK)
}

/// Returns a call of this program with the same arguments and one more environment variable.
fn again(variable: &str, value: &str) -> Command {
    let mut child = Command::new(this_program());
    child.arg0("lockctl").args(std::env::args_os().skip(1)).env(variable, value);
    child
}

/// Releases a lock that the same caller has acquired.
pub(crate) async fn release(name: &LockName, pid: Option<Pid>, common: &Common) -> Result<u8, Failure> {
    let requests = release_socket::owners(name);
    let mut released = None;
    for caller in owners(pid) {
        released = release_for(&caller, &requests, name, pid.is_some())
            .await
            .map_err(|error| Failure::system(format!("the process that holds '{name}' does not answer: {error}")))?;
        if released.is_some() {
            break;
        }
    }
    let Some(released) = released else {
        return Err(Failure::new(exit::NOT_HELD, not_acquired(name, pid, &requests)));
    };
    let printed = match common.json {
        true => print_json(&json!({ "name": name, "lost": released == Released::Lost })),
        false => Ok(()),
    };
    match released {
        Released::Confirmed => printed.map(|()| exit::OK),
        Released::Unconfirmed => {
            say(&format!(
                "the cluster did not confirm the release: '{name}' is free when the cluster answers again, or when its lease ends"
            ));
            Ok(exit::OK)
        }
        Released::Lost => Err(Failure::new(
            exit::LOST,
            format!("'{name}' was lost before it was released: another client may have held it since"),
        )),
    }
}

/// Ends the request that `caller` may release. Returns `None` if `caller` has no such request.
async fn release_for(
    caller: &Owner,
    requests: &[Owner],
    name: &LockName,
    is_named: bool,
) -> std::io::Result<Option<Released>> {
    if let Some(request) = subshells::released_by(caller, requests, &RunningProcesses) {
        let user = subshells::user(request, &RunningProcesses);
        let is_held_by_subshell = !caller.contains(user) && release_socket::holders(name).contains(request);
        let released = release_socket::release(request, name).await?;
        if released.is_some() && is_held_by_subshell && !is_named {
            say(&format!(
                "released '{name}' for the subshell {user}, which still runs; to confirm this, pass --pid {}",
                caller.innermost()
            ));
        }
        return Ok(released);
    }
    // A sandbox can hide the list of sockets. The addresses of the caller and of the shells around it need no list.
    for length in (1..=caller.processes().len()).rev() {
        let shell = Owner::new(caller.processes()[..length].to_vec());
        if let Some(released) = release_socket::release(&shell, name).await? {
            return Ok(Some(released));
        }
    }
    Ok(None)
}

fn not_acquired(name: &LockName, named: Option<Pid>, others: &[Owner]) -> String {
    let owner = named.map_or_else(|| "the calling program".to_owned(), |pid| format!("process {pid}"));
    let argument = shell_argument(name.as_str());
    // Several subshells can have a request. The message is about the one that holds the lock.
    let holders = release_socket::holders(name);
    let Some(request) = holders.first().or(others.first()) else {
        return format!("{owner} has not acquired '{name}'; 'lockctl inspect {argument}' shows the holder");
    };
    let other = subshells::user(request, &RunningProcesses);
    if other != request.pid() {
        let verb = if holders.is_empty() { "waits for" } else { "holds" };
        return format!(
            "{owner} has not acquired '{name}'; the subshell {other} {verb} it, and still runs: only to end that, \
             pass --pid {other}"
        );
    }
    format!(
        "{owner} has not acquired '{name}', but process {other} has: 'lockctl release --pid {other} {argument}' releases that"
    )
}
