//! Feeds clock readings to the [`OutageDetector`], and passes its outages to the log, the metrics and the history.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_protocol::history::Outage;

use super::writer::Message;
use super::{History, files, now_ms};
use crate::core::history::{Clocks, ObservedRole, OutageDetector};
use crate::core::machine::Machine;
use crate::shell::metrics::Counters;

/// Owned by the replica, and never blocks. It also works when the history is off, but then ignores its files.
#[derive(Debug)]
pub(crate) struct OutageReporter {
    detector: OutageDetector,
    started_at: Instant,
    history: Arc<History>,
    counters: Arc<Counters>,
}

impl OutageReporter {
    pub(crate) fn new(history: Arc<History>, counters: Arc<Counters>) -> Self {
        let stored = files::read_served(&history.dir).filter(|_| history.settings.is_on());
        let began = Instant::now();
        OutageReporter { detector: OutageDetector::new(stored, clocks(began)), started_at: began, history, counters }
    }

    pub(crate) fn begin_serving(&mut self, machine: &Machine) {
        if let Some(outage) = self.detector.begin_serving(machine.progress(), clocks(self.started_at)) {
            self.report(outage);
        }
    }

    pub(crate) fn sample(&mut self, machine: &Machine, role: ObservedRole) {
        if let Some(outage) = self.detector.sample(role, machine.progress(), clocks(self.started_at)) {
            self.report(outage);
        }
        if let Some(served) = self.detector.last_active()
            && role != ObservedRole::Behind
        {
            self.write(Message::LastActive(served));
        }
    }

    fn report(&self, outage: Outage) {
        let start = std::time::UNIX_EPOCH + Duration::from_millis(outage.start_ms);
        tracing::warn!(
            start = %humantime::format_rfc3339_millis(start),
            start_estimated = outage.start_estimated,
            duration_ms = outage.duration_ms(),
            shortest_lease_ms = outage.shortest_lease_ms,
            "an outage of {:.1} s has ended: {}",
            Duration::from_millis(outage.duration_ms()).as_secs_f64(),
            outage.impact
        );
        self.counters.outages.note(outage);
        self.write(Message::Outage(outage));
    }

    fn write(&self, message: Message) {
        if self.history.settings.is_on() {
            drop(self.history.writer.try_send(message));
        }
    }
}

fn clocks(began: Instant) -> Clocks {
    Clocks { monotonic_ms: i64::try_from(began.elapsed().as_millis()).unwrap_or_default(), real_ms: now_ms() }
}
