//! What a removed or replaced member does once the last view no longer lists its store: it makes sure that the others
//! know that view, and then exits.
//!
//! # Why it is right
//!
//! - *Why it does not stop immediately.* The decision to remove a member may need that member's own vote, and it may
//!   even be the only one that knows the decision. If its store were then lost, the others would have to decide the
//!   view again with one vote fewer. For example, a cluster that shrinks from four members to three must tolerate one
//!   failure, but the decision needs three of the four votes, so all three remaining members would have to be up.
//! - *When it stops.* It stops once a majority of the new view's voters say that they know the view, so that one of
//!   them survives any tolerated failure and tells the others. If a later view is decided, its voters know this one, so
//!   the member can stop immediately.
//! - *What it does until then.* It remains an acceptor, but has nothing left to vote on: its own
//!   instance is finished, and the next one does not list its store (S1). It acknowledges and
//!   reports nothing (S2), and grants no prevotes. It does not ask to be listed again.
//! - *It stops regardless* after [`ROUNDS_MAX`] rounds, and its last message then says that the store must be kept.

use std::collections::BTreeSet;

use super::roles::Role;
use super::{Identity, Replica};
use crate::{MemberId, Message, Micros, Output, StateMachine, View};

/// Maximum number of rounds, one retransmit interval apart, in which a leaving member tells the others about the view.
const ROUNDS_MAX: u32 = 1000;

/// What a leaving member knows about the others.
#[derive(Clone, Debug)]
pub(super) struct Leaving {
    /// Members that know the view.
    informed_members: BTreeSet<MemberId>,
    /// Number of rounds in which the others have been told.
    rounds: u32,
    told_at: Micros,
    /// The last view that listed this store during this run.
    listed_in: Option<u64>,
}

impl Leaving {
    pub(super) fn new(listed_in: Option<u64>) -> Self {
        Leaving { informed_members: BTreeSet::new(), rounds: 0, told_at: 0, listed_in }
    }

    /// Resets the state to what it would be after one round at `now`.
    #[cfg(any(test, feature = "model"))]
    pub(super) fn forget_time(&mut self, now: Micros) {
        self.rounds = 1;
        self.told_at = now;
    }

    pub(super) fn waits_for(&self, majority: usize) -> String {
        let aware = self.informed_members.len();
        format!(
            "was removed from the cluster, and will stop once {majority} other members have confirmed the removal \
             ({aware} so far)"
        )
    }
}

impl<M: StateMachine> Replica<M> {
    /// Starts leaving, because the view just entered does not list this store. `listed_in` is the last view that did.
    pub(super) fn begin_leaving(&mut self, now: Micros, listed_in: u64, out: &mut Output) {
        self.role = Role::Leaving(Leaving::new(Some(listed_in)));
        if self.view_number() > listed_in + 1 {
            self.leave(out); // Later views were decided without this member, so the others know.
        } else {
            self.announce_last_view(now, out);
        }
    }

    pub(super) fn tick_leaving(&mut self, now: Micros, out: &mut Output) {
        let Role::Leaving(leaving) = &self.role else { return };
        if leaving.rounds > 0 && now < leaving.told_at + self.settings.timing.retransmit {
            return;
        }
        if leaving.rounds < ROUNDS_MAX {
            return self.announce_last_view(now, out);
        }
        let line = exit_reason(self.identity.member, self.view(), leaving.listed_in);
        self.fail(
            format!(
                "{line}. Too few other members responded, so keep this data directory until the cluster is \
            available again"
            ),
            out,
        );
    }

    /// Sends the last view to the others and asks for theirs. A member that knows the view answers
    /// with it.
    fn announce_last_view(&mut self, now: Micros, out: &mut Output) {
        let Some(value) = self.view().cloned() else { return };
        if let Role::Leaving(leaving) = &mut self.role {
            leaving.rounds += 1;
            leaving.told_at = now;
        }
        let above = value.number - 1;
        for member in self.others() {
            // This member may be the only one that knows the decision, so it must be durable first.
            for message in [paxos::Message::Decided { value: value.clone() }, paxos::Message::Fetch { above }] {
                self.send_after(self.records.last(), member, Message::Paxos(message), out);
            }
        }
    }

    /// Records that a member knows a decided view, and stops this member if enough others know the view that removed
    /// it.
    pub(super) fn note_view_known_by(&mut self, from: Identity, number: u64, out: &mut Output) {
        let Some(view) = self.view() else { return };
        let majority = view.majority();
        let counts = number >= view.number
            && view.voters().any(|slot| slot.member == from.member && slot.incarnation == from.incarnation);
        let Role::Leaving(leaving) = &mut self.role else { return };
        if counts {
            leaving.informed_members.insert(from.member);
        }
        if leaving.informed_members.len() >= majority {
            self.leave(out);
        }
    }

    /// Stops the process, giving the reason.
    pub(super) fn leave(&self, out: &mut Output) {
        if let Role::Leaving(leaving) = &self.role {
            self.fail(exit_reason(self.identity.member, self.view(), leaving.listed_in), out);
        }
    }
}

/// Explains why the process is exiting.
fn exit_reason(me: MemberId, view: Option<&View>, listed_in: Option<u64>) -> String {
    let number = view.map_or(0, |view| view.number);
    let before = listed_in.map_or(String::new(), |former| format!(", last listed in view {former}"));
    match view.and_then(|view| view.slot(me)) {
        Some(_) => format!(
            "member {me} cannot continue, because it was replaced by an instance with a different data directory \
             (view {number}{before}); to rejoin, remove this data directory and restart"
        ),
        None => format!(
            "member {me} cannot continue, because it was removed from the cluster (view {number}{before}); remove it \
             from the other members' configuration, or add it again with an empty data directory"
        ),
    }
}
