//! The messages that `lockctl` prints about its command's processes.

use std::collections::{BTreeMap, BTreeSet};

use lock_client::{Loss, Tls};
use serde::Serialize;

use crate::cluster::expiry::client_expired_message;
use crate::cluster::held_locks::HeldLocks;
use crate::options::arguments::Common;
use crate::output::say;
use crate::output::text::lock_name;
use crate::platform::command_processes::Descendant;
use crate::run::core::countdown::Cause;
use crate::run::core::schedule::KILL_MARGIN;

const OTHER_USER: &str = "the command runs as another user, so lockctl cannot signal it, and it may continue after the \
    lock is lost; put sudo before lockctl, not in the command";
pub(super) const SURVIVORS: &str = "some of the command's processes survived SIGKILL, because they run as another user \
    or are stuck in the kernel; lockctl keeps the lock as long as its lease can be renewed";
pub(super) const SURVIVORS_LEFT: &str =
    "the lock is lost, but some of the command's processes are still running; another client may now hold the lock";
pub(super) const NO_PAUSE: &str =
    "one of the command's processes cannot be paused, for example because it runs as another user or /proc hides it";
pub(super) const NO_TERMINAL: &str = "the command is stopped because it needs the terminal; bring lockctl to the \
     foreground ('fg'), or redirect the command's input and output";
pub(super) const TERMINAL_KEPT_BY_SUDO: &str = "the command is stopped because it needs the terminal, which sudo does not \
     hand over in a pipeline or in the background; press Ctrl-C, then run sudo in the foreground with any pipe \
     inside it: sudo sh -c 'lockctl run ... | tee log'";
const OUTAGE_REMEDY: &str = "; to survive a longer outage, raise --outage-grace or --lease";
pub(super) const WITHOUT_TERMINAL: &str =
    "the command is stopped because it needs the terminal; redirect its input and output";
pub(super) const NOT_SUSPENDED: &str = "the command cannot be suspended while it holds a lock, so it keeps running";
pub(super) const SIGNAL_WAITS: &str =
    "the command is paused, and will receive the signal when it resumes; SIGTERM ends the pause within 5 s";
const PAUSED: &str = "the lease could not be renewed, so the command is paused until the cluster confirms its lock";

/// A signal that `lockctl` sent to terminate a process, as listed by `--json`.
#[derive(Debug, Serialize)]
pub(super) struct SentSignal {
    pid: i32,
    name: String,
    signal: &'static str,
}

/// The reports of one run.
#[derive(Debug, Default)]
pub(super) struct Reports {
    /// With `--json`, only the final report lists the leftovers.
    is_json: bool,
    tls: Option<Tls>,
    reported: BTreeSet<&'static str>,
    pub(super) sent_signals: Vec<SentSignal>,
    /// Whether the run has failed under P7.
    pub(super) is_unfinished: bool,
}

impl Reports {
    pub(super) fn new(common: &Common) -> Self {
        Reports { is_json: common.json, tls: common.tls.clone(), ..Reports::default() }
    }

    pub(super) fn report_once(&mut self, line: &'static str) {
        if self.reported.insert(line) {
            say(line);
        }
    }

    pub(super) fn report_paused(&self) {
        match self.tls.as_ref().and_then(client_expired_message) {
            Some(expiry) => say(&format!("{PAUSED}; {expiry}")),
            None => say(PAUSED),
        }
    }

    pub(super) fn report_lingering(&self, processes: &[Descendant]) {
        if !processes.is_empty() {
            say(&format!(
                "the command has exited, but left {} running; keeping the lock and waiting up to 1 h. To avoid \
                 the wait, start daemons with 'setsid -f PROGRAM >/dev/null 2>&1', or use --linger 0 to terminate \
                 leftover processes without failing the run",
                names(processes)
            ));
        }
    }

    pub(super) fn report_unfinished(&mut self) {
        self.is_unfinished = true;
        if !self.is_json {
            say("the run failed, because some of the command's processes were terminated before they had finished");
        }
    }

    pub(super) fn report_sigterm(&mut self, cause: Cause, includes_daemons: bool, processes: &[&Descendant]) {
        let (reason, remedy) = match cause {
            Cause::Leftovers if includes_daemons => (
                "the command was aborted by a timeout or signal, so its daemons must stop too",
                "; to keep a daemon running, start it with a service manager",
            ),
            Cause::Leftovers => (
                "the command left processes running",
                "; raise --linger to let them finish, or start daemons with 'setsid -f PROGRAM >/dev/null 2>&1'",
            ),
            Cause::MaxHold => ("--max-hold has expired", ""),
            Cause::Lease | Cause::PauseFailed | Cause::Sigterm => {
                ("the lease could not be renewed", " before the lock is lost")
            }
        };
        if processes.is_empty() && cause != Cause::Leftovers {
            say(&format!("{reason}: the command has already received SIGTERM"));
        }
        self.report_signal("SIGTERM", cause, processes, reason, remedy);
    }

    pub(super) fn missed_sigterm(&mut self, processes: &[&Descendant]) {
        self.report_signal("SIGTERM", Cause::Leftovers, processes, "the command exited after SIGTERM", "");
    }

    pub(super) fn report_sigkill(&mut self, cause: Cause, held: &HeldLocks, processes: &[&Descendant]) {
        let (reason, remedy) = match cause {
            Cause::Leftovers if held.valid_for() <= KILL_MARGIN => ("the command exited during an outage", ""),
            Cause::Leftovers => ("some processes outlived the command", "; raise --linger to let them finish"),
            _ if held.valid_for() > KILL_MARGIN => ("--grace has expired", ""),
            Cause::Sigterm => ("lockctl received SIGTERM while the command was paused", ""),
            Cause::MaxHold => ("--max-hold has expired", ""),
            Cause::Lease | Cause::PauseFailed => ("the lock is lost", ""),
        };
        self.report_signal("SIGKILL", cause, processes, reason, remedy);
    }

    /// Records for `--json` that these processes are being signalled, and tells the user.
    fn report_signal(
        &mut self,
        signal: &'static str,
        cause: Cause,
        processes: &[&Descendant],
        reason: &str,
        remedy: &str,
    ) {
        if processes.is_empty() {
            return;
        }
        // The signal does not reach another user's process.
        let reached: Vec<_> = processes.iter().copied().filter(|it| it.process.can_be_signalled()).collect();
        for it in &reached {
            self.sent_signals.push(SentSignal {
                pid: it.process.id.as_raw_pid(),
                name: it.process.name.clone(),
                signal,
            });
        }

        if reached.is_empty() {
            // This warning is about losing the lock, which is not why leftovers are terminated.
            if cause != Cause::Leftovers {
                self.report_once(OTHER_USER);
            }
            return;
        }
        let is_left_to_final_report = cause == Cause::Leftovers && self.is_json;
        if !is_left_to_final_report {
            say(&format!("{reason}: sent {signal} to {}{remedy}", names(reached)));
        }
    }

    /// A worker whose wrapper has failed looks like a daemon, so the user needs to be told about it.
    pub(super) fn daemons_after_failure(&self, daemons: &[Descendant]) {
        say(&format!("the run failed, and its daemons keep running without the lock: {}", names(daemons)));
    }

    /// Tells the user why the run counts as lost (status 76), with a remedy if the reason is an outage.
    ///
    /// `cause` is why `lockctl` terminated the command, or `None` if it exited by itself. `pauses` says whether an
    /// outage pauses the command, and `missed_renewal` whether a missed renewal paused or terminated it.
    pub(super) fn report_loss(&self, cause: Option<Cause>, held: &HeldLocks, pauses: bool, missed_renewal: bool) {
        let reason = self.loss_reason(cause, held);
        if !is_outage(cause, held.loss(), pauses, missed_renewal) {
            return say(reason);
        }

        // An expired certificate looks like an outage, but a longer grace period would not help.
        if let Some(expiry) = self.tls.as_ref().and_then(client_expired_message) {
            return say(&format!("{reason}; {expiry}"));
        }
        match held.last_refusal() {
            Some(refusal) => say(&format!("{reason}{OUTAGE_REMEDY}; {refusal}")),
            None => say(&format!("{reason}{OUTAGE_REMEDY}")),
        }
    }

    /// The first part of the message from [`Reports::report_loss`].
    fn loss_reason(&self, cause: Option<Cause>, held: &HeldLocks) -> &'static str {
        if cause == Some(Cause::MaxHold) && !held.is_lost() {
            return "the command ran longer than --max-hold";
        }
        if cause == Some(Cause::Sigterm) {
            return "lockctl received SIGTERM while the cluster was not responding, so it terminated the command";
        }
        // `lockctl` sent no signal because of the loss, or its signals did not reach the command.
        if cause.is_none() || self.reported.contains(OTHER_USER) {
            return "the lease expired before the command exited, so another client may have held the lock while it was \
                still running";
        }
        // The lock is still valid, either because the command exited within its grace period, or because a renewal
        // arrived after SIGTERM.
        if held.valid_for() > KILL_MARGIN {
            return "the lease was not renewed in time, so lockctl terminated the command";
        }
        "the lock was lost, so lockctl terminated the command"
    }
}

/// Whether a longer outage grace period or lease could have saved the run. See [`Reports::report_loss`] for the
/// arguments.
fn is_outage(cause: Option<Cause>, loss: Option<Loss>, pauses: bool, missed_renewal: bool) -> bool {
    if cause.is_some_and(|cause| cause != Cause::Lease) {
        return false;
    }
    match loss {
        Some(Loss::Forced) => false,
        // The cluster kept running without this client, so no grace period would have helped.
        Some(Loss::SessionLost) if pauses => false,
        Some(Loss::LeaseEnded) => true,
        _ => missed_renewal,
    }
}

/// For example "gzip (pid 7), sh (pid 5, 6)".
fn names<'a>(processes: impl IntoIterator<Item = &'a Descendant>) -> String {
    let mut ids: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for it in processes {
        ids.entry(&it.process.name).or_default().push(it.process.id.to_string());
    }
    ids.iter().map(|(name, ids)| format!("{} (pid {})", lock_name(name), ids.join(", "))).collect::<Vec<_>>().join(", ")
}
