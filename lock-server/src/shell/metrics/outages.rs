//! The outages that ended with this member as primary.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lock_protocol::history::{Impact, Outage};
use parking_lot::Mutex;
use rsm_service::Page;

use super::families::{OUTAGE_AGE, OUTAGE_LENGTH, OUTAGES};

/// Alerts need the gauges, because the first scrape after a restart already sees the incremented counter.
#[derive(Debug, Default)]
pub(crate) struct Outages {
    count: AtomicU64,
    /// End and length of the latest outage for each impact, so that a short outage does not hide a long one.
    latest: Mutex<BTreeMap<&'static str, (Instant, Duration)>>,
}

impl Outages {
    pub(crate) fn note(&self, outage: Outage) {
        let label = match outage.impact {
            Impact::NoSessions => "no_sessions",
            Impact::Harmless => "harmless",
            Impact::LeaseAtRisk => "lease_at_risk",
            Impact::LeaseExceeded => "lease_exceeded",
        };
        self.latest.lock().insert(label, (Instant::now(), Duration::from_millis(outage.duration_ms())));
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn write(&self, page: &mut Page) {
        page.value(&OUTAGES, self.count.load(Ordering::Relaxed));
        let latest = self.latest.lock().clone();
        page.labelled(&OUTAGE_LENGTH, "impact", latest.iter().map(|(label, (_, time))| (label, time.as_secs_f64())));
        page.labelled(&OUTAGE_AGE, "impact", latest.iter().map(|(label, (end, _))| (label, end.elapsed().as_secs())));
    }
}
