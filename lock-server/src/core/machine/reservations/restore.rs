//! Carries reservations over into a restored cluster (L44).

use lock_protocol::{FencingToken, Open, Resource};

use crate::core::machine::Machine;
use crate::core::machine::limits::PERMIT_ENTRIES;
use crate::core::machine::semaphores::Permit;
use crate::core::machine::sessions::Session;

impl Machine {
    /// Copies the old cluster's reservations, keeping their ids. Each uses up one op number as its new token. Holders
    /// cannot extend their reservations during the waiting period, so every reservation is extended by that much.
    pub(in crate::core::machine) fn adopt_reservations(&mut self, old: &Machine) {
        let wait_us = self.opens_from_us.saturating_sub(self.time.0);
        for (id, session) in old.sessions.iter().filter(|(_, session)| !session.dead && !session.is_evicted) {
            let Some(stored) = session.reservation() else { continue };
            self.applied_op += 1;
            let open = Open { nonce: 0, lease_ms: 0, identity: session.identity.clone() };
            let copy = Session {
                lease: session.lease,
                deadline_us: session.deadline_us.saturating_add(wait_us),
                is_parking: true,
                participation: session.participation.clone(),
                ..Session::new(self.applied_op, self.time, open, session.owner.clone())
            };
            self.sessions.insert(id, copy);
            self.sessions.index_participant(id);
            if let Resource::Lock(name) = &stored.resource {
                self.grant_free_lock(id, name);
            }
            for (_, permit) in old.permits_in(id, stored.resource.name()) {
                self.sessions.charge(id, PERMIT_ENTRIES);
                self.semaphores.insert(
                    FencingToken(self.applied_op),
                    Permit { last_changed_op: self.applied_op, ..permit.clone() },
                );
            }
        }
    }
}
