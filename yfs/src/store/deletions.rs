//! Decides when an unused extent may be deleted, on a member or in the bucket (Y11).
//!
//! One member's state is never enough. Two replicas must each find the extent unneeded in their own state, at least
//! [`DELAY`] after it was first found unneeded. A store with a single replica relies on the delay alone.
//!
//! An extent is an immutable sequence of a file's blocks.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rsm::{Handle, Kind, Slot, SlotState, View};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use wire::Tls;

use super::state::machine::Store;
use crate::client::member::{Member, context};
use crate::model::change::ExtentId;

/// How long an unused extent is kept. In the meantime, members compare their states, and any that differs stops.
const DELAY: Duration = Duration::from_secs(10);
/// Number of replicas that must agree.
const REQUIRED_VOTES: usize = 2;
/// Timeout for another member's response.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of extents in one query.
pub(super) const EXTENTS_PER_QUERY_MAX: usize = 10_000;

/// The extents that are waiting to be deleted.
pub(super) struct Deletions {
    handle: Handle,
    tls: Option<Tls>,
    /// Maps each extent to when its delay started.
    waiting: BTreeMap<ExtentId, Instant>,
}

impl Deletions {
    pub(super) fn new(handle: Handle, tls: Option<Tls>) -> Self {
        Deletions { handle, tls, waiting: BTreeMap::new() }
    }

    /// Starts the delay for extents that this member has found unneeded.
    pub(super) fn propose(&mut self, extents: impl IntoIterator<Item = ExtentId>) {
        let now = Instant::now();
        for extent in extents {
            self.waiting.entry(extent).or_insert(now);
        }
    }

    pub(super) fn clear(&mut self) {
        self.waiting.clear();
    }

    /// Returns the extents that may be deleted now. Those that the replicas do not agree on wait for another delay.
    pub(super) async fn take_agreed(&mut self) -> Vec<ExtentId> {
        let Some(view) = self.handle.status().view.clone() else { return Vec::new() };
        let due: Vec<_> = self.waiting.extract_if(.., |_, since| since.elapsed() >= DELAY).map(|(it, _)| it).collect();
        let mut agreed = Vec::new();
        for some in due.chunks(EXTENTS_PER_QUERY_MAX) {
            let (yes, no) = self.vote(&view, some).await;
            agreed.extend(yes);
            self.propose(no);
        }
        agreed
    }

    /// Asks each replica in turn which of the extents it does not need, counting each as a vote for deletion. Returns
    /// the extents with enough votes, and the rest.
    async fn vote(&self, view: &View, extents: &[ExtentId]) -> (Vec<ExtentId>, Vec<ExtentId>) {
        let replicas = self.replicas_to_ask(view);
        // A learner is a new member that has not caught up, so it does not raise the number of votes needed. Its vote
        // still counts, because an extent that is unneeded in an older state is never needed again.
        let full_replicas = replicas.iter().filter(|slot| slot.state != SlotState::Learner).count();
        let needed = full_replicas.clamp(1, REQUIRED_VOTES);

        let mut votes: BTreeMap<ExtentId, usize> = extents.iter().map(|extent| (*extent, 0)).collect();
        for slot in replicas {
            let answer = if slot.member == self.handle.member() {
                unneeded(&self.handle, extents.to_vec()).await
            } else {
                timeout(ANSWER_TIMEOUT, self.ask(view, slot, extents)).await.unwrap_or(None)
            };
            // A replica that does not respond casts no vote.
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

    /// The members that hold the state: first this one, which needs no request, then the primary, then the others.
    fn replicas_to_ask<'a>(&self, view: &'a View) -> Vec<&'a Slot> {
        let mut replicas: Vec<&Slot> = view.slots.iter().filter(|slot| slot.kind == Kind::Replica).collect();
        // `false` sorts before `true`.
        replicas.sort_by_key(|slot| (slot.member != self.handle.member(), slot.member != view.primary));
        replicas
    }

    async fn ask(&self, view: &View, slot: &Slot, extents: &[ExtentId]) -> Option<Vec<ExtentId>> {
        let member = Member::dial(&slot.address.parse().ok()?, self.tls.as_ref(), ANSWER_TIMEOUT).await.ok()?;
        // Another store may be listening at a lost member's address.
        if member.cluster != view.cluster.0 {
            return None;
        }
        member.ask(|client| client.unneeded(context(), extents.to_vec())).await.ok()?.ok()
    }
}

/// Returns those of the given extents that will never be needed again, according to this member's state. Any committed
/// state gives a safe answer. Returns `None` if the member has stopped.
pub(super) async fn unneeded(handle: &Handle, mut extents: Vec<ExtentId>) -> Option<Vec<ExtentId>> {
    let (head, image) = handle.visit(|store: &mut Store| (store.head().clone(), store.image().clone())).await?;
    let filter = move || {
        extents.retain(|extent| !head.needs(&image, *extent));
        extents
    };
    spawn_blocking(filter).await.ok()
}
