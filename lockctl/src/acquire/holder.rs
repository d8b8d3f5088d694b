//! The background process that holds a lock for `lockctl acquire`.
//!
//! `lockctl acquire` exits right away, so another process has to renew the lease. A long lease without renewals would
//! not work: the lock would stay held after the script died, and could be lost before a slow script finished. This
//! process therefore stays around until the lock's owner exits or `lockctl release` asks for the lock. It cannot stop
//! the owner's work when the lock is lost, because it does not know what is part of that work. Instead, it remembers
//! the loss, and `release` reports it.
//!
//! SIGTERM releases the lock, which is meant for an operator who has already stopped the owner's work. All other
//! signals are ignored, because releasing the lock would let another client work at the same time as the owner. After
//! SIGKILL, the lease expires as it does for any client.
//!
//! The process is this same binary, run with the same arguments and the [`HOLDS_FOR`] environment variable. It reports
//! the lock on its stdout, and `acquire` confirms on its stdin that the token has been printed. Without that
//! confirmation, the lock is released.

use std::fs::File;
use std::io::stdin;
use std::os::fd::AsFd;
use std::pin::pin;
use std::time::Duration;

use lock_client::{Endpoint, LockName};
use rustix::process::{Pid, setsid};
use rustix::stdio::dup2_stderr;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

use crate::acquire::owner::WatchedOwner;
use crate::acquire::release_socket::{ReleaseSocket, Released};
use crate::cluster::held_locks::HeldLocks;
use crate::cluster::lock_request::{LockRequest, acquire};
use crate::cluster::session::CLOSE_TIMEOUT;
use crate::options::arguments::Common;
use crate::options::locking::Acquire;
use crate::output::failure::{Failure, exit};
use crate::output::messages;
use crate::output::print_json;
use crate::output::text::shell_argument;
use crate::platform::command_processes::HOLDS_FOR;
use crate::process::descriptors;
use crate::process::on_main_thread;
use crate::process::signals::{self, Signals};

/// How long a release waits for a suspended lock. A paused owner can resume up to one search for the primary earlier
/// than this process gets its renewal. Even with the close added, this is shorter than the caller's timeout.
const RENEWAL_WAIT: Duration = Duration::from_secs(7);

/// What the background process reports to `acquire`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Acquired {
    pub(crate) token: u64,
    pub(crate) waited_ms: u64,
    pub(crate) slot: Option<u32>,
}

/// Whether this process is the background process of an `acquire`.
pub(crate) fn is_background_process() -> bool {
    std::env::var_os(HOLDS_FOR).is_some()
}

/// Acquires the lock and holds it.
pub(crate) fn hold(options: &Acquire, common: &Common) -> Result<u8, Failure> {
    if std::env::var(HOLDS_FOR) != Ok(options.pid.to_string()) {
        return Err(Failure::usage(format!("{HOLDS_FOR} is reserved for lockctl's own use; unset it")));
    }
    signals::block()?;
    let endpoints = common.endpoints.iter().map(absolute).collect::<std::io::Result<_>>().map_err(setup_failure)?;
    descriptors::detach_from_caller().map_err(setup_failure)?;
    descriptors::check()?;
    // Terminal signals such as Ctrl-C are meant for the processes that use the terminal.
    setsid().map_err(|error| setup_failure(error.into()))?;
    on_main_thread(hold_until_released(options, &Common { endpoints, ..common.clone() }))
}

fn setup_failure(error: std::io::Error) -> Failure {
    Failure::system(format!("cannot set up the background process that holds the lock: {error}"))
}

/// Makes the endpoint independent of the working directory.
fn absolute(endpoint: &Endpoint) -> std::io::Result<Endpoint> {
    Ok(match endpoint {
        Endpoint::Unix(path) => Endpoint::Unix(std::path::absolute(path)?),
        Endpoint::Tcp(_) => endpoint.clone(),
    })
}

/// Waits for the lock, reports it to `acquire`, and holds it until `lockctl release` is called, the owner exits, or
/// SIGTERM arrives. Then releases it, and tells any waiting `lockctl release` whether the lock was held throughout.
async fn hold_until_released(options: &Acquire, common: &Common) -> Result<u8, Failure> {
    let mut signals = Signals::listen().map_err(setup_failure)?;
    let mut front = ForegroundProcess::connect().map_err(setup_failure)?;
    let owner = options.pid;
    let name = &options.name;
    let watched = WatchedOwner::open(owner)?;

    // An owner must not wait for a lock that it has already requested. In that case, the socket for `lockctl release`
    // already exists.
    let Some(socket) = ReleaseSocket::open(owner, name).map_err(setup_failure)? else {
        return Err(already_acquired_error(owner, name));
    };

    let names = [name.clone()];
    let interrupted = async || {
        tokio::select! {
            // `acquire` has no grant to confirm yet, so `confirmed` only returns if that process has exited.
            _ = front.confirmed() => {}
            () = watched.ended() => {}
            failure = signals.interruption() => return failure,
            call = socket.next() => {
                // A `lockctl release` during the wait succeeds, because it leaves the owner without the lock.
                call.answer(Released::Confirmed).await;
                return Failure::new(exit::NOT_ACQUIRED, "'lockctl release' cancelled the request");
            }
        }
        // `acquire` or the owner has exited, so we must not write to its terminal.
        close_stderr();
        Failure::quiet(exit::OK)
    };
    let mut held = acquire(&LockRequest::new(&names, &options.how)?, common, interrupted).await?;
    // The owner's work continues after an outage, so the lock must stay held for as long as the session survives.
    held.keep_through_outages();
    // The owner's exit counts as a release, but we only notice it later, so we can never be sure that the lock is in
    // use.
    let _unused = held.mark_unused();

    let reported = tokio::select! {
        biased;
        reported = report_acquired(&held, &mut front) => reported,
        () = signals.termination() => false,
    };
    // Pending messages must be written before standard error closes.
    messages::finish();
    close_stderr();

    // The owner works under the lock during this wait. If `acquire` has not confirmed the grant, the owner does not
    // know about the lock, so the wait ends immediately.
    let call = tokio::select! {
        () = std::future::ready(()), if !reported => None,
        call = socket.next() => Some(call),
        () = watched.ended() => None,
        () = signals.termination() => None,
    };

    // Only `lockctl release` needs to know whether the lock was lost. After an outage, we cannot tell until the lease
    // is next renewed, which `confirm` waits for.
    let was_held = call.is_some() && tokio::time::timeout(RENEWAL_WAIT, held.confirm()).await == Ok(true);
    let mut release = pin!(held.release());
    // `lockctl release` gets its response within `CLOSE_TIMEOUT`, even during an outage.
    let release_result = tokio::time::timeout(CLOSE_TIMEOUT, &mut release).await;
    let has_cluster_released = release_result == Ok(true);
    let has_timed_out = release_result.is_err();
    // Close the socket before responding. Otherwise the owner's next `acquire` could find it, and be rejected.
    drop(socket);
    if let Some(call) = call {
        let released = if !was_held {
            Released::Lost
        } else if has_cluster_released {
            Released::Confirmed
        } else {
            Released::Unconfirmed
        };
        call.answer(released).await;
    }

    // After a timeout, the release continues without the caller.
    if has_timed_out {
        tokio::select! {
            _ = release => {}
            () = signals.termination() => {}
        }
    }
    Ok(exit::OK)
}

fn already_acquired_error(owner: Pid, name: &LockName) -> Failure {
    let argument = shell_argument(name.as_str());
    Failure::usage(format!(
        "process {owner} already holds '{name}', or is waiting for it; run 'lockctl release --pid {owner} {argument}' \
         first. In subshells, which all share the same $$, use 'lockctl run' instead"
    ))
}

/// Reports the lock to `acquire`. Returns false if `acquire` has exited.
async fn report_acquired(held: &HeldLocks, front: &mut ForegroundProcess) -> bool {
    let waited_ms = u64::try_from(held.waited.as_millis()).unwrap_or(u64::MAX);
    let token = held.tokens().first().copied().unwrap_or_default();
    print_json(&Acquired { token, waited_ms, slot: held.slot() }).is_ok() && front.confirmed().await
}

/// Closes standard error. Otherwise, anything that reads the caller's standard error until EOF would wait for this
/// process.
fn close_stderr() {
    if let Ok(null) = File::options().write(true).open("/dev/null") {
        dup2_stderr(null).ok();
    }
}

/// The `lockctl acquire` process at the other end of standard input.
struct ForegroundProcess(pipe::Receiver);

impl ForegroundProcess {
    fn connect() -> std::io::Result<Self> {
        pipe::Receiver::from_owned_fd(stdin().as_fd().try_clone_to_owned()?).map(ForegroundProcess)
    }

    /// Returns true when `acquire` confirms the lock, or false if it has exited.
    async fn confirmed(&mut self) -> bool {
        matches!(self.0.read(&mut [0]).await, Ok(1))
    }
}
