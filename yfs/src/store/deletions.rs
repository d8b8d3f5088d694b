//! Decides when an unused extent may be deleted, on a member or in the bucket (Y11).
//!
//! One member's state never suffices. Two replicas must each find the extent unneeded in their own state,
//! at least [`DELAY`] after it was first found unneeded. A store with one replica has only the delay.
//!
//! An *extent* is an immutable sequence of a file's blocks.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rsm::{Handle, Kind, Slot, SlotState, View};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use wire::Tls;

use super::state::machine::Store;
use crate::client::member::{Member, context};
use crate::model::change::ExtentId;

/// Time for which an unused extent stays. Members compare their states meanwhile, and one that differs stops.
const DELAY: Duration = Duration::from_secs(10);
/// Replicas that must agree.
const VOTES: usize = 2;
/// Longest wait for another member.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Extents in one question.
pub(super) const ASKED_MAX: usize = 10_000;

/// The extents that wait for their deletion.
pub(super) struct Deletions {
    handle: Handle,
    tls: Option<Tls>,
    /// Each with the start of its delay.
    waiting: BTreeMap<ExtentId, Instant>,
}

impl Deletions {
    pub(super) fn new(handle: Handle, tls: Option<Tls>) -> Self {
        Deletions { handle, tls, waiting: BTreeMap::new() }
    }

    /// Starts the delay of extents that this member has found unneeded.
    pub(super) fn propose(&mut self, extents: impl IntoIterator<Item = ExtentId>) {
        let now = Instant::now();
        for extent in extents {
            self.waiting.entry(extent).or_insert(now);
        }
    }

    pub(super) fn clear(&mut self) {
        self.waiting.clear();
    }

    /// Returns the extents that may be deleted now. Those without agreement wait for another delay.
    pub(super) async fn take_agreed(&mut self) -> Vec<ExtentId> {
        let Some(view) = self.handle.status().view.clone() else { return Vec::new() };
        let due: Vec<_> = self.waiting.extract_if(.., |_, since| since.elapsed() >= DELAY).map(|(it, _)| it).collect();
        let mut agreed = Vec::new();
        for some in due.chunks(ASKED_MAX) {
            let (yes, no) = self.vote(&view, some).await;
            agreed.extend(yes);
            self.propose(no);
        }
        agreed
    }

    /// Asks one replica after another which of the extents it does not need. Each such answer is a vote for deletion.
    /// Returns the extents with enough votes, and the others.
    async fn vote(&self, view: &View, extents: &[ExtentId]) -> (Vec<ExtentId>, Vec<ExtentId>) {
        let replicas = self.replicas_to_ask(view);
        // A learner is a new member that has not caught up, so it does not raise the number of needed votes. Its vote
        // counts nevertheless, because an extent that is unneeded in an older state is never needed again.
        let full_replicas = replicas.iter().filter(|slot| slot.state != SlotState::Learner).count();
        let needed = full_replicas.clamp(1, VOTES);

        let mut votes: BTreeMap<ExtentId, usize> = extents.iter().map(|extent| (*extent, 0)).collect();
        for slot in replicas {
            let answer = if slot.member == self.handle.member() {
                unneeded(&self.handle, extents.to_vec()).await
            } else {
                timeout(ANSWER_TIMEOUT, self.ask(view, slot, extents)).await.unwrap_or(None)
            };
            // A replica that does not answer casts no vote.
            for extent in answer.unwrap_or_default() {
                if let Some(count) = votes.get_mut(&extent) {
                    *count += 1;
                }
            }
            if votes.values().all(|votes| *votes >= needed) {
                break;
            }
        }
        extents.iter().partition(|extent| votes[extent] >= needed)
    }

    /// The members that have a state: first this one, which needs no request, then the primary, then the others.
    fn replicas_to_ask<'a>(&self, view: &'a View) -> Vec<&'a Slot> {
        let mut replicas: Vec<&Slot> = view.slots.iter().filter(|slot| slot.kind == Kind::Replica).collect();
        // `false` sorts before `true`.
        replicas.sort_by_key(|slot| (slot.member != self.handle.member(), slot.member != view.primary));
        replicas
    }

    async fn ask(&self, view: &View, slot: &Slot, extents: &[ExtentId]) -> Option<Vec<ExtentId>> {
        let member = Member::dial(&slot.address.parse().ok()?, self.tls.as_ref(), ANSWER_TIMEOUT).await.ok()?;
        // Another store may listen at the address of a lost member.
        if member.cluster != view.cluster.0 {
            return None;
        }
        member.ask(|client| client.unneeded(context(), extents.to_vec())).await.ok()?.ok()
    }
}

/// Those of the extents that will never be needed again, according to this member's state. Each committed
/// state gives a safe answer. `None` if the member has ended.
pub(super) async fn unneeded(handle: &Handle, mut extents: Vec<ExtentId>) -> Option<Vec<ExtentId>> {
    let (head, image) = handle.visit(|store: &mut Store| (store.head().clone(), store.image().clone())).await?;
    let filter = move || {
        extents.retain(|extent| !head.needs(&image, *extent));
        extents
    };
    spawn_blocking(filter).await.ok()
}
