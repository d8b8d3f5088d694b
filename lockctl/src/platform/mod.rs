//! Platform-specific code.
//!
//! `lockctl` is designed for Linux. The fallback for other Unix systems, such as macOS, differs as follows:
//!
//! | function | Linux | fallback |
//! |---|---|---|
//! | `run`: processes that belong to the command | all descendants, see `run/core/mod.rs` | process group |
//! | `run`: end of the command if `lockctl` is killed | by the kernel and the watchdog | by the watchdog |
//! | `run`: outage with `--outage-grace` | pauses the command | ends the command |
//! | `run`: Ctrl-C | also stops the calling script | gives the status 130 |
//! | `holds`: in a daemon of a run that still has the lock | fails | succeeds |
//! | `acquire`: end of the process that `--pid` names | reported by the kernel | polled |
//!
//! `--cfg plumeria_portable` selects the fallback even on Linux.

pub(crate) mod command_processes;
#[cfg(all(target_os = "linux", not(plumeria_portable)))]
mod linux;
#[cfg(any(plumeria_portable, not(target_os = "linux")))]
mod portable;
pub(crate) mod processes;

pub(crate) use daemon::platform::signal_at_end_of_parent;
#[cfg(all(target_os = "linux", not(plumeria_portable)))]
pub(crate) use linux::*;
#[cfg(any(plumeria_portable, not(target_os = "linux")))]
pub(crate) use portable::*;
