//! The model of forced releases.

use lock_protocol::{ForceRelease, ForcedGrant, LockName, SessionId};

use super::reference::{Model, ModelEntry, ModelForced, cap_us};
use crate::core::machine::Reply;
use crate::core::machine::force::{AWAITING_DELAY_REASON, AWAITING_RECOVERY_REASON};

impl Model {
    pub(super) fn force(&mut self, force: &ForceRelease) -> Reply {
        if let Some(retained) = self.retained_grant(&force.name, force.token) {
            let waits =
                self.session(retained.session).retained.as_ref().is_some_and(|retained| retained.recovery.is_some());
            return Reply::Refused(if waits { AWAITING_RECOVERY_REASON } else { AWAITING_DELAY_REASON }.into());
        }
        let is_meant =
            |held: &&ModelEntry| held.name == force.name && held.token == force.token.0 && self.is_live(held.session);
        let mut grants: Vec<ModelEntry> = self.held.iter().filter(is_meant).cloned().collect();
        grants.sort_by_key(|grant| grant.session);
        for grant in &grants {
            if self.forced(grant.session, &grant.name).is_none() {
                let lease_us = self.session(grant.session).lease_us;
                let until_us = self.now_us + lease_us + cap_us(lease_us);
                self.forced.push(ModelForced { grant: grant.clone(), until_us, blocked: true });
            }
        }
        let mut ended = Vec::new();
        for grant in grants {
            if force.now {
                self.unblock(grant.session, &grant.name);
            }
            let forced = self.forced(grant.session, &grant.name).expect("forced above");
            let withheld_ms = forced.blocked.then(|| forced.until_us.saturating_sub(self.now_us) / 1000);
            ended.push(ForcedGrant { session: SessionId(grant.session), withheld_ms });
        }
        Reply::Forced(ended)
    }

    pub(super) fn forced(&self, session: u64, name: &LockName) -> Option<ModelForced> {
        let is_it = |forced: &&ModelForced| forced.grant.session == session && forced.grant.name == *name;
        self.forced.iter().find(is_it).cloned()
    }

    pub(super) fn unblock(&mut self, session: u64, name: &LockName) {
        let is_it = |forced: &&mut ModelForced| forced.grant.session == session && forced.grant.name == *name;
        if let Some(forced) = self.forced.iter_mut().find(is_it).filter(|forced| forced.blocked) {
            forced.blocked = false;
            self.drop_held(session, name);
        }
    }

    pub(super) fn confirm(&mut self, session: u64, name: &LockName) {
        self.forced.retain(|forced| forced.grant.session != session || forced.grant.name != *name);
    }
}
