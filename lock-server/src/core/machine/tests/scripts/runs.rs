//! Run outcomes, and the mark budget.

use std::assert_matches;
use std::time::Duration;

use lock_protocol::{
    BeginRun, DeletedMarks, EndRun, ForceRelease, Marked, Nesting, Period, RunOutcome, Schedule, SetMark,
};

use super::*;

const FAILED: RunOutcome = RunOutcome::Failed { status: Some(3) };

impl Script {
    /// Acquires the job's lock, for a run in the period that begins at this second.
    fn attempt(&mut self, session: SessionId, job: &str, second: u64) -> BeginRun {
        let (Outcome::Granted { token, .. } | Outcome::AlreadyHeld { token, .. }) = self.acquire(session, job, X)
        else {
            panic!("'{job}' is not granted")
        };
        let period = Period::new(second * 1000, second * 1000 + 1000).expect("a period");
        let mark = SetMark {
            session,
            name: name(job),
            token,
            number: self.next_number,
            period,
            started_ms: 1,
            only_check: false,
        };
        BeginRun { reports_end: true, ..mark.into() }
    }

    fn begin(&mut self, run: &BeginRun, quota: Option<u64>) -> Marked {
        match self.apply(&Op::BeginRun { run: run.clone(), owner: "a".into(), quota }) {
            Reply::Begun(begun) => begun.marked,
            other => panic!("not begun: {other:?}"),
        }
    }

    fn end_run(&mut self, run: &BeginRun, outcome: RunOutcome) -> bool {
        let SetMark { session, name, number, .. } = run.mark.clone();
        self.apply(&Op::EndRun(EndRun { session, name, number, outcome, ended_ms: 2 })) == Reply::Recorded(true)
    }

    fn outcome(&mut self) -> Option<RunOutcome> {
        self.restart_from_snapshot();
        self.machine.job(&name("j")).map(|job| job.outcome)
    }
}

fn schedule() -> Option<Schedule> {
    Some(Schedule { expression: "* * * * *".into(), time_zone: "UTC".into(), next_start_ms: 2_000 })
}

#[test]
fn l39_a_run_keeps_the_first_outcome_that_it_reports() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    let run = script.attempt(session, "j", 1);
    script.begin(&run, None);
    assert_eq!(script.outcome(), Some(RunOutcome::Running));
    assert_eq!(
        [FAILED, RunOutcome::Succeeded, FAILED].map(|outcome| script.end_run(&run, outcome)),
        [true, false, true]
    );
    script.apply(&Op::Close { session });
    assert_eq!(script.outcome(), Some(FAILED));
}

#[test]
fn l39_a_run_whose_grant_ends_without_a_report_is_lost_unless_its_client_never_reports() {
    for (reports_end, outcome) in [(true, RunOutcome::Lost), (false, RunOutcome::Unknown)] {
        let session = SessionId(1);
        let token = FencingToken(2);
        let force = Op::ForceRelease(ForceRelease { name: name("j"), token, now: false });
        for end in [Op::Close { session }, Op::Evict { session, now: false }, force] {
            let mut script = Script::new();
            script.open(1, 60_000);
            let run = BeginRun { reports_end, ..script.attempt(session, "j", 1) };
            script.begin(&run, None);
            script.apply(&end);
            assert!(!script.end_run(&run, RunOutcome::Succeeded));
            assert_eq!(script.outcome(), Some(outcome));
        }
    }
}

#[test]
fn l35_a_failed_attempt_can_be_retried_and_does_not_reopen_an_earlier_period() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    let [earlier, first, late, second, third] =
        [1, 2, 1, 2, 2].map(|second| BeginRun { marks_on_success: true, ..script.attempt(session, "j", second) });
    for (run, outcome) in [(&earlier, RunOutcome::Succeeded), (&first, FAILED)] {
        assert_eq!((script.begin(run, None), script.end_run(run, outcome)), (Marked::Yours, true));
    }
    assert_eq!(script.outcome(), Some(FAILED));
    assert_matches!(script.begin(&late, None), Marked::Taken(mark) if mark.period == earlier.mark.period);
    assert_eq!([&second, &first].map(|run| script.begin(run, None)), [Marked::Yours, Marked::NotHeld]);
    assert!(script.end_run(&second, RunOutcome::Succeeded));
    assert_matches!(script.begin(&third, None), Marked::Taken(_));
}

#[test]
fn a_job_with_a_schedule_becomes_overdue_and_outlasts_time_and_a_restore() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    for (job, schedule) in [("j", schedule()), ("k", None)] {
        let run = BeginRun { schedule, ..script.attempt(session, job, 1) };
        script.begin(&run, None);
    }
    let jobs = script.machine.jobs("", None).entries;
    let states = |now_ms| jobs.iter().map(|job| (job.is_hung(now_ms), job.is_overdue(now_ms))).collect::<Vec<_>>();
    assert_eq!([states(2_499), states(2_500)], [[(false, false); 2], [(true, true), (true, false)]]);
    script.machine = Machine::restored(&script.machine.snapshot(), script.op, Duration::ZERO).expect("restored");
    script.machine.time.0 = u64::MAX / 2;
    script.apply(&Op::Sweep);
    assert_eq!(script.machine.usage(None).map(|(owner, used)| (owner, used.marks)).collect::<Vec<_>>(), [("a", 1)]);
    assert_eq!(script.outcome(), Some(RunOutcome::Lost));
}

#[test]
fn marks_that_filled_an_existing_cluster_get_their_own_budget_and_can_be_deleted_by_prefix() {
    let mut script = Script::with_limits(Limits { entries: 4 * 1_100, ..Limits::default() });
    let run_once = |script: &mut Script, job: &str| {
        let session = script.open(script.op.into(), 60_000);
        let mark = script.attempt(session, job, 1).mark;
        let reply = script.apply(&Op::SetMark(mark));
        script.apply(&Op::Close { session });
        reply == Reply::Marked(Marked::Yours)
    };
    assert_eq!((0..).take_while(|id| run_once(&mut script, &format!("order/{id}"))).count(), 1_099);
    script.apply(&Op::EnableTeams);
    assert_eq!(["orders", "other"].map(|job| run_once(&mut script, job)), [true, false]);
    assert_eq!(script.machine.resources()[1..], [("lock_entries", 0, 4_400), ("marks", 1_100, 1_100)]);
    let mut delete = |after| script.apply(&Op::DeleteMarks { prefix: "order/".into(), after });
    let Reply::DeletedMarks(DeletedMarks { count: 1_000, next }) = delete(None) else { panic!("no full step") };
    assert_eq!(delete(next), Reply::DeletedMarks(DeletedMarks { count: 99, next: None }));
    assert_eq!(script.machine.mark_count(), 1);
}

#[test]
fn l37_a_mark_quota_rejects_new_jobs_but_not_existing_ones() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    let runs = [("j", 1), ("k", 1), ("j", 2)].map(|(job, second)| script.attempt(session, job, second));
    let limit = "the quota marks = 1 of the client a is used up".into();
    assert_eq!(
        runs.map(|run| script.begin(&run, Some(1))),
        [Marked::Yours, Marked::LimitReached { limit }, Marked::Yours]
    );
}

/// The snapshot contains the running hash, which covers the bytes of all ops and replies.
#[test]
fn format_9_and_revision_6_op_encodings_are_stable() {
    let mut script = Script::new();
    script.apply(&Op::EnableTeams);
    let [parent, session] = ["a", "b"].map(|owner| script.open_as(owner, 60_000));
    assert_eq!(script.apply(&Op::SetParent(Nesting { session: parent, parent: session })), Reply::Recorded(false));
    script.apply(&Op::SetParent(Nesting { session, parent }));
    for (second, marks_on_success) in [(1, false), (1, false), (2, true)] {
        let run = BeginRun { schedule: schedule(), marks_on_success, ..script.attempt(session, "j", second) };
        script.begin(&run, Some(1));
        script.end_run(&run, FAILED);
    }
    let request = Request { number: RequestNumber(9), command: Command::Acquire { name: name("k"), mode: S } };
    script.apply(&Op::RequestWithin { session, floor: RequestNumber(9), request: request.clone(), quota: 2 });
    let token = FencingToken(script.op);
    let value = lock_protocol::LockValue::new("v").expect("a value");
    script.apply(&Op::PublishWithin {
        publish: lock_protocol::Publish { session, name: name("k"), token, number: 1, value },
        quota: 2,
    });
    script.apply(&Op::Withdraw { session, request });
    script.apply(&Op::DeleteMarks { prefix: "k".into(), after: None });
    script.apply(&Op::Evict { session, now: false });
    script.restart_from_snapshot();
    assert_eq!(script.machine.nestings(None).entries, [Nesting { session, parent }]);
    let snapshot: String = script.machine.snapshot().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(snapshot, include_str!("snapshot-v9.hex").split_whitespace().collect::<String>());
}

#[test]
fn the_next_run_counts_a_missed_start_and_an_unreported_loss() {
    for (second, has_reported, counts) in [(2, true, (0, 0)), (3, true, (1, 0)), (2, false, (0, 1))] {
        let mut script = Script::new();
        let session = script.open(1, 60_000);
        let [first, next] =
            [1, second].map(|second| BeginRun { schedule: schedule(), ..script.attempt(session, "j", second) });
        script.begin(&first, None);
        assert!(!has_reported || script.end_run(&first, RunOutcome::Succeeded));
        script.begin(&next, None);
        let statistics = script.machine.permit_statistics();
        assert_eq!((statistics.missed_starts, statistics.failed_runs), counts);
    }
}

#[test]
fn a_cluster_without_sessions_asks_for_ticks_until_its_marks_have_expired() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    let scheduled = BeginRun { schedule: schedule(), ..script.attempt(session, "scheduled", 1) };
    for run in [script.attempt(session, "j", 1), scheduled] {
        assert_eq!(script.begin(&run, Some(2)), Marked::Yours);
    }
    script.apply(&Op::Close { session });
    while script.machine.shortest_lease().is_some() {
        assert!(script.machine.service_time_us() < 25 * 3_600_000_000, "a mark with a schedule needs no ticks");
        script.tick(2000, &[]);
        script.apply(&Op::Sweep);
    }
    let session = script.open(2, 60_000);
    let run = script.attempt(session, "next", 1);
    assert_eq!(script.begin(&run, Some(2)), Marked::Yours, "the quota has room again");
}
