//! Counts jobs by state, and identifies those with a problem.
//!
//! Whether a job is hung or overdue depends on wall-clock time, so the state machine cannot count it. With many jobs,
//! one count spans several scrapes, each of which reports the last complete count.

use std::collections::BTreeMap;
use std::time::Duration;

use lock_protocol::{Job, LockName};
use rsm::Handle;
use rsm_service::Page;
use tokio::sync::Mutex;

use super::families::{JOB_PROBLEM, JOBS};
use super::named::TopNames;
use crate::shell::application::LockApplication;
use crate::shell::options::metrics_names::ShownNames;

/// Maximum time that one scrape spends counting.
const SCRAPE_BUDGET: Duration = Duration::from_millis(200);
const STATES: [&str; 7] = ["running", "succeeded", "failed", "lost", "unknown", "hung", "overdue"];
const PROBLEMS: [&str; 4] = ["failed", "lost", "hung", "overdue"];

#[derive(Default)]
struct Counts {
    by_state: BTreeMap<&'static str, u64>,
    /// The value says whether the job has a schedule, so that scheduled jobs are listed first.
    problems: TopNames<bool>,
}

impl Counts {
    fn add(&mut self, job: &Job, now_ms: u64) {
        for state in states(job, now_ms) {
            *self.by_state.entry(state).or_default() += 1;
            if PROBLEMS.contains(&state) {
                self.problems.set(state, job.run.name.as_str(), job.schedule.is_some());
            }
        }
    }
}

/// The count in progress, and the last complete one.
#[derive(Default)]
pub(crate) struct JobCounter(Mutex<Progress>);

#[derive(Default)]
struct Progress {
    /// The term as primary in which the jobs were counted.
    term: Option<u64>,
    /// Last job in `partial`.
    after: Option<LockName>,
    partial: Counts,
    complete: Option<Counts>,
}

impl JobCounter {
    /// Writes no samples on a backup, which has no `term`, or before the first count is complete.
    pub(super) async fn write(&self, page: &mut Page, handle: &Handle, term: Option<u64>, shown: &ShownNames) {
        let mut progress = self.0.lock().await;
        if progress.term != term {
            *progress = Progress { term, ..Progress::default() };
        }
        if progress.after.is_none() {
            progress.partial.problems = TopNames::new(shown.clone());
        }
        if term.is_some() {
            drop(tokio::time::timeout(SCRAPE_BUDGET, progress.continue_count(handle)).await);
        }
        let counts = |all: &Counts| STATES.map(|state| (state, all.by_state.get(state).copied().unwrap_or(0)));
        page.labelled(&JOBS, "state", progress.complete.iter().flat_map(counts));
        let problems = progress.complete.iter().flat_map(|all| all.problems.samples());
        page.with_two_labels(&JOB_PROBLEM, ["name", "state"], problems.map(|(of, _)| (of, 1)));
    }
}

impl Progress {
    /// Counts up to the last job. The caller may drop this future.
    async fn continue_count(&mut self, handle: &Handle) {
        let now_ms = u64::try_from(handle.agreed_time().as_millis()).unwrap_or(u64::MAX);
        loop {
            let after = self.after.clone();
            let read = move |application: &mut LockApplication| application.machine().jobs("", after.as_ref());
            let Some(mut page) = handle.visit(read).await else { return };
            for job in &page.entries {
                self.partial.add(job, now_ms);
            }
            self.after = if page.more { page.entries.pop().map(|last| last.run.name) } else { None };
            if self.after.is_none() {
                self.complete = Some(std::mem::take(&mut self.partial));
                return;
            }
            tokio::task::yield_now().await;
        }
    }
}

fn states(job: &Job, now_ms: u64) -> impl Iterator<Item = &'static str> {
    [Some(job.outcome.label()), job.is_hung(now_ms).then_some("hung"), job.is_overdue(now_ms).then_some("overdue")]
        .into_iter()
        .flatten()
}
