//! The edge's counters: requests, refusals, and calls to clients.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lock_protocol::{Command, LockName, Marked, Outcome, Refusal};
use parking_lot::Mutex;
use rsm_service::{Labelled, label};

use super::named::Events;
use super::outages::Outages;
use super::usage::QUOTA_RESOURCES;
use crate::core::machine::{Durations, JobFault};
use crate::core::primary::wording::ExceededQuota;
use crate::shell::options::metrics_names::ShownNames;

label! {
    /// Kinds of requests.
    pub(crate) Request {
        Open = "open",
        Acquire = "acquire",
        Release = "release",
        Cancel = "cancel",
        Downgrade = "downgrade",
        Upgrade = "upgrade",
        KeepAlive = "keep_alive",
        Close = "close",
        Query = "query",
        ForceRelease = "force_release",
        Recovery = "recovery",
        Status = "status",
        ChangeMembers = "change_members",
        Backup = "backup",
        AcquireAll = "acquire_all",
        Publish = "publish",
        Watch = "watch",
        AcquirePermit = "acquire_permit",
        ReleasePermit = "release_permit",
        SetMark = "set_mark",
        DeleteMark = "delete_mark",
        Attach = "attach",
        Reservation = "reservation",
        IsInUse = "is_in_use",
    }
}

label! {
    /// Reasons for rejecting a request.
    pub(crate) Reason {
        NotPrimary = "not_primary",
        ViewChanging = "view_changing",
        Busy = "busy",
        Unknown = "unknown",
        SessionGone = "session_gone",
        Invalid = "invalid",
        LimitReached = "limit_reached",
        Denied = "denied",
    }
}

label! {
    /// Results of calls to clients.
    pub(crate) Callback {
        Acknowledged = "acknowledged",
        Failed = "failed",
        NotConnected = "not_connected",
    }
}

/// All of the edge's counters.
#[derive(Debug)]
pub(crate) struct Counters {
    pub(super) requests: Labelled,
    pub(super) refusals: Labelled,
    pub(super) quota_refusals: Labelled,
    pub(super) callbacks: Labelled,
    pub(super) shown_names: ShownNames,
    pub(super) job_faults: Events,
    pub(super) refused_identities: Events,
    pub(crate) outages: Outages,
    /// Grants that holders were asked to give up.
    revokes: AtomicU64,
    /// Time from reading an acquire to answering it. Only a scrape contends for the mutex.
    acquire_latencies: Mutex<Durations>,
}

impl Counters {
    pub(crate) fn new(shown_names: ShownNames) -> Self {
        Counters {
            job_faults: Events::new(shown_names.clone()),
            refused_identities: Events::new(shown_names.clone()),
            shown_names,
            outages: Outages::default(),
            requests: Labelled::new(Request::NAMES),
            refusals: Labelled::new(Reason::NAMES),
            quota_refusals: Labelled::new(QUOTA_RESOURCES),
            callbacks: Labelled::new(Callback::NAMES),
            revokes: AtomicU64::new(0),
            acquire_latencies: Mutex::default(),
        }
    }

    pub(crate) fn job_fault(&self, name: &LockName, fault: JobFault) {
        let kind = match fault {
            JobFault::Failed => "failed",
            JobFault::MissedStart => "missed_start",
            JobFault::ScheduleChanged => "schedule_changed",
        };
        self.job_faults.note(kind, name.as_str());
    }

    pub(crate) fn count_request(&self, request: Request) {
        self.requests.add(request as usize, 1);
    }

    /// Counts the requests in a submission. Returns the number of acquires.
    pub(crate) fn count_commands<'a>(&self, commands: impl Iterator<Item = &'a Command>) -> u64 {
        let mut counts = [0; Request::NAMES.len()];
        for command in commands {
            let request = match command {
                Command::Acquire { .. } => Request::Acquire,
                Command::Cancel { .. } => Request::Cancel,
                Command::Release { .. } => Request::Release,
                Command::Downgrade { .. } => Request::Downgrade,
                Command::Upgrade { .. } => Request::Upgrade,
                Command::AcquireAll { .. } => Request::AcquireAll,
                Command::AcquirePermit { .. } => Request::AcquirePermit,
                Command::ReleasePermit { .. } => Request::ReleasePermit,
            };
            counts[request as usize] += 1;
        }
        for (index, count) in counts.into_iter().enumerate().filter(|(_, count)| *count > 0) {
            self.requests.add(index, count);
        }
        [Request::Acquire, Request::AcquireAll, Request::AcquirePermit].map(|kind| counts[kind as usize]).iter().sum()
    }

    /// Counts acquires that were answered this long after they were read.
    pub(crate) fn record_acquire_latency(&self, count: u64, after: Duration) {
        if count > 0 {
            let us = u64::try_from(after.as_micros()).unwrap_or(u64::MAX);
            self.acquire_latencies.lock().record_many(us, count);
        }
    }

    pub(super) fn acquire_latencies(&self) -> Durations {
        *self.acquire_latencies.lock()
    }

    /// Counts the refusal, if the request was rejected.
    pub(crate) fn count_refusal<T>(&self, answer: Result<T, Refusal>) -> Result<T, Refusal> {
        if let Err(refusal) = &answer {
            let reason = match refusal {
                Refusal::NotPrimary { .. } => Reason::NotPrimary,
                Refusal::ViewChanging => Reason::ViewChanging,
                Refusal::Busy(_) => Reason::Busy,
                Refusal::Unknown => Reason::Unknown,
                Refusal::SessionGone => Reason::SessionGone,
                Refusal::Invalid(text) if ExceededQuota::parse(text).is_some() => {
                    self.count_limit_refusal(text);
                    return answer;
                }
                Refusal::Invalid(_) => Reason::Invalid,
                Refusal::Denied(_) => Reason::Denied,
            };
            self.refusals.add(reason as usize, 1);
        }
        answer
    }

    /// Counts the rejected requests in a submission.
    pub(crate) fn count_rejected_outcomes(&self, outcomes: &[Outcome]) {
        for outcome in outcomes {
            match outcome {
                Outcome::SessionGone => self.refusals.add(Reason::SessionGone as usize, 1),
                Outcome::LimitReached { limit } => self.count_limit_refusal(limit),
                Outcome::Denied { .. } => self.refusals.add(Reason::Denied as usize, 1),
                _ => {}
            }
        }
    }

    /// Counts a rejected mark.
    pub(crate) fn count_rejected_mark(&self, marked: &Marked) {
        if let Marked::LimitReached { limit } = marked {
            self.count_limit_refusal(limit);
        }
    }

    /// Counts a refusal by the limit or quota with this message.
    pub(crate) fn count_limit_refusal(&self, text: &str) {
        self.refusals.add(Reason::LimitReached as usize, 1);
        let Some(ExceededQuota { key, owner }) = ExceededQuota::parse(text) else { return };
        if let Some(index) = QUOTA_RESOURCES.iter().position(|resource| resource.split('_').eq(key.split('-'))) {
            self.refused_identities.note(QUOTA_RESOURCES[index], owner);
            self.quota_refusals.add(index, 1);
        }
    }

    pub(crate) fn count_callback(&self, callback: Callback) {
        self.callbacks.add(callback as usize, 1);
    }

    pub(crate) fn count_revokes(&self, count: usize) {
        self.revokes.fetch_add(count as u64, Ordering::Relaxed);
    }

    pub(super) fn revoke_count(&self) -> u64 {
        self.revokes.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use lock_protocol::{Mode, RequestNumber};

    use super::*;

    fn of(labelled: &Labelled, name: &str) -> u64 {
        labelled.iter().find(|(other, _)| *other == name).expect("a value of the label").1
    }

    #[test]
    fn the_commands_of_a_submission_are_counted_by_kind() {
        let counters = Counters::new(ShownNames::default());
        let name = LockName::new("a").expect("a name");
        let acquire = Command::Acquire { name: name.clone(), mode: Mode::Shared };
        let cancel = Command::Cancel { name, acquire: RequestNumber(1) };
        assert_eq!(counters.count_commands([&acquire, &cancel, &acquire].into_iter()), 2);
        let counts = ["acquire", "cancel", "upgrade"].map(|kind| of(&counters.requests, kind));
        assert_eq!(counts, [2, 1, 0]);
    }
}
