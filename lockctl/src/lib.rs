//! The Plumeria command line: runs commands under locks, and shows locks and members of a cluster.
//!
//! `lockctl run NAME -- COMMAND` runs a command on one machine at a time. It ends or pauses the command before the
//! lock can be lost. `run/core/mod.rs` states the rules. If `lockctl` dies, the kernel ends the command's first
//! process (PR_SET_PDEATHSIG), and `watchdog` ends the others.
//!
//! A machine that was suspended can run a few more instructions of the command before `lockctl`
//! ends it. So the command finds its fencing token in `LOCK_TOKEN`. A resource that refuses smaller
//! tokens is safe in every case.
//!
//! Each directory uses only those below it in this table. `dispatch` leads from the arguments to one
//! of the commands. The HTTP service is the crate `lock-http`.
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
//! - A worker in another session looks like a daemon if the script itself has ended its parent.
//! - A `lockctl` that is stopped by SIGSTOP does not end the command in time.
//! - If another program continues a paused command, it runs until `lockctl` looks next.
//! - A script that lost a lock of `acquire` continues. `release` reports the loss.
//! - Made for Linux. On other Unix systems, some guarantees are weaker, and nothing is tested there:
//!   see `platform`.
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
