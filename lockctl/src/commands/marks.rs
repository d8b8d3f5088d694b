//! `lockctl marks`: lists scheduled jobs and their latest runs.
//!
//! A scheduled job's *mark* records the latest period that counts as done, in which the job will not start again. The
//! table also lists jobs without a mark, but JSON output only does so with `--jobs`.
//!
//! Scripts treat each entry in the default JSON as a completed period, which a failed run with `--retry-failed` is not.

use std::time::{SystemTime, UNIX_EPOCH};

use clap::builder::styling::Style;
use lock_client::{FencingToken, Job, LockName, Mark, Operator, Page, QueryError, RunOutcome, Schedule, SessionId};
use serde::Serialize;

use crate::cluster::session::operator;
use crate::options::arguments::Common;
use crate::options::operating::Marks;
use crate::options::usage::wildcard_hint_for;
use crate::output::failure::{Failure, exit};
use crate::output::table::{Align, BAD, Layout, Table};
use crate::output::text::{age, client_on_host, lock_name, one_line, process, utc};
use crate::output::{json, layout, print, say};

const COLUMNS: [(&str, Align); 10] = [
    ("NAME", Align::Left),
    ("STARTED", Align::Right),
    ("DONE-UNTIL", Align::Right),
    ("BY", Align::Left),
    ("PID", Align::Right),
    ("SESSION", Align::Right),
    ("TOKEN", Align::Right),
    ("TOOK", Align::Right),
    ("OUTCOME", Align::Left),
    ("SCHEDULE", Align::Left),
];
/// The columns that are only shown with `--wide`.
const WIDE: std::ops::Range<usize> = 4..8;

/// A mark in JSON output. Scripts rely on these keys being stable.
#[derive(Debug, Serialize)]
pub(crate) struct MarkJson<'a> {
    name: &'a LockName,
    from_ms: u64,
    until_ms: u64,
    started_ms: u64,
    session: SessionId,
    client: &'a str,
    host: &'a str,
    pid: u32,
    token: FencingToken,
}

impl<'a> From<&'a Mark> for MarkJson<'a> {
    fn from(mark: &'a Mark) -> Self {
        let &Mark { ref name, period, started_ms, session, ref client, ref host, pid, token } = mark;
        let from_ms = period.from_ms();
        let until_ms = period.until_ms();
        MarkJson { name, from_ms, until_ms, started_ms, session, client, host, pid, token }
    }
}

/// A job's latest run in JSON output. Scripts rely on these keys being stable.
#[derive(Debug, Serialize)]
pub(super) struct JobJson<'a> {
    #[serde(flatten)]
    run: MarkJson<'a>,
    outcome: &'static str,
    /// Exit status of a failed run.
    status: Option<i32>,
    ended_ms: Option<u64>,
    schedule: Option<&'a Schedule>,
    /// Whether the run's period counts as done.
    marked: bool,
    hung: bool,
    overdue: bool,
}

/// A snapshot of a job's state.
pub(super) struct JobState {
    pub(super) job: Job,
    /// With `--retry-failed`, this is missing or belongs to an earlier run until the latest one succeeds.
    pub(super) mark: Option<Mark>,
    now_ms: u64,
}

/// `lockctl marks`. Prints each page as it arrives, so a list of any length takes little memory.
pub(crate) async fn list(options: &Marks, common: &Common) -> Result<u8, Failure> {
    // `layout(true)` truncates no column, even without `--wide`, because a partial outcome or schedule would be
    // misleading.
    let client = operator(common).await?;
    let layout = layout(true);
    let mut table = Table::new(&visible_columns(COLUMNS, options.wide));
    let mut last_name = None;
    let mut is_array_open = false;
    loop {
        let is_first_page = last_name.is_none();
        let Page { entries, more } = JobState::page(&client, &options.prefix, last_name.clone()).await?;
        if common.json {
            print(&array_elements(&entries, options, &mut is_array_open)?)?;
        } else {
            for state in &entries {
                table.styled_row(state.style(), visible_columns(state.cells(), options.wide));
            }
            // Render the header after adding the first rows, because they determine the column widths.
            let header = if is_first_page { table.header(layout) } else { String::new() };
            print(&(header + &table.take_rows(layout)))?;
        }

        let Some(last) = entries.last() else { break };
        last_name = Some(last.job.run.name.clone());
        if !more {
            break;
        }
    }

    let has_found_nothing = last_name.is_none();
    if has_found_nothing && let Some(hint) = wildcard_hint_for("mark", &options.prefix) {
        say(&hint);
    }
    if common.json {
        print(if is_array_open { "]\n" } else { "[]\n" })?;
    }
    Ok(exit::OK)
}

/// Returns one page's part of the JSON array: all jobs with `--jobs`, and otherwise their marks. The first element of
/// the whole list opens the array, and sets `is_array_open`.
fn array_elements(page: &[JobState], options: &Marks, is_array_open: &mut bool) -> Result<String, Failure> {
    let mut text = String::new();
    for state in page {
        let object = if options.jobs {
            json(&state.json())?
        } else {
            let Some(mark) = &state.mark else { continue };
            json(&MarkJson::from(mark))?
        };
        text += if *is_array_open { "," } else { "[" };
        text += &object;
        *is_array_open = true;
    }
    Ok(text)
}

/// Returns the titles or cells of the columns that the table shows.
fn visible_columns<T>(columns: [T; COLUMNS.len()], is_wide: bool) -> Vec<T> {
    (0..).zip(columns).filter(|(at, _)| is_wide || !WIDE.contains(at)).map(|(_, column)| column).collect()
}

impl JobState {
    pub(super) async fn page(
        client: &Operator,
        prefix: &str,
        after: Option<LockName>,
    ) -> Result<Page<Self>, QueryError> {
        let Page { entries, more } = client.jobs_page(prefix, after.clone()).await?;
        // Every mark has a job, so one page of marks covers the page of jobs.
        let marks = if entries.iter().all(|job| job.is_marked) {
            Vec::new()
        } else {
            client.marks_page(prefix, after).await?.entries
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let state = |job: Job| {
            let earlier = marks.binary_search_by(|mark| mark.name.cmp(&job.run.name)).ok().map(|at| &marks[at]);
            let mark = if job.is_marked { Some(&job.run) } else { earlier }.cloned();
            JobState { job, mark, now_ms: u64::try_from(now.as_millis()).unwrap_or(u64::MAX) }
        };
        Ok(Page { entries: entries.into_iter().map(state).collect(), more })
    }

    pub(super) fn json(&self) -> JobJson<'_> {
        let JobState { job, now_ms, .. } = self;
        JobJson {
            run: (&job.run).into(),
            outcome: job.outcome.label(),
            status: if let RunOutcome::Failed { status } = job.outcome { status } else { None },
            ended_ms: job.ended_ms,
            schedule: job.schedule.as_ref(),
            marked: job.is_marked,
            hung: job.is_hung(*now_ms),
            overdue: job.is_overdue(*now_ms),
        }
    }

    /// The lines that `lockctl inspect` prints.
    pub(super) fn text(&self, layout: Layout) -> String {
        let Mark { started_ms, client, host, pid, .. } = &self.job.run;
        let start = format!("started at {} by {}", utc(*started_ms), process(client, host, *pid));
        let schedule = self.schedule().map(|schedule| format!("schedule {schedule}"));
        let parts = [Some(self.outcome()), (!self.job.is_marked).then_some(start), schedule];
        let run = format!("latest run: {}", parts.into_iter().flatten().collect::<Vec<_>>().join("; "));
        self.mark.iter().map(describe).chain([run]).map(|line| layout.wrap(&line)).collect()
    }

    fn cells(&self) -> [String; COLUMNS.len()] {
        let run = &self.job.run;
        [
            lock_name(run.name.as_str()),
            utc(run.started_ms),
            self.mark.as_ref().map(|mark| utc(mark.period.until_ms())).unwrap_or_default(),
            client_on_host(&run.client, &run.host),
            run.pid.to_string(),
            run.session.to_string(),
            run.token.to_string(),
            self.job.ended_ms.map(|ended_ms| age(ended_ms.saturating_sub(run.started_ms))).unwrap_or_default(),
            self.outcome(),
            self.schedule().unwrap_or_default(),
        ]
    }

    /// "succeeded", or "failed (3), overdue".
    fn outcome(&self) -> String {
        let JobJson { outcome, status, hung, overdue, .. } = self.json();
        let status = status.map(|status| format!(" ({status})")).unwrap_or_default();
        format!("{}{status}{}", if hung { "hung" } else { outcome }, if overdue { ", overdue" } else { "" })
    }

    fn schedule(&self) -> Option<String> {
        self.job.schedule.as_ref().map(|it| one_line(&format!("{} {}", it.expression, it.time_zone)))
    }

    fn style(&self) -> Style {
        let has_failed = matches!(self.job.outcome, RunOutcome::Failed { .. } | RunOutcome::Lost);
        if has_failed || self.job.is_hung(self.now_ms) || self.job.is_overdue(self.now_ms) { BAD } else { Style::new() }
    }
}

/// "mark of report: started at ... by ..., done until ...".
pub(super) fn describe(mark: &Mark) -> String {
    let name = lock_name(mark.name.as_str());
    let who = process(&mark.client, &mark.host, mark.pid);
    format!("mark of {name}: started at {} by {who}, done until {}", utc(mark.started_ms), utc(mark.period.until_ms()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::lock_pages::examples::mark;

    fn state(outcome: RunOutcome, now_ms: u64) -> JobState {
        let schedule =
            Schedule { expression: "0 * * * *".into(), time_zone: "UTC\u{1b}".into(), next_start_ms: 7_200_000 };
        let job = Job { run: mark("a b"), is_marked: true, outcome, ended_ms: None, schedule: Some(schedule) };
        JobState { mark: Some(job.run.clone()), job, now_ms }
    }

    #[test]
    fn failed_hung_and_successful_runs_look_different() {
        let outcomes = [RunOutcome::Running, RunOutcome::Succeeded, RunOutcome::Failed { status: Some(3) }];
        let at = |now_ms| outcomes.map(|outcome| state(outcome, now_ms).outcome());
        assert_eq!(at(7_200_000), ["running", "succeeded", "failed (3)"]);
        assert_eq!(at(7_260_000), ["hung, overdue", "succeeded, overdue", "failed (3), overdue"]);
    }

    #[test]
    fn a_mark_is_one_line_or_one_object_with_the_documented_keys() {
        let line = visible_columns(state(RunOutcome::Lost, 0).cells(), false).join("  ");
        assert_eq!(line, "'a b'  1970-01-01T01:00:02Z  1970-01-01T02:00:00Z  cron on db1  lost  0 * * * * UTC");
        assert_eq!(
            serde_json::to_string(&MarkJson::from(&mark("a"))).expect("plain data"),
            concat!(
                r#"{"name":"a","from_ms":3600000,"until_ms":7200000,"started_ms":3602000,"session":3,"client":"cron","#,
                r#""host":"db1","pid":42,"token":17}"#
            )
        );
    }
}
