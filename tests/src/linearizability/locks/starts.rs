//! Checks that a run-once job without retries never starts twice in one period.

use serde::{Deserialize, Serialize};

use super::certain::CertainViolation;

/// A start of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// Session that started the job.
    pub session: u64,
    /// Start of the period, in ms since 1970.
    pub from_ms: u64,
    /// End of the period (exclusive).
    pub until_ms: u64,
}

/// Checks that the periods of one job's starts do not overlap.
pub(super) fn check_starts(job: &str, starts: &[Start]) -> Result<(), CertainViolation> {
    let mut starts = starts.to_vec();
    starts.sort_by_key(|start| start.from_ms);
    match starts.windows(2).find(|pair| pair[1].from_ms < pair[0].until_ms) {
        Some(pair) => Err(CertainViolation::StartedTwice { job: job.to_owned(), first: pair[0], second: pair[1] }),
        None => Ok(()),
    }
}
