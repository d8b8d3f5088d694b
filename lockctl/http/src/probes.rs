//! The service's health, readiness and metrics endpoints.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use daemon::metrics::Page;
use hyper::StatusCode;
use parking_lot::Mutex;

use crate::answers::{HttpAnswer, text};
use crate::cluster::NOT_CONNECTED;
use crate::routes::Probe;
use crate::secrets::Secrets;
use crate::service::Service;
use crate::sessions::{SESSIONS_MAX, Sessions};

daemon::families! {
    INFO: Gauge "info" "Always 1, with the version as a label.";
    READY: Gauge "ready" "1 if /readyz returns 200.";
    SESSIONS: Gauge "sessions" "Current number of caller sessions.";
    SESSIONS_LIMIT: Gauge "sessions_max" "Maximum number of caller sessions.";
    HELD: Gauge "held" "Locks and permits held by callers.";
    WAITING: Gauge "waiting" "Locks and permits awaited by callers.";
    EXPIRED: Counter "sessions_expired_total" "Sessions that expired because they were not renewed.";
    FILE_REJECTED: Gauge "file_rejected" "1 if a file is invalid and the service is using its previous contents.";
    ANSWERS: Counter "answers_total" "Responses, by HTTP status (label `code`).";
    LINES_DROPPED: Counter "log_lines_dropped_total" "Output lines that could not be written.";
    CERTIFICATE_END: Gauge "certificate_end_seconds" "Expiry time of the HTTPS certificate, in seconds since 1970.";
}

/// Counts responses, and handles probes.
#[derive(Default)]
pub(crate) struct Probes {
    answers: Mutex<BTreeMap<u16, u64>>,
}

impl Probes {
    pub(crate) fn count(&self, status: StatusCode) {
        *self.answers.lock().entry(status.as_u16()).or_default() += 1;
    }

    pub(crate) fn answer(&self, probe: Probe, service: &Service, secrets: &Secrets) -> HttpAnswer {
        match probe {
            // Getting here proves that the thread that serves callers is responsive.
            Probe::Health => text(StatusCode::OK, "ok\n".to_owned()),
            Probe::Readiness => match not_ready_reason(service, secrets) {
                Some(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
                None => text(StatusCode::OK, "ready\n".to_owned()),
            },
            Probe::Metrics => text(StatusCode::OK, self.metrics(service, secrets)),
        }
    }

    /// Returns all metrics in the Prometheus text format. No label contains user-supplied text.
    fn metrics(&self, service: &Service, secrets: &Secrets) -> String {
        let counts = service.inspect(Sessions::counts);
        let is_ready = not_ready_reason(service, secrets).is_none();
        let rejected = secrets.rejections().map(|(file, why)| (file, u8::from(why.is_some())));

        let mut page = Page::new("plumeria_http");
        page.info(&INFO, &[("version", env!("CARGO_PKG_VERSION"))]);
        page.value(&READY, u8::from(is_ready));
        page.value(&SESSIONS, counts.sessions);
        page.value(&SESSIONS_LIMIT, SESSIONS_MAX);
        page.value(&HELD, counts.held);
        page.value(&WAITING, counts.waiting);
        page.value(&EXPIRED, counts.expired);
        page.labelled(&FILE_REJECTED, "file", rejected);
        page.labelled(&ANSWERS, "code", self.answers.lock().iter());
        page.value(&LINES_DROPPED, daemon::output::dropped_lines());
        if let Some(certificate) = secrets.certificate()
            && let Ok(end) = certificate.validity.end().duration_since(UNIX_EPOCH)
        {
            page.value(&CERTIFICATE_END, end.as_secs());
        }
        page.text()
    }
}

/// The reason, if any, why a new caller would be unable to acquire a lock.
fn not_ready_reason(service: &Service, secrets: &Secrets) -> Option<&'static str> {
    if service.inspect(Sessions::is_stopping) {
        Some("the service is stopping")
    } else if secrets.certificate().is_some_and(|it| !it.validity.contains(&SystemTime::now())) {
        Some("the HTTPS certificate has expired or is not valid yet")
    } else {
        (!service.cluster.is_responsive()).then_some(NOT_CONNECTED)
    }
}
