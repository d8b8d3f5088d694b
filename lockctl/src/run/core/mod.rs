//! The rules for a command and its processes, implemented as a core without I/O or clocks.
//!
//! A script behaves as it does under `flock`, except where the lock requires otherwise. `tests/flock` compares the two.
//!
//! # Which processes belong to a command
//!
//! The *first process* is the one that `lockctl` starts, and it leads a process group. **A command consists of its
//! first process and all descendants of that process.** The kernel forgets a process's ancestry once its parent has
//! exited, so a *search* for the command's processes accepts any of these *proofs of descent*:
//!
//! | proof | the process |
//! |---|---|
//! | group | is in the process group of the first process |
//! | run id | has the command's run id in its environment, and is in the session of `lockctl` |
//! | parent | has a parent that belongs to the command, in any session, as under `su` |
//! | adoption | has lost its parent, so that the kernel has made it a child of `lockctl` |
//! | known group | is in a group or session that a process of the command has created |
//!
//! These processes are excluded:
//!
//! - The children that `lockctl` inherited from its caller, and other orphans that do not come from the command.
//! - Another user's orphan that has no other proof. `lockctl` cannot kill it, so it would keep the lock forever.
//! - The background process of `lockctl acquire`, because it may hold its lock for another process.
//! - `lockctl`'s helpers, such as a watchdog. A search marks them, so that no run waits for them or pauses them.
//!
//! `platform::find` is the full search. The other searches only use some of the proofs:
//!
//! | search | proofs |
//! |---|---|
//! | by the watchdog, after `lockctl` has died | all but adoption |
//! | `platform::find_quickly`, while the first process runs | group or adoption for a child of `lockctl`, then parent |
//! | for the processes that `/proc` hides | parent, adoption |
//! | on other systems than Linux | group |
//!
//! Most commands leave no process behind. `platform::has_left_nothing` detects this case, which saves the final search.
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
//! - A process hidden by the `hidepid` option of `/proc` cannot be paused, so the command is terminated as if there
//!   were no outage grace period.
//!
//! # Rules
//!
//! A *terminal signal* comes from the terminal, as for Ctrl-C or a hangup.
//!
//! - **P1.** None of the command's processes runs after the lease has expired (L22). Before then, they all get SIGTERM
//!   and then SIGKILL or, with an outage grace period, are paused. This includes daemons. Reaching the maximum hold
//!   time also terminates the command, but spares the daemons if the first process has already succeeded.
//!   ([`countdown`])
//! - **P2.** Only daemons keep running after the release. Once the first process has exited, the others *linger* under
//!   the lock for a limited time: by default, an hour after a success, and 5 s after a failure or a stop signal. The
//!   *leftovers* then get SIGTERM, followed by SIGKILL after the grace period. ([`linger`], [`countdown`])
//! - **P3.** A signal never turns a worker into a daemon. It can kill a wrapper such as `su`, so a session that still
//!   has its parent when a signal arrives never counts as a daemon. ([`daemons`])
//! - **P4.** If the first process is killed by a signal that `lockctl` has not seen, P3 cannot identify the workers.
//!   After such an *abort*, no process counts as a daemon. ([`interruptions`])
//! - **P5.** A command receives signals as it would without `lockctl`, so they are only forwarded to the first process,
//!   except for SIGINT, SIGQUIT and a hangup, which go to its group ([`forwarding`]). After that process has exited,
//!   the group gets all signals, and `lockctl` passes SIGTERM on to the processes that missed it. It never adds a
//!   second SIGTERM, not even for P1 or P2, because that makes many applications skip their cleanup. ([`sigterms`])
//! - **P6.** A terminal signal that makes the command fail also reaches `lockctl`'s caller. If the command is killed by
//!   Ctrl-C, so is `lockctl`, because only then does bash stop a script. ([`interruptions`])
//! - **P7.** The processes that linger after a successful first process count as its work, unless `--linger` is given.
//!   The run fails if `lockctl` terminates them, or receives a signal while waiting for them. As an exception to P5,
//!   SIGTERM is held back until the linger time is over. If a signal reached the whole group while the first process
//!   was running, that process's exit code decides the result, even if the signal killed a worker. ([`linger`],
//!   [`interruptions`])

pub(super) mod countdown;
pub(super) mod daemons;
pub(super) mod forwarding;
pub(super) mod interruptions;
mod linger;
pub(super) mod schedule;
pub(super) mod sigterms;
