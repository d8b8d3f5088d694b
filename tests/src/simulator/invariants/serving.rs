//! A member that starts serving is the primary of its view, serves in only one run of its process, and holds everything
//! committed.

use std::collections::BTreeSet;

use rsm::{Identity, View, Viewstamp};

use super::{Check, Invariants, Run, Violation};
use crate::simulator::image::Image;

impl Invariants {
    /// Checks a member that starts serving.
    pub(crate) fn check_new_primary(
        &mut self,
        who: Identity,
        run: Run,
        entered: Option<&View>,
        log: &Image,
        executed: u64,
    ) -> Check {
        let wrong = |rule, what: String| Err(Violation::new(rule, format!("member {}: {what}", who.member)));
        let Some(view) = entered.filter(|view| view.primary == who.member) else {
            return wrong("only the primary of a view serves", "it is not the primary".to_owned());
        };
        if self.primaries.insert(view.number, (who.member, run)).is_some_and(|server| server != (who.member, run)) {
            return wrong("a restarted primary never resumes its view", format!("view {}", view.number));
        }
        let covered = log.snapshot.as_ref().map_or(0, |image| image.viewstamp.op);
        let held: BTreeSet<Viewstamp> = log.entries.iter().map(|entry| entry.viewstamp).collect();
        let missing = |viewstamp: &&Viewstamp| viewstamp.view <= view.number && !held.contains(viewstamp);
        if let Some(missing) = self.ledger.committed_above(covered).iter().find(missing) {
            return wrong("a new primary holds everything committed", format!("{missing} is missing"));
        }
        let barrier = self.ledger.barrier(view.number);
        if barrier.is_none_or(|barrier| executed < barrier.op || !self.ledger.is_committed(barrier)) {
            return wrong("a primary serves only after its barrier", format!("{barrier:?}, executed {executed}"));
        }
        if self.last_primary.replace(who.member).is_some_and(|last| last != who.member) {
            self.counters.hit("failovers");
        }
        Ok(())
    }

    /// Whether any member has ever served.
    pub(crate) fn has_served(&self) -> bool {
        self.last_primary.is_some()
    }
}
