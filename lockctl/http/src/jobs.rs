//! Formats jobs and their latest runs for the service's responses.

use lock_client::{Job, RunOutcome};
use serde_json::{Value, json};

/// This host's wall-clock time, in ms since 1970. It determines whether a job is hung or overdue.
pub(crate) fn now_ms() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or_default()
}

/// The fields of the job's mark, plus its schedule and its state.
pub(crate) fn job_json(job: &Job, now_ms: u64) -> Value {
    let mut listed = json!(job.run);
    listed["outcome"] = json!(job.outcome.label());
    listed["status"] = json!(if let RunOutcome::Failed { status } = job.outcome { status } else { None });
    listed["ended_ms"] = json!(job.ended_ms);
    listed["marked"] = json!(job.is_marked);
    listed["hung"] = json!(job.is_hung(now_ms));
    listed["overdue"] = json!(job.is_overdue(now_ms));
    listed["schedule"] = json!(job.schedule);
    listed
}

/// How urgently a job needs an operator's attention, from 0 to 4.
pub(crate) fn urgency(job: &Job, now_ms: u64) -> u8 {
    match job.outcome {
        _ if job.is_hung(now_ms) => 4,
        RunOutcome::Failed { .. } | RunOutcome::Lost => 3,
        _ if job.is_overdue(now_ms) => 2,
        RunOutcome::Running => 1,
        RunOutcome::Succeeded | RunOutcome::Unknown => 0,
    }
}
