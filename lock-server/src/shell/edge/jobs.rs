//! The handlers for marks and runs.

use std::time::Duration;

use lock_protocol::{
    BeginRun, Begun, CLOCK_REVISION, DeletedMarks, EndRun, FencingToken, LockName, Mark, Marked, Nesting,
    PERIOD_LEAD_MAX, Period, Refusal, SCHEDULE_MAX_BYTES, Schedule, SessionId, SetMark, TEAM_REVISION,
    TIME_ZONE_MAX_BYTES,
};

use super::access::Action;
use super::limits::shares::Lane;
use super::service::Service;
use crate::core::machine::Op;
use crate::core::primary::answers;

impl Service {
    pub(super) async fn on_set_mark(&self, mark: SetMark) -> Result<Marked, Refusal> {
        self.check_mark(&mark).await?;
        // Without a reason, a client of an earlier version does not prevent a downgrade of the members.
        let has_reason = self.caller.quota().marks.is_some() || self.edge.pulse.borrow().is_crowded;
        if self.edge.uses_revision(TEAM_REVISION) || (has_reason && self.edge.allows_revision(TEAM_REVISION)) {
            return Ok(self.begin(mark.into()).await?.marked);
        }
        self.check_permits().await?;
        let marked = answers::marked(&self.submit_one(Op::SetMark(mark)).await?)?;
        Ok(self.visible(Begun { marked, latest: None }).marked)
    }

    pub(super) async fn on_begin_run(&self, run: BeginRun) -> Result<Option<Begun>, Refusal> {
        self.check_mark(&run.mark).await?;
        run.schedule.as_ref().map_or(Ok(()), check_schedule)?;
        match self.may_use_revision(TEAM_REVISION).await? {
            true => self.begin(run).await.map(Some),
            false => Ok(None),
        }
    }

    pub(super) async fn on_end_run(&self, end: EndRun) -> Result<bool, Refusal> {
        self.record(end.session, Op::EndRun(end)).await
    }

    pub(super) async fn on_set_parent(&self, nesting: Nesting) -> Result<bool, Refusal> {
        self.record(nesting.session, Op::SetParent(nesting)).await
    }

    pub(super) async fn on_delete_mark(&self, name: LockName, token: FencingToken) -> Result<Option<Mark>, Refusal> {
        self.caller.may(Action::ForceRelease, name.as_str())?;
        let Some(reply) = self.submit_if_enabled(Op::DeleteMark { name, token }).await? else { return Ok(None) };
        let deleted = answers::deleted_mark(&reply)?;
        if let Some(mark) = &deleted {
            tracing::warn!(name = %mark.name, client = %self.caller, "an operator deleted this mark");
        }
        Ok(deleted)
    }

    pub(super) async fn on_delete_marks(
        &self,
        prefix: String,
        after: Option<LockName>,
    ) -> Result<DeletedMarks, Refusal> {
        self.caller.may(Action::ForceRelease, &prefix)?;
        self.check_revision(TEAM_REVISION, "deletions by prefix").await?;
        let op = Op::DeleteMarks { prefix: prefix.clone(), after };
        let deleted = answers::deleted_marks(&self.submit_one(op).await?)?;
        if deleted.count > 0 {
            tracing::warn!(prefix, count = deleted.count, client = %self.caller, "an operator deleted marks");
        }
        Ok(deleted)
    }

    async fn check_mark(&self, mark: &SetMark) -> Result<(), Refusal> {
        self.check_owner(mark.session).await?;
        self.caller.may(Action::Acquire, mark.name.as_str())?;
        // Only the primary knows the cluster's time.
        self.edge.wait_for_primary().await;
        self.edge.check_serving()?;
        check_lead(mark.period, self.edge.handle.agreed_time())
    }

    async fn begin(&self, run: BeginRun) -> Result<Begun, Refusal> {
        let (owner, quota) = (self.caller.identity(), self.caller.quota().marks);
        let time_ms = u64::try_from(self.edge.handle.agreed_time().as_millis()).unwrap_or(u64::MAX);
        let command = match self.edge.uses_revision(CLOCK_REVISION) {
            true => Op::BeginRunAt { run, owner, quota, time_ms }.encode(),
            false => Op::BeginRun { run, owner, quota }.encode(),
        };
        Ok(self.visible(answers::begun(&self.submit_encoded(Lane::Acquire, command).await?)?))
    }

    async fn record(&self, session: SessionId, op: Op) -> Result<bool, Refusal> {
        self.check_owner(session).await?;
        Ok(self.may_use_revision(TEAM_REVISION).await? && answers::recorded(&self.submit_one(op).await?)?)
    }

    /// Removes who ran the job, unless the client may list it.
    fn visible(&self, mut begun: Begun) -> Begun {
        let taken = if let Marked::Taken(mark) = &mut begun.marked { Some(mark) } else { None };
        for mark in taken.into_iter().chain(begun.latest.as_mut().map(|job| &mut job.run)) {
            if self.caller.may(Action::List, mark.name.as_str()).is_err() {
                (mark.session, mark.client, mark.host, mark.pid) = (SessionId(0), String::new(), String::new(), 0);
            }
        }
        begun
    }
}

fn check_schedule(schedule: &Schedule) -> Result<(), Refusal> {
    match schedule.expression.len() <= SCHEDULE_MAX_BYTES && schedule.time_zone.len() <= TIME_ZONE_MAX_BYTES {
        true => Ok(()),
        false => Err(Refusal::Invalid(format!(
            "a schedule has at most {SCHEDULE_MAX_BYTES} bytes, and its time zone at most {TIME_ZONE_MAX_BYTES}"
        ))),
    }
}

/// Refuses a period that begins too far in the future. Its mark would suppress all runs until then.
fn check_lead(period: Period, now: Duration) -> Result<(), Refusal> {
    let lead = Duration::from_millis(period.from_ms()).saturating_sub(now);
    match lead <= PERIOD_LEAD_MAX {
        true => Ok(()),
        false => Err(Refusal::Invalid(format!(
            "the period begins {} s after the primary's time, and at most {} s are allowed: check both clocks",
            lead.as_secs(),
            PERIOD_LEAD_MAX.as_secs()
        ))),
    }
}
