//! A single op grants all the locks in a set. While a session is waiting for a set, it holds none of them.

use lock_protocol::{Command, LockName, LockSet, Mode, Outcome, RequestNumber, SessionId};

use super::lock_truth::{CommittedOp, Granted, Waiting};
use super::{Check, Invariants, Violation};

impl Invariants {
    /// Records that a session requested a set, which ends its earlier grants of those locks and its waits for them.
    pub(super) fn note_set(
        &mut self,
        seen: &CommittedOp<'_>,
        session: SessionId,
        acquire: RequestNumber,
        command: &Command,
        outcome: &Outcome,
        granted: &mut Vec<Granted>,
    ) -> Check {
        let Command::AcquireAll { set } = command else { return Ok(()) };
        let token = match outcome {
            Outcome::Granted { token, .. } if token.0 == seen.op => Some(*token),
            Outcome::Queued if !self.locks.sets.contains_key(&(session, acquire)) => None,
            _ => return Ok(()),
        };
        self.locks.sets.insert((session, acquire), set.clone());
        for (name, _) in set.iter() {
            self.locks.held_grants.note_not_held(session, name);
            let queue = self.locks.queues.get(name).into_iter().flatten();
            let waits = queue.filter(|waiting| waiting.session == session).map(|waiting| waiting.acquire);
            for acquire in waits.collect::<Vec<_>>() {
                self.locks.remove_from_all_queues(session, acquire);
            }
        }
        match token {
            Some(token) => {
                self.counters.hit("sets granted at once");
                let grants =
                    set.iter().map(|(name, mode)| Granted { session, acquire, name: name.clone(), token, mode });
                granted.extend(grants);
                Ok(())
            }
            None => {
                for (name, mode) in set.iter() {
                    let queue = self.locks.queues.entry(name.clone()).or_default();
                    queue.push(Waiting { session, acquire, mode, is_set: true });
                }
                self.waiting_set_holds_nothing(seen, session, set)
            }
        }
    }

    fn waiting_set_holds_nothing(&self, seen: &CommittedOp<'_>, session: SessionId, set: &LockSet) -> Check {
        match set.iter().find(|(name, _)| seen.machine.holders_of(name).contains(&session)) {
            Some((name, _)) => {
                let detail = format!("session {session} holds {name} and waits for {set:?}");
                Err(Violation::new("a waiting session holds no lock of its set", detail))
            }
            None => Ok(()),
        }
    }

    /// A grant for one lock in a set comes with grants for all of them. While a session is waiting for a set, it is not
    /// granted any of its locks individually.
    pub(super) fn sets_are_granted_atomically(&mut self, granted: &[Granted]) -> Check {
        for grant in granted {
            let queue = self.locks.queues.get(&grant.name).into_iter().flatten();
            if let Some(waiting) =
                queue.filter(|it| it.acquire != grant.acquire).find(|it| it.session == grant.session && it.is_set)
            {
                let detail = format!("{grant:?}, and {waiting:?}");
                return Err(Violation::new("a waiting session holds no lock of its set", detail));
            }
            let Some(set) = self.locks.sets.get(&(grant.session, grant.acquire)) else { continue };
            let is_of = |it: &&Granted| (it.session, it.acquire) == (grant.session, grant.acquire);
            let own = granted.iter().filter(is_of);
            let is_left_out =
                |(name, mode): (&LockName, Mode)| !own.clone().any(|it| it.name == *name && it.mode == mode);
            if let Some((name, mode)) = set.iter().find(|part| is_left_out(*part)) {
                let detail = format!("{grant:?}, and {name} ({mode:?}) of {set:?} is not");
                return Err(Violation::new("all locks of a set are granted by one op", detail));
            }
        }
        for grant in granted {
            self.locks.sets.remove(&(grant.session, grant.acquire));
        }
        Ok(())
    }
}
