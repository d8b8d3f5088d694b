//! The periods of jobs from floating-point times, and their turns as plain values.

use std::time::{Duration, SystemTime};

use crate::engine;
use lock_client::{Period, period_of_call};

use super::{Error, Held};

/// A period drops fractions of a ms, and a time from a floating-point number can be a few ns short of a whole ms.
const ROUNDING: Duration = Duration::from_micros(1);

/// The period that a call counts towards now. Periods count from `offset` after the start of 1970 in UTC.
///
/// The period may not have begun yet, so run its job with `run_once_for(.., true)`, which waits for its start.
///
/// # Errors
/// The length is out of range.
pub fn every(length: Duration, offset: Duration) -> Result<Period, Error> {
    period_of_call(SystemTime::now(), length.saturating_add(ROUNDING), offset.saturating_add(ROUNDING))
        .map_err(|error| Error::invalid_period(error, length, offset))
}

/// The period between two times in seconds since 1970, rounded to whole ms.
///
/// # Errors
/// A time is negative or not finite, or the length is out of range.
pub fn between(start_s: f64, end_s: f64) -> Result<Period, Error> {
    let ms = |seconds: f64| match seconds.is_finite() && seconds >= 0.0 {
        true => Ok((seconds * 1000.0).round() as u64),
        false => Err(Error::invalid("the period must start and end after 1970")),
    };
    engine::period_between(ms(start_s)?, ms(end_s)?)
}

/// Whether the caller runs a job.
pub enum Turn {
    /// The caller must run the job, call [`Held::succeeded`] or [`Held::failed`], and release the lock.
    Run(Held),
    /// The caller must not run the job.
    Skip {
        /// `done` if the period has had its run, or `active` if a run has not ended.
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
