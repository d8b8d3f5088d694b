//! Distinguishes daemons from workers whose wrapper has exited (P3). Times are measured from the start of the command.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rustix::process::{Pid, RawPid};

use crate::platform::command_processes::Descendant;

/// The longest delay that we expect between a signal and `lockctl` acting on it.
const SIGNAL_LATENCY: Duration = Duration::from_millis(200);

/// What is known about a command's Unix sessions.
#[derive(Debug, Default)]
pub(crate) struct Daemons {
    /// Sessions that still had their parent when a signal arrived.
    workers: BTreeSet<RawPid>,
    /// Sessions that were not daemons at the last search.
    last_workers: BTreeSet<RawPid>,
    /// For each session, when a search first found it without a parent.
    detached_at: BTreeMap<RawPid, Duration>,
}

impl Daemons {
    /// Whether the process is a daemon.
    pub(crate) fn contains(&self, process: &Descendant) -> bool {
        detached_session(process).is_some_and(|session| !self.workers.contains(&session))
    }

    /// Records the processes that a search found.
    pub(crate) fn on_search(&mut self, now: Duration, all: &[Descendant]) {
        let since = |session| (session, self.detached_at.get(&session).copied().unwrap_or(now));
        self.detached_at = all.iter().filter_map(detached_session).map(since).collect();
        self.last_workers = sessions(all.iter().filter(|it| !self.contains(it)));
    }

    /// Call this just before `lockctl` sends a signal of its own.
    pub(crate) fn before_signal(&mut self, all: &[Descendant]) {
        self.workers = sessions(all.iter().filter(|it| !self.contains(it)));
        debug_assert!(self.are_attached_sessions_workers(all), "P3: a signal turns no worker into a daemon");
    }

    /// Handles a signal from outside. A terminal or systemd also signals the wrappers, which may have exited already,
    /// so only earlier searches can prove that something is a daemon. `not_before`, if known, is a time at which the
    /// signal had definitely not arrived yet.
    pub(crate) fn after_signal(&mut self, now: Duration, not_before: Option<Duration>, all: &[Descendant]) {
        let earliest = now.saturating_sub(SIGNAL_LATENCY).min(not_before.unwrap_or(now));
        self.workers = sessions(all.iter().filter(|it| !self.was_daemon_at(it, earliest)));
        // A search can miss a process just as its parent exits.
        self.workers.extend(&self.last_workers);
        debug_assert!(self.are_attached_sessions_workers(all), "P3: a signal turns no worker into a daemon");
    }

    /// Whether every session that still has its parent is recorded as a worker session.
    fn are_attached_sessions_workers(&self, all: &[Descendant]) -> bool {
        sessions(all.iter().filter(|it| it.detached_with.is_none())).is_subset(&self.workers)
    }

    /// Whether the process is a daemon whose session a search had found without a parent by this `time`.
    fn was_daemon_at(&self, process: &Descendant, time: Duration) -> bool {
        let Some(session) = detached_session(process) else { return false };
        let Some(&detached_at) = self.detached_at.get(&session) else { return false };
        self.contains(process) && detached_at <= time
    }
}

fn detached_session(process: &Descendant) -> Option<RawPid> {
    process.detached_with.map(Pid::as_raw_pid)
}

fn sessions<'a>(processes: impl Iterator<Item = &'a Descendant>) -> BTreeSet<RawPid> {
    processes.filter_map(|it| it.process.session).map(Pid::as_raw_pid).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(id: RawPid, is_detached: bool) -> Descendant {
        let mut it = Descendant::example(id, 1, id);
        it.process.session = Pid::from_raw(id);
        let detached_with = if is_detached { it.process.session } else { None };
        Descendant { detached_with, ..it }
    }

    #[test]
    fn p3_only_a_session_that_still_has_its_parent_when_signalled_stays_a_worker() {
        let mut daemons = Daemons::default();
        daemons.before_signal(&[session(2, true), session(3, false)]);
        daemons.before_signal(&[session(2, true), session(3, true)]);
        assert_eq!([2, 3, 4].map(|id| daemons.contains(&session(id, true))), [true, false, true]);
    }

    #[test]
    fn p3_a_worker_missed_by_the_search_at_signal_time_stays_a_worker() {
        let mut daemons = Daemons::default();
        daemons.on_search(Duration::ZERO, &[session(2, false)]);
        daemons.after_signal(SIGNAL_LATENCY, None, &[]);
        assert!(!daemons.contains(&session(2, true)));
    }

    #[test]
    fn p3_a_session_that_detaches_just_before_a_signal_from_outside_is_a_worker() {
        for (now, not_before) in [(SIGNAL_LATENCY, None), (SIGNAL_LATENCY * 9, Some(Duration::ZERO))] {
            let mut daemons = Daemons::default();
            let all = [2, 3, 4].map(|id| session(id, true));
            daemons.on_search(Duration::ZERO, &all[..1]);
            daemons.on_search(SIGNAL_LATENCY / 2, &all[..2]);
            daemons.after_signal(now, not_before, &all);
            assert_eq!(all.map(|it| daemons.contains(&it)), [true, false, false]);
        }
    }
}
