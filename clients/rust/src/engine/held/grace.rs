//! An acquisition that survives an outage (C14).
//!
//! A loop such as `while held.valid` exits when the guard is suspended, even though its work is not done. An
//! acquisition therefore records that the application has seen it invalid, and the library treats its work as lost
//! until the application confirms it.

use std::sync::Arc;

use super::{Held, State};
use crate::engine::{Error, Loss};

const SUSPENDED: &str = "is suspended until a primary renews its lease; call confirm() to wait for the renewal";
const RELEASED: &str = "may not have protected your work, because it was released while it was suspended by an \
    outage; next time, call confirm() before releasing it";
const GRACE_EXPIRED: &str = "is lost: its lease could not be renewed within its outage grace period; stop the work \
    and reacquire the lock";
const UNCONFIRMED: &str = "is treated as lost, because your code found it invalid during an outage and did not call \
    confirm() afterwards; the work may be incomplete, so check its results";

/// What the library knows about the work under an acquisition with a grace period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum WorkState {
    #[default]
    Running,
    /// The application has seen the acquisition invalid, and has not confirmed it since.
    MayHaveStopped,
    /// The work has succeeded, and the acquisition was valid after that.
    Done,
}

impl Held {
    /// Whether the acquisition has an outage grace period. Without one, confirmations never wait.
    pub fn has_grace(&self) -> bool {
        self.has_grace
    }

    /// Whether the acquisition is permanently invalid.
    pub fn is_lost(&self) -> bool {
        self.state.get().is_none_or(|state| self.loss_in(&state.lock()).is_some())
    }

    /// Whether a confirmation would wait.
    pub fn is_suspended(&self) -> bool {
        self.has_grace && self.invalid_cause().is_some() && !self.is_lost()
    }

    /// A confirmation requested by the application. Waits while the acquisition is suspended.
    pub fn confirm(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        self.confirm_as(Some(WorkState::Running))
    }

    /// The library's own confirmation before a fenced transaction, a transfer or publishing a value. Unlike
    /// [`Held::confirm`], it fails if the application has seen the acquisition invalid and has not confirmed it since.
    pub fn confirm_step(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        self.confirm_as(None)
    }

    /// Like [`Held::confirm_step`], for when a critical section's work has succeeded. The release then does not report
    /// anything caused by a later outage.
    pub fn confirm_end(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        let is_transferred = self.invalid_cause() == Some(Loss::Transferred);
        let confirmed = self.confirm_as(Some(WorkState::Done));
        async move { if is_transferred { Ok(()) } else { confirmed.await } }
    }

    /// Waits while the acquisition is suspended, and then sets the state of its work to `next`, if given.
    fn confirm_as(&self, next: Option<WorkState>) -> impl Future<Output = Result<(), Error>> + use<> {
        // Only the application's own confirmation can declare that work which may have stopped is running again.
        let is_by_application = next == Some(WorkState::Running);
        let refusal = if !is_by_application && self.needs_confirmation_by_application() {
            Some(self.unconfirmed_error())
        } else {
            None
        };

        let state = self.state.get().map(Arc::downgrade);
        let valid = self.wait_until_valid();
        async move {
            if let Some(refusal) = refusal {
                return Err(refusal);
            }
            valid.await?;
            if let Some(state) = state.and_then(|state| state.upgrade())
                && let Some(next) = next
            {
                state.lock().work = next;
            }
            Ok(())
        }
    }

    /// Whether the acquisition is not lost, but the application has seen it invalid and has not confirmed it since.
    fn needs_confirmation_by_application(&self) -> bool {
        self.while_held(|state| state.work == WorkState::MayHaveStopped && self.loss_in(state).is_none())
            .unwrap_or(false)
    }

    pub(super) fn wait_until_valid(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        self.call_within_hold(|guard| async move { guard.confirm().await })
    }

    /// The result that [`Held::release`] would return.
    ///
    /// # Errors
    /// Fails if the acquisition is lost. With a grace period, it also fails if the acquisition is suspended or
    /// unconfirmed and there has been no [`Held::confirm_end`].
    pub fn check_end(&self) -> Result<(), Error> {
        let state = self.state.get().ok_or_else(|| self.error(Loss::Forked))?.lock();
        self.check_end_in(&state, self.invalid_cause_in(&state))
    }

    /// `cause` is the result of [`Held::invalid_cause_in`].
    pub(super) fn check_end_in(&self, state: &State, cause: Option<Loss>) -> Result<(), Error> {
        match (cause.and_then(|_| self.loss_in(state)), state.work) {
            (Some(Loss::Transferred), _) | (None | Some(Loss::LeaseEnded | Loss::SessionLost), WorkState::Done) => {
                Ok(())
            }
            (Some(loss), _) => Err(self.error(loss)),
            (None, WorkState::MayHaveStopped) => Err(self.unconfirmed_error()),
            (None, WorkState::Running) if cause.is_some() => Err(self.error_with(RELEASED)),
            (None, WorkState::Running) => Ok(()),
        }
    }

    /// Why the acquisition is permanently invalid. `None` if it is valid or suspended.
    pub(super) fn loss_in(&self, state: &State) -> Option<Loss> {
        // Check this first, because the cause of a suspension can turn into the cause of a loss.
        let may_resume = self.has_grace && state.guard.as_ref().is_ok_and(|guard| !guard.is_lost());
        let cause = self.invalid_cause_in(state)?;
        let is_suspended = may_resume && cause == Loss::LeaseEnded;
        if is_suspended { None } else { Some(cause) }
    }

    /// The answer for an application that asks whether the acquisition is valid.
    pub(super) fn report_validity(&self, is_valid: bool) -> bool {
        if self.has_grace && !is_valid {
            self.while_held(|state| {
                if state.work == WorkState::Running {
                    state.work = WorkState::MayHaveStopped;
                }
            });
        }
        is_valid
    }

    /// Returns a function that builds the error for a loss.
    pub(super) fn loss_error_factory(&self) -> impl Fn(Loss) -> Error + Send + use<> {
        let name = self.name.clone();
        let is_permit = self.slot.is_some();
        let has_grace = self.has_grace;
        let cluster = self.cluster.clone();
        let max_hold = self.max_hold;
        move |loss| {
            let error = if loss == Loss::LeaseEnded && has_grace {
                Error::invalid_acquisition(&name, is_permit, loss, GRACE_EXPIRED)
            } else if loss == Loss::MaxHold {
                Error::held_too_long(&name, is_permit, max_hold)
            } else {
                Error::lost(&name, is_permit, loss)
            };
            error.with_last_rejection(cluster.as_ref())
        }
    }

    pub(super) fn suspended_error(&self) -> Error {
        self.error_with(SUSPENDED)
    }

    fn unconfirmed_error(&self) -> Error {
        self.error_with(UNCONFIRMED)
    }

    fn error_with(&self, state: &str) -> Error {
        Error::invalid_acquisition(&self.name, self.slot.is_some(), Loss::LeaseEnded, state)
    }
}
