//! The service's copy of the job list.
//!
//! **Neither the size of the copy nor the latency of a search depends on the number of marks in the cluster.** A task
//! reads all jobs and keeps those that matter most. In the meantime, searches use the previous copy.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use lock_client::{Job, LockName, Operator, QueryError};
use serde_json::{Value, json};

use super::refreshed::{Latest, Refreshed};
use super::search;
use crate::jobs::{now_ms, urgency};
use crate::requests::Search;
use crate::scope::Prefixes;
use crate::sessions::Refusal;

/// Maximum number of jobs in the copy.
const JOBS_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct JobList(Refreshed<Selection>);

/// The jobs that matter most: first those with a schedule, then urgent ones, then recent ones.
#[derive(Default)]
struct Selection {
    jobs: Vec<Job>,
    omitted: usize,
}

impl Selection {
    fn add(&mut self, jobs: Vec<Job>, is_last: bool, now_ms: u64) {
        self.jobs.extend(jobs);
        // Selecting in large batches keeps the running time linear.
        let threshold = if is_last { JOBS_MAX } else { 2 * JOBS_MAX };
        if self.jobs.len() > threshold {
            let rank = |job: &Job| Reverse((job.schedule.is_some(), urgency(job, now_ms), job.run.started_ms));
            self.jobs.select_nth_unstable_by_key(JOBS_MAX, rank);
            self.omitted += self.jobs.drain(JOBS_MAX..).len();
        }
    }

    /// Also returns the number of jobs read.
    async fn read(reader: Operator, prefixes: Prefixes) -> Result<(Self, usize), QueryError> {
        let mut selection = Selection::default();
        let mut after = None;
        for prefix in prefixes.iter() {
            loop {
                let page = reader.jobs_page(prefix, after).await?;
                after = if page.more { page.entries.last().map(|last| last.run.name.clone()) } else { None };
                selection.add(page.entries, after.is_none(), now_ms());
                if after.is_none() {
                    break;
                }
            }
        }
        let rows = selection.jobs.len() + selection.omitted;
        Ok((selection, rows))
    }
}

impl JobList {
    /// Fetches the jobs for a search, within the `prefixes` that the service may list. Returns the search itself as a
    /// function, which the caller runs on another thread.
    ///
    /// The result is `partial` if there is no copy yet, and `stale` if the last refresh failed.
    pub(super) async fn prepare(
        &self,
        reader: Operator,
        prefixes: Prefixes,
        search: Search,
    ) -> Result<impl FnOnce() -> Value + use<>, Refusal> {
        let Latest { copy, updated_ms, problem } =
            self.0.get(Selection::read(reader.clone(), Arc::clone(&prefixes))).await;
        let is_partial = copy.is_none();
        let is_stale = problem.is_some();
        // After a failure, an old copy is still useful, but it must not reveal what the access rules deny.
        if let Some(problem) = problem
            && (is_partial || matches!(problem, Refusal::Denied(_)))
        {
            return Err(problem);
        }
        let copy = copy.unwrap_or_default();

        // The cluster can find the jobs that are missing from the copy, but only by name prefix. We don't ask it after
        // a failed refresh, because another error would fail a search that the old copy can answer.
        let text = search.text.trim();
        let may_find_omitted = copy.omitted > 0 && !is_stale && LockName::new(text).is_ok();
        let further = if is_partial || may_find_omitted {
            jobs_starting_with(text, &reader, &prefixes).await?
        } else {
            Vec::new()
        };

        Ok(move || {
            // If a job is in both lists, the map keeps the newer entry from `further`.
            let by_name: BTreeMap<_, _> = copy.jobs.iter().chain(&further).map(|job| (&job.run.name, job)).collect();
            // A job in an old copy may have finished since, so it must not become hung or overdue as the copy ages.
            let mut found = search::jobs(by_name.into_values(), &search, updated_ms.unwrap_or_else(now_ms));
            found["stale"] = json!(is_stale);
            found["updated_ms"] = json!(updated_ms);
            found["partial"] = json!(is_partial);
            found["omitted"] = json!(copy.omitted);
            found
        })
    }

    /// Drops the copy, so that the next search reads the jobs again.
    pub(super) fn forget(&self) {
        self.0.forget();
    }
}

/// Asks the cluster for the jobs whose names start with `text`: one page for each prefix that the service may list.
async fn jobs_starting_with(text: &str, reader: &Operator, prefixes: &[String]) -> Result<Vec<Job>, QueryError> {
    let mut jobs = Vec::new();
    for allowed in prefixes {
        // A name must start with both prefixes, so filter by the longer one.
        let prefix = if text.starts_with(allowed) {
            text
        } else if allowed.starts_with(text) {
            allowed
        } else {
            continue;
        };
        jobs.extend(reader.jobs_page(prefix, None).await?.entries);
    }
    Ok(jobs)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use lock_client::{FencingToken, Mark, Period, RunOutcome, Schedule, SessionId};

    use super::*;

    #[test]
    fn among_a_million_marks_the_copy_keeps_the_scheduled_the_failed_and_the_latest_jobs() {
        let name = LockName::new("order").expect("a name");
        let period = Period::containing(UNIX_EPOCH, Duration::from_secs(3600), Duration::ZERO).expect("a period");
        let schedule = || Schedule { expression: "@daily".into(), time_zone: "UTC".into(), next_start_ms: 1 };
        let job = |started_ms| {
            let session = SessionId(1);
            let token = FencingToken(1);
            let client = String::new();
            let host = String::new();
            Job {
                run: Mark { name: name.clone(), period, started_ms, session, client, host, pid: 1, token },
                is_marked: true,
                outcome: if started_ms == 5 { RunOutcome::Failed { status: None } } else { RunOutcome::Succeeded },
                ended_ms: None,
                schedule: (started_ms == 7).then(schedule),
            }
        };
        let mut selection = Selection::default();
        for page in 0..1000 {
            selection.add((page * 1000..(page + 1) * 1000).map(job).collect(), page == 999, 0);
            assert!(selection.jobs.len() <= 2 * JOBS_MAX);
        }
        let mut kept: Vec<u64> = selection.jobs.iter().map(|job| job.run.started_ms).collect();
        kept.sort_unstable();
        assert_eq!((&kept[..3], kept.len(), selection.omitted), (&[5, 7, 990_002][..], JOBS_MAX, 990_000));
    }
}
