//! The handlers for marks and runs.

use std::time::Duration;

use lock_protocol::{
    BeginRun, Begun, DeletedMarks, EndRun, FencingToken, LockName, Mark, Marked, Nesting, PERIOD_LEAD_MAX, Period,
    Refusal, SCHEDULE_MAX_BYTES, Schedule, SessionId, SetMark, TIME_ZONE_MAX_BYTES,
};

use super::access::Action;
use super::service::Service;
use crate::core::machine::Op;
use crate::core::primary::answers;

impl Service {
    pub(super) async fn on_set_mark(&self, mark: SetMark) -> Result<Marked, Refusal> {
        self.check_mark(&mark).await?;
        Ok(self.begin(mark.into()).await?.marked)
    }

    pub(super) async fn on_begin_run(&self, run: BeginRun) -> Result<Begun, Refusal> {
        self.check_mark(&run.mark).await?;
        run.schedule.as_ref().map_or(Ok(()), check_schedule)?;
        self.begin(run).await
    }

    pub(super) async fn on_end_run(&self, end: EndRun) -> Result<bool, Refusal> {
        self.record(end.session, Op::EndRun(end)).await
    }

    pub(super) async fn on_set_parent(&self, nesting: Nesting) -> Result<bool, Refusal> {
        self.record(nesting.session, Op::SetParent(nesting)).await
    }

    pub(super) async fn on_delete_mark(&self, name: LockName, token: FencingToken) -> Result<Option<Mark>, Refusal> {
        self.caller.authorize(Action::ForceRelease, name.as_str())?;
        let _turn = self.query_turn().await;
        let deleted = answers::deleted_mark(&self.submit_one(Op::DeleteMark { name, token }).await?)?;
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
        self.caller.authorize(Action::ForceRelease, &prefix)?;
        let op = Op::DeleteMarks { prefix: prefix.clone(), after };
        let deleted = answers::deleted_marks(&self.submit_one(op).await?)?;
        if deleted.count > 0 {
            tracing::warn!(prefix, count = deleted.count, client = %self.caller, "an operator deleted marks");
        }
        Ok(deleted)
    }

    async fn check_mark(&self, mark: &SetMark) -> Result<(), Refusal> {
        self.check_owner(mark.session).await?;
        self.caller.authorize(Action::Acquire, mark.name.as_str())?;
        // Only the primary knows the cluster's time.
        self.edge.wait_for_primary().await;
        self.edge.check_serving()?;
        check_not_too_far_ahead(mark.period, self.edge.handle.agreed_time())
    }

    async fn begin(&self, run: BeginRun) -> Result<Begun, Refusal> {
        let owner = self.caller.identity();
        let quota = self.caller.quota().marks;
        let time_ms = u64::try_from(self.edge.handle.agreed_time().as_millis()).unwrap_or(u64::MAX);
        let reply = self.submit_one(Op::BeginRunAt { run, owner, quota, time_ms }).await?;
        Ok(self.redact_runner(answers::begun(&reply)?))
    }

    async fn record(&self, session: SessionId, op: Op) -> Result<bool, Refusal> {
        self.check_owner(session).await?;
        answers::recorded(&self.submit_one(op).await?)
    }

    /// Hides who ran the job, unless the client may list it.
    fn redact_runner(&self, mut begun: Begun) -> Begun {
        let taken = if let Marked::Taken(mark) = &mut begun.marked { Some(mark) } else { None };
        for mark in taken.into_iter().chain(begun.latest.as_mut().map(|job| &mut job.run)) {
            if self.caller.authorize(Action::List, mark.name.as_str()).is_err() {
                mark.session = SessionId(0);
                mark.client = String::new();
                mark.host = String::new();
                mark.pid = 0;
            }
        }
        begun
    }
}

fn check_schedule(schedule: &Schedule) -> Result<(), Refusal> {
    if schedule.expression.len() > SCHEDULE_MAX_BYTES || schedule.time_zone.len() > TIME_ZONE_MAX_BYTES {
        return Err(Refusal::Invalid(format!(
            "a schedule must be at most {SCHEDULE_MAX_BYTES} bytes long, and its time zone at most \
             {TIME_ZONE_MAX_BYTES}"
        )));
    }
    Ok(())
}

/// Rejects a period that begins too far in the future, since its mark would suppress all runs until then.
fn check_not_too_far_ahead(period: Period, now: Duration) -> Result<(), Refusal> {
    let lead = Duration::from_millis(period.from_ms()).saturating_sub(now);
    if lead > PERIOD_LEAD_MAX {
        return Err(Refusal::Invalid(format!(
            "the period begins {} after the primary's time, but the limit is {}; check both clocks (this host's and \
             the primary's)",
            wire::readable(lead),
            wire::readable(PERIOD_LEAD_MAX)
        )));
    }
    Ok(())
}
