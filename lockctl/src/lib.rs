//! The Plumeria command line: runs commands under locks, and shows locks and members of a cluster.
//!
//! `lockctl run NAME -- COMMAND` runs a command on one machine at a time:
//!
//! - **The command ends before its lock can be lost.** The client knows a local deadline for its
//!   lease, which lies before the server's. If the lease is not renewed, the command's processes
//!   get SIGTERM and then SIGKILL before the local deadline. `schedule` decides when.
//! - **The lock is released after all of the command's processes have ended**, not after the first.
//!   `members` says which these are.
//! - **The command ends with `lockctl`.** `signals` forwards the signals that would end `lockctl`.
//!   If `lockctl` dies without them, the kernel ends the command's first process
//!   (PR_SET_PDEATHSIG), and `watchdog` ends the others.
//!
//! A machine that was suspended can run a few more instructions of the command before `lockctl`
//! ends it. So the command finds its fencing token in `LOCK_TOKEN`. A resource that refuses smaller
//! tokens is safe in every case.
//!
//! | file | content |
//! |---|---|
//! | `arguments`, `values`, `help`, `usage` | the command line, its help and its errors |
//! | `failure` | exit statuses and error messages |
//! | `text`, `table` | text that is safe and aligned at a terminal |
//! | `cluster` | whether the cluster serves, from the reports of its members |
//! | `dispatch` | from the arguments to an exit status |
//! | `output`, `screen`, `messages` | standard output, output that is renewed, standard error |
//! | `session`, `lock_pages`, `dead_sessions` | queries to the cluster |
//! | `lock_request`, `waiting` | acquiring the locks of a command, and reports while it waits |
//! | `run`, `supervisor`, `schedule` | the command under its locks, and when to end it |
//! | `command`, `members`, `launch`, `program`, `watchdog` | the processes of the command |
//! | `signals`, `terminal`, `descriptors` | signals, the terminal, open files |
//! | `platform` | what depends on the operating system, for Linux and for other Unix systems |
//! | `acquire`, `holder`, `release_socket` | a lock that a background process holds for a script |
//! | `owner`, `caller`, `shell_text`, `shell_tokens` | the process for which such a lock is held |
//! | `serve` | the HTTP API and the web page: `core/serve` decides, `shell/serve` has the sockets |
//! | `commands` | one file for each command |
//!
//! # Limits of this implementation
//!
//! - Processes that have a session of their own, such as daemons, are not ended with the command.
//!   The same holds for a process that clears its environment and changes its process group.
//! - A `lockctl` that is stopped by SIGSTOP does not end the command in time.
//! - A script that lost a lock of `acquire` continues. `release` reports the loss.
//! - `shell_text` decides from a script's text whether the script ends directly after `acquire`. If
//!   it does not recognize this, the lock is released when the script ends.
//! - `sessions` lists only sessions that hold or wait for locks.
//! - Made for Linux. On other Unix systems, some guarantees are weaker, and nothing is tested there:
//!   see `platform`.
#![forbid(unsafe_code)]

mod core;
mod shell;
pub use crate::core::failure::exit;
pub use crate::shell::dispatch::main;
