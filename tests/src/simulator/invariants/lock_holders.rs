//! A lock has either one exclusive holder or several shared ones. This holds both in the lock table and for the
//! clients' valid guards in true time. No guard is valid after its session has ended.

use lock_client::cores::GuardKey;
use lock_protocol::{LockName, Mode, Query, QueryAnswer, SessionId};

use super::lock_truth::CommittedOp;
use super::{Check, Invariants, Violation};
use crate::simulator::workload::locks::users::User;
use crate::simulator::world::World;

impl Invariants {
    /// Checks the holders in the lock table.
    pub(super) fn holders_agree(&self, seen: &CommittedOp<'_>, name: &LockName) -> Check {
        let QueryAnswer::Inspect(entry) = seen.machine.on_read(&Query::Inspect { name: name.clone() }) else {
            return Ok(());
        };
        if entry.holders.len() > 1 && entry.holders.iter().any(|holder| holder.mode == Mode::Exclusive) {
            return Err(Violation::new("a lock has at most one exclusive holder", format!("{entry:?}")));
        }
        Ok(())
    }
}

impl World {
    /// The guards of a lock that are currently valid by their own client's clock, as (client, user, grant). Grants that
    /// an operator ended without waiting are excluded, because then only the fencing token protects the resource.
    fn valid_guards<'a>(&'a self, name: &'a LockName) -> impl Iterator<Item = (usize, usize, GuardKey)> + 'a {
        self.locks.clients.iter().enumerate().flat_map(move |(client, it)| {
            let clocks = it.clock.read(self.now);
            let session = it.opened().map(|opened| &opened.session);
            it.users.iter().enumerate().filter_map(move |(user, state)| {
                let (_, grant) = state.guards().find(|(held, _)| *held == name)?;
                let session = session?;
                let valid = !session.valid_for(name, grant, clocks).is_zero();
                let voided = self.invariants.locks.held_grants.is_voided(session.id(), name, grant.token);
                (valid && !voided).then_some((client, user, grant))
            })
        })
    }

    /// Checks that an exclusive guard is the only guard. Call this whenever a guard is created or may have become
    /// valid.
    pub(crate) fn check_guards(&self, name: &LockName) -> Check {
        let mut exclusive = None;
        let mut count = 0;
        for guard in self.valid_guards(name) {
            count += 1;
            if guard.2.mode == Mode::Exclusive {
                exclusive = Some(guard);
            }
        }
        if count > 1 && exclusive.is_some() {
            let guards: Vec<_> = self.valid_guards(name).collect();
            let detail = format!("{name}: (client, user, guard) {guards:?} are valid at once");
            return Err(Violation::new("an exclusive guard is alone", detail));
        }
        Ok(())
    }

    /// The same check for all of a client's locks.
    pub(crate) fn check_guards_of(&self, client: usize) -> Check {
        let mut held = self.locks.clients[client].users.iter().flat_map(User::guards);
        held.try_for_each(|(name, _)| self.check_guards(name))
    }

    /// Checks that sessions that have just ended in the log have no valid guards.
    pub(crate) fn check_ended_sessions(&mut self) -> Check {
        self.note_ended_grants();
        for session in std::mem::take(&mut self.invariants.locks.ended) {
            self.check_no_valid_guard(session)?;
            self.note_session_ended(session);
        }
        Ok(())
    }

    fn check_no_valid_guard(&self, session: SessionId) -> Check {
        let Some(client) = self.locks.clients.iter().position(|client| client.session() == Some(session)) else {
            return Ok(());
        };
        for name in &self.locks.names {
            if let Some((_, user, grant)) = self.valid_guards(name).find(|(holder, ..)| *holder == client) {
                let detail =
                    format!("session {session} has ended; user {user} of client {client} has {name}: {grant:?}");
                return Err(Violation::new("no guard is valid after the end of its session", detail));
            }
        }
        Ok(())
    }
}
