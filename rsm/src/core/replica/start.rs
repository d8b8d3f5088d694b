//! Member startup: loading the stored state and choosing the first role.
//!
//! # Why it is safe
//!
//! A member starts from its snapshot's state, and executes later entries only once its view's primary says that they
//! are committed (S9). If the last view names it as primary, it entered that view in an earlier run and does not resume
//! it (S8). A store that belongs to another cluster, or whose parts are inconsistent, is rejected (S10).
//!
//! A restart changes neither which entries a member retains nor when it takes snapshots.

use std::sync::Arc;

use super::contacts::Contacts;
use super::election::Election;
use super::election_timeout::Pauses;
use super::execution::State;
use super::leaving::Leaving;
use super::pace::Pace;
use super::random::Random;
use super::records::Records;
use super::roles::{Backup, Bootstrapper, Role};
use super::snapshots::Snapshots;
use super::{OwnLog, Replica};
use crate::core::log::Log;
use crate::{Bootstrap, Entry, Identity, Kind, Micros, Settings, StateMachine, StoredState, View, Viewstamp};

/// The advice for a data directory whose contents are inconsistent.
const START_EMPTY_ADVICE: &str =
    "if the rest of the cluster is available, move the directory away and start the member with an empty one";

impl<M: StateMachine> Replica<M> {
    /// Creates a starting member's replica from the contents of its store. `seed` determines the random part of delays,
    /// and the id of a new cluster.
    ///
    /// # Errors
    /// Fails if the store does not match the settings or the state machine. The error is a one-line message that says
    /// what to do.
    pub fn new(
        settings: Settings,
        stored: StoredState,
        mut machine: M,
        seed: u64,
        now: Micros,
    ) -> Result<Self, String> {
        let StoredState { identity, control, snapshot, skipped, entries, dead_bytes } = stored;
        if let Some(config) = &control.config {
            reject_another_cluster(&settings.bootstrap, &config.last)?;
        }
        let mut executed = Viewstamp::default();
        let kind = settings.bootstrap.kind_of(identity.member);
        if let Some(view) = control.config.as_ref().map(|config| &config.last) {
            reject_another_kind(view, identity, kind)?;
        }
        if let Some(image) = &snapshot {
            // A witness keeps the snapshot only for others (S13).
            if kind == Kind::Replica {
                machine
                    .restore(&image.joined())
                    .map_err(|problem| format!("the snapshot is unusable ({problem}); {START_EMPTY_ADVICE}"))?;
            }
            executed = image.viewstamp;
        }
        let log = recovered_log(entries, executed)?;
        let mut log = OwnLog::new(log, skipped, executed);
        log.add_dead(dead_bytes);
        let records = Records::new(now, control.clone());
        let mut replica = Replica {
            identity,
            kind,
            random: Random::new(seed),
            role: Role::Outsider { asked_at: None, rejection_reason: None },
            bootstrap_view: control.bootstrap_view,
            may_bootstrap: true,
            bootstrap_deferred: None,
            paxos: control.config.map(|config| paxos::Node::new(identity.member.0, identity.incarnation.0, config)),
            listed_in: None,
            has_met_fork: false,
            contacts: Contacts::default(),
            election: Election::new(now),
            pace: Pace::default(),
            pauses: Pauses::default(),
            change: None,
            log,
            state: State::new(machine, executed),
            snapshots: Snapshots::new(snapshot),
            snapshot_asked_at: 0,
            transfer: None,
            records,
            settings,
        };
        replica.choose_initial_role(now);
        replica.debug_assert_first_role();
        Ok(replica)
    }

    /// Chooses the role from the last decided view in the store.
    pub(super) fn choose_initial_role(&mut self, now: Micros) {
        let Some(view) = self.view().cloned() else {
            self.role = Role::Bootstrapping(Bootstrapper::default());
            return;
        };
        self.contacts.enter(now, &view);
        if !view.lists(self.identity.member, self.identity.incarnation) {
            // A store that was never listed has no log and no snapshot, so it keeps the initial `Outsider` role and
            // asks to be listed. Any other store has been removed or replaced.
            if self.log.last() != Viewstamp::default() || self.snapshots.newest().is_some() {
                self.role = Role::Leaving(Leaving::new(None));
            }
            return;
        }

        self.listed_in = Some(view.number);
        if view.primary != self.identity.member {
            self.role = Role::Backup(Backup::new(now));
        } else {
            // S8: messages from the earlier run may have referred to entries that this log has lost. Their op numbers
            // must not be reused.
            self.role = Role::Retired { successor: None };
        }
    }
}

/// Rejects a store from a cluster with a different name (S10). Clusters with the same name have different ids, which
/// members compare when they connect. The configured member list is not compared, because the view may be newer.
fn reject_another_cluster(configured: &Bootstrap, view: &View) -> Result<(), String> {
    if !view.cluster.matches_name(&configured.name) {
        return Err(format!(
            "the data directory belongs to a different cluster, not '{}'; check the cluster name and --data-dir",
            configured.name
        ));
    }
    Ok(())
}

/// Refuses to start a witness with a replica's store, or a replica with a witness's store.
fn reject_another_kind(view: &View, own: Identity, configured: Kind) -> Result<(), String> {
    match view.slot(own.member) {
        Some(slot) if slot.incarnation == own.incarnation && slot.kind != configured => {
            let listed = slot.kind;
            let member = own.member;
            Err(format!(
                "member {member} is a {listed} in the cluster, but is configured as a {configured}; correct its entry \
                 in --cluster"
            ))
        }
        _ => Ok(()),
    }
}

fn recovered_log(entries: Vec<Entry>, executed: Viewstamp) -> Result<Log, String> {
    let mut log = Log::starting_after(entries.first().map_or(executed, |entry| entry.previous));
    if log.base().op > executed.op {
        return Err(format!(
            "the log starts after position {}, but the snapshot ends at position {}, so the entries in between are \
             missing; {START_EMPTY_ADVICE}",
            log.base().op,
            executed.op
        ));
    }
    for entry in entries {
        if !entry.is_sound() || entry.previous != log.last() {
            return Err(format!("the log has a gap or a damaged entry at {}; {START_EMPTY_ADVICE}", entry.viewstamp));
        }
        log.append(Arc::new(entry));
    }
    if log.last().op < executed.op {
        return Ok(Log::starting_after(executed));
    }
    if !log.contains(executed) {
        return Err(format!("the log does not contain the snapshot's last entry {executed}; {START_EMPTY_ADVICE}"));
    }
    Ok(log)
}
