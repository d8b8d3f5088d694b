//! Bucket faults to inject during the random calls.
//!
//! A call fails after 30 s, and four unanswered attempts at a request take longer than that, so we limit how many
//! faults can start during one call. Otherwise, an unlucky sequence would fail the test even though yfs follows its
//! rules.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant, SystemTime};

use test_bucket::{Fault, Proxy, random_rule};

/// Duration of an outage, which counts as one fault.
const OUTAGE: Duration = Duration::from_secs(3);

pub(crate) struct RandomFaults {
    is_long: bool,
    /// Number of faults that may start before the next call.
    allowed: Arc<AtomicU32>,
}

impl RandomFaults {
    pub(crate) fn new(is_long: bool) -> Self {
        RandomFaults { is_long, allowed: Arc::default() }
    }

    /// Allows one more fault, or two in a long run.
    pub(crate) fn on_call(&self) {
        self.allowed.store(if self.is_long { 2 } else { 1 }, Ordering::Relaxed);
    }

    /// Disturbs one request in eight, and starts an outage on one in fifty. A short run has a third as many faults,
    /// because most of them cost seconds. The disturbed requests are listed in `faults.log` in `dir`.
    pub(crate) fn start(&self, proxy: &Proxy, seed: u64, dir: &Path) {
        let rarity = if self.is_long { 1 } else { 3 };
        let allowed = Arc::clone(&self.allowed);
        let faults = [&Fault::TRANSIENT[..], &[Fault::ChangeUpload, Fault::ChangeAnswer]].concat();
        let mut single = random_rule(seed, 8 * rarity, &faults);
        let kinds = [Fault::Hang, Fault::Drop, Fault::Reject(403, "AccessDenied"), Fault::FULL];
        let mut begins = random_rule(!seed, 50 * rarity, &kinds);
        let mut outage: Option<(Fault, Instant)> = None;
        let mut log = File::create(dir.join("faults.log")).expect("created");
        proxy.set_rule(move |request| {
            let may_begin =
                |_: &Fault| allowed.try_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_sub(1)).is_ok();
            outage = outage.filter(|(_, began)| began.elapsed() < OUTAGE);
            outage = outage.or_else(|| Some((begins().filter(may_begin)?, Instant::now())));
            let lasting = outage.map(|(fault, _)| fault).filter(|it| *it != Fault::FULL || request.method == "PUT");
            let fault = lasting.or_else(|| single().filter(may_begin))?;
            let ms = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_millis();
            let time = format!("{:02}:{:02}.{:03}", ms / 60_000 % 60, ms / 1000 % 60, ms % 1000);
            writeln!(log, "{time} {fault:?}: {} {}", request.method, request.target).expect("written");
            Some(fault)
        });
    }
}
