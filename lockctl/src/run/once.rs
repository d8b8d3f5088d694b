//! `lockctl run --schedule` and `--once-per`: determines an invocation's period, and the message if it is skipped.

use std::time::SystemTime;

use lock_client::{Holder, LockName, Mark, Period, PeriodError, Retry, RunRequest, period_of_call};

use crate::cluster::period_request::Skip;
use crate::options::locking::Run;
use crate::output::failure::{Failure, exit};
use crate::output::text::{lock_name, process, readable_ms, shell_argument, utc};
use crate::run::calendar::Calendar;

const SAME_SCHEDULE_REMEDY: &str = "check that all hosts use the same schedule, and that no other job uses this name";

/// The run that an invocation at `now` asks for, or `None` if it is not a scheduled job.
pub(super) fn request(options: &Run, now: SystemTime) -> Result<Option<RunRequest>, Failure> {
    let once = &options.once;
    let retry = if once.retry_failed { Retry::AfterFailure } else { Retry::Never };
    let (option, request) = match (&once.schedule, once.once_per) {
        (Some(schedule), _) => {
            let calendar = Calendar::new(schedule, once.time_zone.as_deref()).map_err(Failure::usage)?;
            let now = now.try_into().map_err(Failure::system)?;
            let (period, schedule) = calendar.period(now).map_err(Failure::usage)?;
            ("--schedule", RunRequest::new(period, retry).with_schedule(schedule))
        }
        (None, Some(length)) => match period_of_call(now, length, once.offset.unwrap_or_default()) {
            Ok(period) => ("--once-per", RunRequest::new(period, retry)),
            Err(error @ PeriodError::Clock) => return Err(Failure::system(error)),
            Err(error) => return Err(Failure::usage(error)),
        },
        (None, None) => return Ok(None),
    };
    if options.names.len() != 1 {
        return Err(Failure::usage(format!("{option} requires a single lock name, which identifies the job")));
    }
    Ok(Some(request.reporting_end()))
}

/// Says who ran the job and when, or what is preventing this period's run.
pub(super) fn skip_message(name: &LockName, period: Period, skip: &Skip) -> String {
    let reason = match skip {
        Skip::Done { mark, is_active: true } => format!("{} and is still running it", describe_run(mark)),
        Skip::Done { mark, is_active: false } => describe_run(mark),
        Skip::Active { holder: Some(holder), .. } => format!("a run is still active: {}", describe_holder(holder)),
        Skip::Active { run, holder: None } => format!("a run is still active: {}", describe_run(run)),
        Skip::Held { holder: Some(holder), .. } => describe_holder(holder),
        Skip::Held { holder: None, .. } => "another client holds its lock".to_owned(),
        Skip::Nested(reason) => reason.clone(),
    };
    let consequence = match skip {
        _ if skip.has_run_of(period) => format!("; the period ends at {}", utc(period.until_ms())),
        Skip::Done { mark, .. } if skip.exit_status(period) == exit::OTHER_SCHEDULE => format!(
            ". That run is for {}, not for this period ({}); {SAME_SCHEDULE_REMEDY}. If you changed the schedule on purpose, \
             run: lockctl delete-mark {}",
            span(mark.period),
            span(period),
            shell_argument(name.as_str())
        ),
        Skip::Done { mark, .. } => format!(
            ". That run was recorded for {}, not for this period ({}); check that the hosts' clocks and options \
             match. To discard the record, run: lockctl delete-mark {}",
            span(mark.period),
            span(period),
            shell_argument(name.as_str())
        ),
        Skip::Active { .. } | Skip::Held { .. } => {
            format!("; no run has been recorded for this period ({})", span(period))
        }
        Skip::Nested(_) => String::new(),
    };
    format!("skipped {}: {reason}{consequence}", lock_name(name.as_str()))
}

/// The warning for a run whose period overlaps that of the previous run.
pub(super) fn schedule_changed(previous: &Mark, period: Period) -> String {
    format!(
        "the schedule of {} has changed: {} for the period {}, but this run is for {}; if that is unexpected, \
         {SAME_SCHEDULE_REMEDY}",
        lock_name(previous.name.as_str()),
        describe_run(previous),
        span(previous.period),
        span(period)
    )
}

fn describe_run(run: &Mark) -> String {
    let is_hidden = run.client.is_empty() && run.host.is_empty();
    let who = if is_hidden { "another client".to_owned() } else { process(&run.client, &run.host, run.pid) };
    format!("{who} started it at {}", utc(run.started_ms))
}

fn describe_holder(holder: &Holder) -> String {
    format!(
        "{} has held its lock for {}",
        process(&holder.client, &holder.host, holder.pid),
        readable_ms(holder.since_ms)
    )
}

fn span(period: Period) -> String {
    format!("{} to {}", utc(period.from_ms()), utc(period.until_ms()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::lock_pages::examples::{holder, mark};

    #[test]
    fn a_skipped_run_says_who_ran_the_job_and_when() {
        let Mark { name, period, .. } = mark("report");
        assert_eq!(
            skip_message(&name, period, &Skip::Done { mark: mark("report"), is_active: false }),
            "skipped report: cron (host db1, pid 42) started it at 1970-01-01T01:00:02Z; \
             the period ends at 1970-01-01T02:00:00Z"
        );
        assert_eq!(
            skip_message(&name, period, &Skip::Active { run: mark("report"), holder: Some(holder(3)) }),
            "skipped report: a run is still active: indexer-7 (host db1, pid 42) has held its lock for 1 min 1 s; \
             the period ends at 1970-01-01T02:00:00Z"
        );
    }
}
