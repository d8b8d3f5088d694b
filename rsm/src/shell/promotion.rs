//! A planned change of the primary.
//!
//! The primary proposes the next view with the chosen member as primary, as it does when it stops.
//! The caller learns the result from the next view.

use std::time::Duration;

use super::Handle;
use crate::{ChangeError, Kind, MemberId, SlotState, View};

/// Maximum time to wait for the next view. Normally it takes some milliseconds.
const PROMOTION_MAX: Duration = Duration::from_secs(3);

impl Handle {
    /// Makes `member` the primary, if this member is primary now. Returns the number of the view in
    /// which `member` is primary. If it already is, nothing changes.
    ///
    /// # Errors
    /// This member is not primary, the change was refused, or the result is unknown. See
    /// [`ChangeError`].
    pub async fn promote(&self, member: MemberId) -> Result<u64, ChangeError> {
        let status = self.status();
        let Some(view) = status.view.clone().filter(|_| status.is_primary) else {
            let hint = status.view.as_ref().and_then(|view| view.slot(view.primary)).map(|slot| slot.address.clone());
            return Err(ChangeError::NotPrimary { hint });
        };
        if view.primary == member {
            return Ok(view.number);
        }
        is_fit(&view, member).map_err(ChangeError::Refused)?;
        let mut changes = self.status_changes();
        if !status.serving || !self.hand_over(Some(member)) {
            return Err(ChangeError::ViewChanging);
        }
        let is_later = |later: &View| later.number > view.number;
        let next = changes.wait_for(|status| status.view.as_ref().is_some_and(is_later));
        let Ok(next) = tokio::time::timeout(PROMOTION_MAX, next).await else {
            return Err(ChangeError::Refused(format!(
                "member {member} did not become primary within {PROMOTION_MAX:?}: it does not answer, \
                 it is too far behind, or the members are still deciding. Check the status"
            )));
        };
        match next.ok().and_then(|status| status.view.clone()) {
            Some(next) if next.primary == member => Ok(next.number),
            Some(next) => Err(ChangeError::Refused(format!(
                "view {} was decided first, with member {} as its primary: try again",
                next.number, next.primary
            ))),
            None => Err(ChangeError::Unknown),
        }
    }
}

/// Checks that the view lists the member as one that can be primary.
///
/// # Errors
/// The reason in one line, for the operator.
fn is_fit(view: &View, member: MemberId) -> Result<(), String> {
    match view.slot(member) {
        None => Err(format!("there is no member {member} in view {}", view.number)),
        Some(slot) if slot.kind == Kind::Witness => {
            Err(format!("member {member} is a witness, which is never primary"))
        }
        Some(slot) if slot.standing != SlotState::InSync => {
            Err(format!("member {member} is not in sync yet: try again when it is"))
        }
        Some(_) => Ok(()),
    }
}
