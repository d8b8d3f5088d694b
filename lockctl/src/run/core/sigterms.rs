//! Decides which processes get SIGTERM from `lockctl` (P5).

use std::collections::{BTreeMap, BTreeSet};

use rustix::process::RawPid;

use crate::platform::command_processes::{Descendant, Kind};

/// The processes that have got a forwarded SIGTERM, by number and start time.
#[derive(Debug, Default)]
pub(crate) struct Sigterms(BTreeSet<(RawPid, u64)>);

impl Sigterms {
    pub(crate) fn on_forwarded<'a>(&mut self, group: impl Iterator<Item = &'a Descendant>) {
        self.0.extend(group.map(identity));
    }

    /// Selects the processes that need SIGTERM. `all` lists parents first.
    ///
    /// With `spares_cleanup`, it skips the programs that a process has started in its group after its own SIGTERM, and
    /// leaves the command of a nested run to that run.
    pub(crate) fn select<'a>(&self, all: &'a [Descendant], spares_cleanup: bool) -> Vec<&'a Descendant> {
        let (mut selected, mut ending) = (Vec::new(), BTreeMap::new());
        for it in all {
            let ending_parent = it.process.parent.and_then(|parent| ending.get(&parent.as_raw_pid()));
            let is_cleanup = ending_parent.is_some_and(|group| *group == it.process.group || it.kind.is_nested());
            if self.0.contains(&identity(it)) || spares_cleanup && is_cleanup {
                ending.insert(it.process.id.as_raw_pid(), it.process.group);
            } else if it.kind != Kind::NestedGroup {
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
    fn p5_sigterm_goes_only_to_processes_that_get_no_other() {
        let [script, cleanup, other_group, orphan, nested] = [(2, 1, 2), (3, 2, 2), (4, 2, 4), (5, 1, 2), (6, 5, 6)]
            .map(|(id, parent, group)| Descendant::example(id, parent, group));
        let mut sigterms = Sigterms::default();
        sigterms.on_forwarded([&script].into_iter());
        let all = [script, cleanup, other_group, orphan, Descendant { kind: Kind::NestedGroup, ..nested }];
        let selected = |spares| sigterms.select(&all, spares).into_iter().map(|it| identity(it).0).collect::<Vec<_>>();
        assert_eq!((selected(true), selected(false)), (vec![4, 5], vec![3, 4, 5]));
    }
}
