//! Distinguishes a change that failed from one whose outcome is unknown.
//!
//! A request that has reached a primary can commit long after the service has stopped waiting. A change has therefore
//! only failed if the cluster rejected it, or if the service never sent it.

use lock_client::{Operator, QueryError};

use crate::answers::Problem;
use crate::cluster::Cluster;
use crate::sessions::Refusal;

/// A request that changes the cluster's state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change {
    what: &'static str,
    /// How the caller can find out the outcome.
    how_to_check: &'static str,
}

impl Change {
    pub(crate) const FORCE_LOCK: Change = Change { what: "forced release", how_to_check: "check with GET /v1/locks" };
    pub(crate) const FORCE_PERMIT: Change =
        Change { what: "forced release", how_to_check: "check with GET /v1/semaphores" };
    pub(crate) const DELETE_MARK: Change = Change { what: "deletion", how_to_check: "check with GET /v1/marks" };
    pub(crate) const RESERVE: Change = Change { what: "reservation", how_to_check: REPEAT };
    pub(crate) const EXTEND: Change = Change { what: "extension", how_to_check: REPEAT };
    pub(crate) const UNRESERVE: Change = Change { what: "release", how_to_check: REPEAT };
    pub(crate) const PUBLISH: Change = Change { what: "new value", how_to_check: REPEAT };
    pub(crate) const REPORT: Change = Change { what: "report", how_to_check: "check with GET /v1/jobs" };

    /// Sends the change without a session.
    pub(crate) async fn send<T, Sending: Future<Output = Result<T, QueryError>>>(
        self,
        cluster: &Cluster,
        send: impl FnOnce(Operator) -> Sending,
    ) -> Result<T, Problem> {
        let reader = cluster.reader().map_err(|error| Problem::from_change_refusal(error.into()))?;
        let (answer, delivery) = Operator::track(send(reader)).await;
        answer.map_err(|error| {
            Problem::from_change_refusal(if delivery.is_in_doubt { self.unknown() } else { error.into() })
        })
    }

    /// Interprets the error of a call that may have been sent.
    pub(crate) fn refusal(self, error: QueryError) -> Refusal {
        match error {
            QueryError::Refused(_) | QueryError::Denied(_) | QueryError::Name(_) => error.into(),
            QueryError::NoPrimary { .. } | QueryError::Closed => self.unknown(),
        }
    }

    pub(crate) fn unknown(self) -> Refusal {
        let Change { what, how_to_check: check } = self;
        Refusal::Unknown(format!(
            "the outcome is unknown: the cluster did not confirm the {what}, but it may still take effect; {check}"
        ))
    }
}

const REPEAT: &str = "repeat the request to get the result";
