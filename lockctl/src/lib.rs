//! The Plumeria command-line tool, which runs commands under locks and shows a cluster's locks and members.
//!
//! `lockctl run NAME -- COMMAND` runs a command on one machine at a time, and terminates or pauses it before the lock
//! can be lost. The rules are in `run/core/mod.rs`. If `lockctl` dies, the kernel kills the command's first process
//! (PR_SET_PDEATHSIG), and `watchdog` kills the others.
//!
//! A machine that wakes from suspend can run a few more of the command's instructions before `lockctl` terminates it,
//! so the command is given its fencing token in `LOCK_TOKEN`. A resource that rejects lower tokens is safe in every
//! case.
//!
//! Each directory only depends on those below it in this table. `dispatch` routes the arguments to one of the commands.
//! The HTTP service is in the `lock-http` crate.
//!
//! | directory | content |
//! |---|---|
//! | `run` | `lockctl run`: the command under its locks, when to end it, its watchdog and its terminal |
//! | `acquire` | `lockctl acquire` and `release`: the background process, and the process for which it holds a lock |
//! | `commands` | all other commands |
//! | `cluster` | sessions, requests for locks, permits and periods, and the state of the members |
//! | `options` | the command line, its help and its errors, the variables and the configuration files |
//! | `process` | the runtime, the signals and the open files of this process |
//! | `platform` | what depends on the operating system, for Linux and for other Unix systems |
//! | `output` | standard output and error, tables, safe text, and exit statuses |
//!
//! # Limits of this implementation
//!
//! - A worker in another session looks like a daemon if the script itself has terminated the worker's parent.
//! - If `lockctl` is stopped by SIGSTOP, it cannot terminate the command in time.
//! - If another process resumes a paused command, the command runs until `lockctl` next checks on it.
//! - A script keeps running after it loses a lock obtained with `acquire`. `release` reports the loss.
//! - `lockctl` is designed for Linux. On other Unix systems, some guarantees are weaker and nothing is tested; see
//!   `platform`.
#![forbid(unsafe_code)]

mod acquire;
mod cluster;
mod commands;
mod dispatch;
mod options;
mod output;
mod platform;
mod process;
mod run;

pub use crate::dispatch::main;
pub use crate::output::failure::exit;
