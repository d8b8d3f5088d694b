//! Job periods built from floating-point times, and job turns as plain values.

use std::time::{Duration, SystemTime};

use crate::engine;
use lock_client::{Period, period_of_call};

use super::{Error, Held};

/// A period truncates to whole milliseconds, and a time converted from floating point can fall a few nanoseconds short
/// of one.
const ROUNDING: Duration = Duration::from_micros(1);

/// The period that a call made now counts towards. Periods are measured from `offset` after the start of 1970 in UTC.
///
/// The period may not have begun yet, so run its job with `run_once_for(.., true)`, which waits for its start.
///
/// # Errors
/// Fails if the length is out of range.
pub fn every(length: Duration, offset: Duration) -> Result<Period, Error> {
    period_of_call(SystemTime::now(), length.saturating_add(ROUNDING), offset.saturating_add(ROUNDING))
        .map_err(|error| Error::invalid_period(error, length, offset))
}

/// The period between two times given in seconds since 1970, rounded to whole milliseconds.
///
/// # Errors
/// Fails if a time is negative or not finite, or if the length is out of range.
pub fn between(start_s: f64, end_s: f64) -> Result<Period, Error> {
    let ms = |seconds: f64| {
        if seconds.is_finite() && seconds >= 0.0 {
            Ok((seconds * 1000.0).round() as u64)
        } else {
            Err(Error::invalid("the period must start and end after 1970"))
        }
    };
    engine::period_between(ms(start_s)?, ms(end_s)?)
}

/// Whether the caller runs a job.
pub enum Turn {
    /// The caller must run the job, call [`Held::succeeded`] or [`Held::failed`], and release the lock.
    Run(Held),
    /// The caller must not run the job.
    Skip {
        /// `done` if the job has already run in this period, or `active` if a run is still in progress.
        status: &'static str,
        /// Client name, host and process id of that run, if the cluster has reported them.
        by: Option<(String, String, u32)>,
    },
}

impl From<engine::Turn> for Turn {
    fn from(turn: engine::Turn) -> Self {
        match turn {
            engine::Turn::Run(held) => Turn::Run(held),
            engine::Turn::Done(mark) => Turn::Skip { status: "done", by: Some((mark.client, mark.host, mark.pid)) },
            engine::Turn::Active(holder) => {
                Turn::Skip { status: "active", by: holder.map(|holder| (holder.client, holder.host, holder.pid)) }
            }
        }
    }
}
