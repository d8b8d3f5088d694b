//! Health, readiness and metrics of the service.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use hyper::StatusCode;
use parking_lot::Mutex;

use crate::answers::{HttpAnswer, text};
use crate::cluster::NOT_CONNECTED;
use crate::routes::Probe;
use crate::secrets::Secrets;
use crate::service::Service;
use crate::sessions::{SESSIONS_MAX, Sessions};

/// Counts answers, and answers probes.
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
            // The thread that serves the callers has answered.
            Probe::Health => text(StatusCode::OK, "ok\n".to_owned()),
            Probe::Readiness => match obstacle(service, secrets) {
                Some(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
                None => text(StatusCode::OK, "ready\n".to_owned()),
            },
            Probe::Metrics => text(StatusCode::OK, self.metrics(service, secrets)),
        }
    }

    /// Returns all metrics in the text format of Prometheus. No label contains text of a user.
    fn metrics(&self, service: &Service, secrets: &Secrets) -> String {
        let counts = service.look(Sessions::counts);
        let is_ready = obstacle(service, secrets).is_none();

        // A sample consists of its labels as text, and its value.
        let unlabelled = |value: u64| vec![(String::new(), value)];
        let version = vec![(format!("{{version=\"{}\"}}", env!("CARGO_PKG_VERSION")), 1)];
        let answers = self.answers.lock().iter().map(|(code, sum)| (format!("{{code=\"{code}\"}}"), *sum)).collect();
        let end = secrets.certificate().and_then(|it| it.validity.end().duration_since(UNIX_EPOCH).ok());
        let rejected = secrets.rejections().map(|(file, why)| (format!("{{file=\"{file}\"}}"), why.is_some().into()));

        let families = [
            ("info", "Always 1, with the version as a label.", version),
            ("ready", "1 if /readyz returns 200.", unlabelled(is_ready.into())),
            ("sessions", "Current number of caller sessions.", unlabelled(counts.sessions as u64)),
            ("sessions_max", "Maximum number of caller sessions.", unlabelled(SESSIONS_MAX as u64)),
            ("held", "Locks and permits held by callers.", unlabelled(counts.held as u64)),
            ("waiting", "Locks and permits awaited by callers.", unlabelled(counts.waiting as u64)),
            (
                "sessions_expired_total",
                "Sessions that expired because they were not renewed.",
                unlabelled(counts.expired),
            ),
            (
                "file_rejected",
                "1 if a file is invalid and the service is using its previous contents.",
                rejected.into(),
            ),
            ("answers_total", "Responses, by HTTP status (label `code`).", answers),
            (
                "log_lines_dropped_total",
                "Output lines that could not be written.",
                unlabelled(daemon::output::dropped_lines()),
            ),
            (
                "certificate_end_seconds",
                "Expiry time of the HTTPS certificate, in seconds since 1970.",
                end.map(|end| unlabelled(end.as_secs())).unwrap_or_default(),
            ),
        ];
        families.iter().map(|(name, help, samples)| family_text(name, help, samples)).collect()
    }
}

/// Returns the lines of one metric, or nothing if it has no sample.
fn family_text(name: &str, help: &str, samples: &[(String, u64)]) -> String {
    if samples.is_empty() {
        return String::new();
    }
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    let mut text = format!("# HELP plumeria_http_{name} {help}\n# TYPE plumeria_http_{name} {kind}\n");
    for (labels, value) in samples {
        text += &format!("plumeria_http_{name}{labels} {value}\n");
    }
    text
}

/// Why a new caller could not get a lock.
fn obstacle(service: &Service, secrets: &Secrets) -> Option<&'static str> {
    if service.look(Sessions::is_stopping) {
        Some("the service is stopping")
    } else if secrets.certificate().is_some_and(|it| !it.validity.contains(&SystemTime::now())) {
        Some("the HTTPS certificate is not valid at this time")
    } else {
        (!service.cluster.answers()).then_some(NOT_CONNECTED)
    }
}
