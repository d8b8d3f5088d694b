//! Query answers match the state. A page lists each lock once, in order and without gaps, with its
//! holders and waiters.

use lock_protocol::{ForcedGrant, LockEntry, LockName, Query, QueryAnswer, SessionId};

use super::lock_truth::CommittedOp;
use super::{Check, Invariants, Violation};

impl Invariants {
    pub(super) fn query_answered(&mut self, seen: &CommittedOp<'_>, query: &Query, answer: &QueryAnswer) -> Check {
        let is_right = match (query, answer) {
            (Query::Locks { prefix, after, limit }, QueryAnswer::Locks { entries, more }) => {
                self.counters.add("entries on pages", entries.len() as u64);
                self.is_correct_page(prefix, after.as_ref(), *limit, entries, *more)
            }
            (Query::Inspect { name }, QueryAnswer::Inspect(entry)) => {
                entry.name == *name && self.is_correct_entry(entry)
            }
            (Query::Forced { name }, QueryAnswer::Forced(forced)) => self.forced_grants_match(name, forced),
            (Query::Kept { after, limit }, QueryAnswer::Kept { entries, more }) => {
                self.is_correct_dead_sessions_page(*after, *limit, entries, *more)
            }
            _ => false,
        };
        if is_right {
            return Ok(());
        }
        let detail = format!("op {}: {query:?} is answered {answer:?}", seen.op);
        Err(Violation::new("query answers match the state", detail))
    }

    /// Locks of dead sessions may be listed until they are swept.
    fn is_correct_page(
        &self,
        prefix: &str,
        after: Option<&LockName>,
        limit: u32,
        entries: &[LockEntry],
        more: bool,
    ) -> bool {
        let ascends = entries.is_sorted_by(|one, next| one.name < next.name);
        let fits = |name: &LockName| name.as_str().starts_with(prefix) && after.is_none_or(|after| name > after);
        let is_left_out = |name: &LockName| !entries.iter().any(|entry| entry.name == *name);
        let is_covered = |name: &LockName| !more || entries.last().is_some_and(|last| *name <= last.name);
        let mut known = self.locks.held_grants.held.keys().filter(|name| fits(name) && is_covered(name));
        ascends
            && entries.len() <= limit.max(1) as usize
            && entries.iter().all(|entry| fits(&entry.name) && self.is_correct_entry(entry))
            && !known.any(is_left_out)
    }

    fn is_correct_entry(&self, entry: &LockEntry) -> bool {
        let lives = |session: &SessionId| self.locks.sessions.contains_key(session);
        let holders = entry.holders.iter().filter(|holder| lives(&holder.session));
        let mut shown: Vec<_> = holders.map(|holder| (holder.session, holder.token, holder.mode)).collect();
        shown.sort_by_key(|(session, ..)| *session);
        let held = self.locks.held_grants.held.get(&entry.name).into_iter().flatten();
        let waiters = entry.waiters.iter().map(|waiter| waiter.session).filter(lives);
        let queue = self.locks.queues.get(&entry.name).into_iter().flatten();
        shown.into_iter().eq(held.map(|(session, held_grant)| (*session, held_grant.token, held_grant.mode)))
            && waiters.eq(queue.map(|waiting| waiting.session))
    }

    fn forced_grants_match(&self, name: &LockName, forced: &[ForcedGrant]) -> bool {
        let held = self.locks.held_grants.held.get(name).into_iter().flatten();
        let withheld =
            held.filter(|(_, held_grant)| held_grant.withheld_until_us.is_some()).map(|(session, _)| *session);
        withheld.eq(forced.iter().map(|held_grant| held_grant.session))
            && forced.iter().all(|it| it.withheld_ms.is_some())
    }
}
