//! The options of `connect` and `runOnce`, and conversions to and from milliseconds.

use std::time::Duration;

use lock_client::{LEASE_MAX, LEASE_MIN, LOCK_DELAY_MAX, OUTAGE_GRACE_MAX, OUTAGE_GRACE_MIN, Period};
use napi_derive::napi;
use plumeria::binding::{Error, Options, Settings, between, duration, duration_between, every};

/// The options, after JavaScript has checked their types. Times are in ms.
#[napi(object, object_to_js = false)]
pub struct Arguments {
    pub endpoints: Option<String>,
    pub name: String,
    pub lease: Option<f64>,
    pub lock_delay: Option<f64>,
    pub connect_timeout: Option<f64>,
    pub credentials: Option<String>,
    pub tls_cert: Option<String>,
    pub tls_key: Option<String>,
    pub tls_ca: Option<String>,
    pub tls_cluster: Option<String>,
    pub cache: Option<bool>,
    pub has_revoke_hook: bool,
    pub has_listener: bool,
}

impl Arguments {
    pub(crate) fn settings(self) -> Result<Settings, Error> {
        let options = Options {
            endpoints: self.endpoints,
            name: self.name,
            lease_s: seconds_within("lease", self.lease, LEASE_MIN, LEASE_MAX)?,
            lock_delay_s: seconds_within("lockDelay", self.lock_delay, Duration::ZERO, LOCK_DELAY_MAX)?,
            connect_timeout_s: self.connect_timeout.map(|ms| ms / 1000.0),
            tls_cert: self.tls_cert.map(Into::into),
            tls_key: self.tls_key.map(Into::into),
            tls_ca: self.tls_ca.map(Into::into),
            tls_cluster: self.tls_cluster,
            cache: self.cache,
            has_revoke_hook: self.has_revoke_hook,
        };
        Ok(Settings::with_credentials(&options, self.credentials.as_deref())?.with_listener(self.has_listener))
    }
}

/// The period of a job: either its start and end, or the length and offset of repeating periods. Times are in ms.
#[napi(object, object_to_js = false)]
pub struct Schedule {
    pub period: Option<f64>,
    pub offset: Option<f64>,
    pub start: Option<f64>,
    pub end: Option<f64>,
}

impl Schedule {
    pub(crate) fn period(self) -> Result<Period, Error> {
        match self.start.zip(self.end) {
            Some((start_ms, end_ms)) => between(start_ms / 1000.0, end_ms / 1000.0),
            None => every(from_ms(self.period)?.unwrap_or_default(), from_ms(self.offset)?.unwrap_or_default()),
        }
    }
}

/// Checks the option `outageGrace`.
pub(crate) fn outage_grace(ms: Option<f64>) -> Result<Duration, Error> {
    Ok(seconds_within("outageGrace", ms.filter(|ms| *ms != 0.0), OUTAGE_GRACE_MIN, OUTAGE_GRACE_MAX)?
        .map_or(Duration::ZERO, Duration::from_secs_f64))
}

/// The engine checks the same range, but its error would spell the option differently.
fn seconds_within(option: &str, ms: Option<f64>, min: Duration, max: Duration) -> Result<Option<f64>, Error> {
    ms.map(|ms| Ok(duration_between(option, ms / 1000.0, min, max)?.as_secs_f64())).transpose()
}

pub(crate) fn from_ms(ms: Option<f64>) -> Result<Option<Duration>, Error> {
    ms.map(|ms| duration("a duration", ms / 1000.0)).transpose()
}

/// Rounds down, because Node's timers and `AbortSignal.timeout` take only whole numbers.
pub(crate) fn to_ms(time: Duration) -> f64 {
    time.as_millis() as f64
}
