//! `lockctl run --once-per`: the period of a call, and what a skipped call says.

use std::time::SystemTime;

use lock_client::{LockName, Period, PeriodError};

use crate::cluster::period_request::{PeriodRequest, Skip};
use crate::options::locking::Run;
use crate::output::failure::Failure;
use crate::output::text::{age, lock_name, process, utc};

/// The period of a call at the time `now`, or `None` without `--once-per`.
pub(super) fn request(options: &Run, now: SystemTime) -> Result<Option<PeriodRequest>, Failure> {
    let Some(length) = options.once.once_per else { return Ok(None) };
    if options.names.len() > 1 {
        return Err(Failure::usage("--once-per takes one name, which is the name of the job"));
    }
    match Period::containing(now, length, options.once.offset.unwrap_or_default()) {
        Ok(period) => Ok(Some(PeriodRequest { period, retries: options.once.retry_failed })),
        Err(error @ PeriodError::Clock) => Err(Failure::system(error)),
        Err(error) => Err(Failure::usage(error)),
    }
}

/// Says who ran the job and when.
pub(super) fn skipped(name: &LockName, skip: &Skip) -> String {
    let reason = match skip {
        Skip::Done { mark, is_active } => {
            let (who, started) = (process(&mark.client, &mark.host, mark.pid), utc(mark.started_ms));
            let active = if *is_active { " and still runs it" } else { "" };
            format!("{who} started it at {started}{active}; the period ends at {}", utc(mark.period.until_ms()))
        }
        Skip::Active(Some(holder)) => {
            let who = process(&holder.client, &holder.host, holder.pid);
            format!("a run is still active: {who} has held its lock for {}", age(holder.since_ms))
        }
        Skip::Active(None) => "another run was still active".to_owned(),
    };
    format!("skipped {}: {reason}", lock_name(name.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::lock_pages::examples::{holder, mark};

    #[test]
    fn a_skipped_run_says_who_ran_the_job_and_when() {
        let name = mark("report").name;
        assert_eq!(
            skipped(&name, &Skip::Done { mark: mark("report"), is_active: false }),
            "skipped report: cron (host db1, pid 42) started it at 1970-01-01T01:00:02Z; \
             the period ends at 1970-01-01T02:00:00Z"
        );
        assert_eq!(
            skipped(&name, &Skip::Active(Some(holder(3)))),
            "skipped report: a run is still active: indexer-7 (host db1, pid 42) has held its lock for 1m 1s"
        );
    }
}
