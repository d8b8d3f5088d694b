//! A planned change of primary.
//!
//! The primary proposes the next view with the chosen member as primary, as it does when it stops, and the caller
//! learns the result from the next view. Until that view is known, a proposal may still be decided (S11), so a
//! promotion is rejected only if it was not proposed or another view came first.

use std::time::Duration;

use tokio::sync::oneshot;

use super::Handle;
use super::inbox::Request;
use crate::{ChangeError, Kind, MemberId, SlotState, View};

/// Maximum time to wait for the next view. It takes four flushes and two round trips.
const PROMOTION_MAX: Duration = Duration::from_secs(10);

impl Handle {
    /// Makes `member` the primary, if this member is primary now. Returns the number of the view in
    /// which `member` is primary. If it already is, nothing changes.
    ///
    /// # Errors
    /// Fails if this member is not primary, the change was rejected, or the result is unknown. See [`ChangeError`].
    /// After an unknown result, the call can be retried.
    pub async fn promote(&self, member: MemberId) -> Result<u64, ChangeError> {
        let status = self.status();
        let Some(view) = &status.view else { return Err(ChangeError::NotPrimary { hint: None }) };
        if !status.is_primary {
            let hint = view.slot(view.primary).map(|slot| slot.address.clone());
            return Err(ChangeError::NotPrimary { hint });
        }
        if view.primary == member {
            return Ok(view.number);
        }
        check_can_be_primary(view, member).map_err(ChangeError::Refused)?;
        if !status.serving {
            return Err(ChangeError::ViewChanging);
        }

        // After a timeout, the proposal may still be decided (S11).
        let decided = tokio::time::timeout(PROMOTION_MAX, self.propose_and_await_view(member)).await;
        let next = decided.unwrap_or(Err(ChangeError::Unknown))?;
        if next.primary != member {
            return Err(ChangeError::Refused(format!(
                "another election finished first (view {}) and made member {} the primary; try again",
                next.number, next.primary
            )));
        }
        Ok(next.number)
    }

    /// Has the replica propose `member` as primary, and returns the next view that this member learns. The result is
    /// unknown if this member stops in the meantime.
    async fn propose_and_await_view(&self, member: MemberId) -> Result<View, ChangeError> {
        let mut changes = self.status_changes();
        let (reply, answer) = oneshot::channel();
        let is_queued = self.shared.inbox.request(Request::Promote(member, reply));
        if !is_queued {
            return Err(ChangeError::ViewChanging);
        }

        // The answer is the number of the view in which the replica made the proposal, if it did.
        let Ok(answer) = answer.await else { return Err(ChangeError::Unknown) };
        let Some(proposed_in) = answer else {
            return Err(ChangeError::Refused(format!(
                "member {member} is not responding, or the primary is already changing; check the cluster's status"
            )));
        };

        let next = changes.wait_for(|status| status.view.as_ref().is_some_and(|view| view.number > proposed_in));
        let Ok(status) = next.await else { return Err(ChangeError::Unknown) };
        status.view.clone().ok_or(ChangeError::Unknown)
    }
}

/// Checks that the view lists the member as one that can be primary.
///
/// # Errors
/// Returns a one-line reason for the operator.
fn check_can_be_primary(view: &View, member: MemberId) -> Result<(), String> {
    match view.slot(member) {
        None => Err(format!("there is no member {member} in view {}", view.number)),
        Some(slot) if slot.kind == Kind::Witness => {
            Err(format!("member {member} is a witness, so it cannot become primary; choose a replica"))
        }
        Some(slot) if slot.state != SlotState::InSync => {
            Err(format!("member {member} is not in sync yet; try again when it has caught up"))
        }
        Some(_) => Ok(()),
    }
}
