//! The rules for a command and its processes. This core decides them, without I/O or clocks.
//!
//! A script does the same as under `flock`, except where the lock needs a difference. `tests/flock` compares the two.
//!
//! # Which processes belong to a command
//!
//! The *first process* is the one that `lockctl` starts. It leads a process group. **A command consists of its first
//! process and all descendants of that process.** The kernel forgets the descent of a process whose parent has ended.
//! So a *search* for the processes accepts each of these *proofs of descent*:
//!
//! | proof | the process |
//! |---|---|
//! | group | is in the process group of the first process |
//! | run id | has the command's run id in its environment, and is in the session of `lockctl` |
//! | parent | has a parent that belongs to the command, in any session, as under `su` |
//! | adoption | has lost its parent, so that the kernel has made it a child of `lockctl` |
//! | known group | is in a group or session that a process of the command has created |
//!
//! These processes are left out:
//!
//! - The children that `lockctl` has from its caller, and other orphans that do not come from the command.
//! - An orphan of another user that has no further proof. `lockctl` cannot end it, so it would keep the lock for ever.
//! - The background process of `lockctl acquire`, because its lock can be for another process.
//! - The helpers of `lockctl`, such as a watchdog. A search marks them, so that no run waits for them or pauses them.
//!
//! `platform::find` is the full search. The other searches have only some of the proofs:
//!
//! | search | proofs |
//! |---|---|
//! | by the watchdog, after `lockctl` has died | all but adoption |
//! | `platform::find_quickly`, while the first process runs | group or adoption for a child of `lockctl`, then parent |
//! | for the processes that `/proc` hides | parent, adoption |
//! | on other systems than Linux | group |
//!
//! Most commands leave no process behind. `platform::has_left_nothing` recognizes that, and saves the last search.
//!
//! A *daemon* is a descendant in another session, once that session has lost its parent. Any other process of the
//! command is a *worker*.
//!
//! Some orphans are classified differently than a user might expect:
//!
//! - After `PROGRAM & exec lockctl run ...`, the background process is not part of the command, but daemons that it
//!   starts later are.
//! - After any signal, even one that asks for a reload, `setsid PROGRAM &` in a running script is a worker (P3).
//! - If `lockctl` gets SIGKILL while the command is not paused, a worker in a very new session survives like a daemon.
//! - On kernels without `CONFIG_PROC_CHILDREN`, such a worker survives regardless of its age, and a signal can
//!   terminate daemons of any age.
//! - A process that the `hidepid` option of `/proc` hides cannot be paused, so the command ends as without an outage
//!   grace.
//!
//! # Rules
//!
//! A *terminal signal* comes from the terminal, as for Ctrl-C or a hangup.
//!
//! - **P1.** No process of the command runs after the lease has ended (L22). Before that, all get SIGTERM and then
//!   SIGKILL, or with an outage grace are paused. This includes daemons. The maximum hold ends the command, too, but
//!   spares the daemons if the first process has already succeeded. ([`countdown`])
//! - **P2.** Only daemons run after the release. After the first process has ended, the others *linger* under the lock
//!   for a limited time: by default an hour after a success, and 5 s after a failure or a stop signal. The *leftovers*
//!   then get SIGTERM, and SIGKILL after the grace period. ([`linger`], [`countdown`])
//! - **P3.** A signal turns no worker into a daemon. It can end a wrapper such as `su`, so a session that has its
//!   parent at the time of a signal never counts as a daemon. ([`daemons`])
//! - **P4.** If a signal that `lockctl` has not seen ends the first process, P3 cannot identify the workers. After such
//!   an *abort*, no process counts as a daemon. ([`interruptions`])
//! - **P5.** A command gets signals as it would without `lockctl`. So `lockctl` forwards them only to the first
//!   process, except for SIGINT, SIGQUIT and a hangup, which go to its group ([`forwarding`]). After the end of that
//!   process, the group gets all signals, and `lockctl` passes SIGTERM on to those that it has missed. It adds no
//!   second SIGTERM, not even for P1 or P2, because many programs then skip their cleanup. ([`sigterms`])
//! - **P6.** A terminal signal that makes the command fail also reaches the caller of `lockctl`. If the command dies by
//!   Ctrl-C, so does `lockctl`, because bash stops a script only then. ([`interruptions`])
//! - **P7.** The processes that linger after a successful first process count as its work, unless `--linger` is given.
//!   The run fails if `lockctl` terminates them, or gets a signal while it waits for them. As an exception to P5,
//!   SIGTERM is held back until the linger time is over. If a signal has reached the whole group while the first
//!   process ran, that process's exit code decides, even if the signal has killed a worker. ([`linger`],
//!   [`interruptions`])

pub(super) mod countdown;
pub(super) mod daemons;
pub(super) mod forwarding;
pub(super) mod interruptions;
mod linger;
pub(super) mod schedule;
pub(super) mod sigterms;
