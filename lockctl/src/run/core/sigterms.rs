//! Decides which processes get SIGTERM from `lockctl` (P5).

use std::collections::{BTreeMap, BTreeSet};

use rustix::process::{Pid, RawPid};

use crate::platform::command_processes::{Descendant, Kind};

/// The processes to which `lockctl` forwards a signal.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Recipients {
    Group(Pid),
    Process(Pid),
}

impl Recipients {
    fn include(self, it: &Descendant) -> bool {
        match self {
            Recipients::Group(group) => it.process.group == Some(group),
            Recipients::Process(id) => it.process.id == id,
        }
    }
}

/// Processes are identified by pid and start time.
#[derive(Debug, Default)]
pub(crate) struct Sigterms {
    /// Processes that have received SIGTERM.
    reached: BTreeSet<(RawPid, u64)>,
    /// Processes that were not among the recipients when `lockctl` forwarded SIGTERM.
    missed: BTreeSet<(RawPid, u64)>,
}

impl Sigterms {
    pub(crate) fn on_forwarded(&mut self, all: &[Descendant], recipients: Recipients) {
        for it in all {
            let set = if recipients.include(it) { &mut self.reached } else { &mut self.missed };
            set.insert(identity(it));
        }
    }

    /// Records that the most recently selected processes have been sent SIGTERM.
    pub(crate) fn on_sent(&mut self, processes: &[&Descendant]) {
        debug_assert!(
            processes.iter().all(|it| !self.reached.contains(&identity(it))),
            "P5: lockctl adds no second SIGTERM"
        );
        self.reached.extend(processes.iter().copied().map(identity));
    }

    /// Selects the processes that a forwarded SIGTERM missed, along with their descendants. Skips those below a process
    /// that did receive it, because that process can pass it on, as `sudo` does. `all` lists parents first.
    pub(crate) fn select_missed<'a>(&self, all: &'a [Descendant]) -> Vec<&'a Descendant> {
        let mut selected = Vec::new();
        let mut decisions: BTreeMap<RawPid, bool> = BTreeMap::new();
        for it in all {
            let parent_decision = it.process.parent.and_then(|parent| decisions.get(&parent.as_raw_pid()));
            let is_missed = match parent_decision {
                Some(&is_parent_selected) => is_parent_selected,
                None => self.missed.contains(&identity(it)),
            };
            // A nested `lockctl run` passes the signal on to its own command.
            let is_selected = is_missed && !self.reached.contains(&identity(it)) && !it.kind.is_nested();
            decisions.insert(it.process.id.as_raw_pid(), is_selected);
            if is_selected {
                selected.push(it);
            }
        }
        selected
    }

    /// Selects the processes that need SIGTERM. `all` lists parents first.
    ///
    /// With `spares_cleanup`, it skips the children that a process started in its group after receiving SIGTERM, and
    /// leaves a nested run's command to that run.
    pub(crate) fn select<'a>(&self, all: &'a [Descendant], spares_cleanup: bool) -> Vec<&'a Descendant> {
        let mut selected = Vec::new();
        // The processes that have received SIGTERM or are cleaning up after it, each with its process group.
        let mut ending: BTreeMap<RawPid, Option<Pid>> = BTreeMap::new();
        for it in all {
            let group_of_ending_parent = it.process.parent.and_then(|parent| ending.get(&parent.as_raw_pid()));
            let is_cleanup = match group_of_ending_parent {
                Some(&group) => group == it.process.group || it.kind.is_nested(),
                None => false,
            };
            // Many applications skip their cleanup after a second SIGTERM (P5).
            let has_sigterm = self.reached.contains(&identity(it));
            if has_sigterm || (spares_cleanup && is_cleanup) {
                ending.insert(it.process.id.as_raw_pid(), it.process.group);
                continue;
            }

            // A nested `lockctl run` forwards its own SIGTERM to this group.
            if it.kind != Kind::NestedGroup {
                selected.push(it);
            }
        }
        selected
    }
}

fn identity(it: &Descendant) -> (RawPid, u64) {
    (it.process.id.as_raw_pid(), it.process.started)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p5_a_worker_in_another_group_gets_sigterm_once_after_its_wrapper_exits() {
        let all = [Descendant::example(2, 1, 2), Descendant::example(3, 2, 3), Descendant::example(4, 3, 3)];
        let mut sigterms = Sigterms::default();
        sigterms.on_forwarded(&all[..2], Recipients::Group(all[0].process.id));
        let selected = sigterms.select_missed(&all[1..]);
        assert_eq!((sigterms.select_missed(&all).len(), selected.len()), (0, 2));
        sigterms.on_sent(&selected);
        assert!(sigterms.select_missed(&all[1..]).is_empty());
    }

    #[test]
    fn p5_sigterm_goes_only_to_processes_that_would_not_otherwise_get_it() {
        let [script, cleanup, other_group, orphan, nested] = [(2, 1, 2), (3, 2, 2), (4, 2, 4), (5, 1, 2), (6, 5, 6)]
            .map(|(id, parent, group)| Descendant::example(id, parent, group));
        let mut sigterms = Sigterms::default();
        sigterms.on_sent(&[&script]);
        let all = [script, cleanup, other_group, orphan, Descendant { kind: Kind::NestedGroup, ..nested }];
        let selected = |spares| sigterms.select(&all, spares).into_iter().map(|it| identity(it).0).collect::<Vec<_>>();
        assert_eq!((selected(true), selected(false)), (vec![4, 5], vec![3, 4, 5]));
    }
}
