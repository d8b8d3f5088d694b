//! Periods that overlap the marked one. Times are in hours since 1970.

use lock_protocol::{BeginRun, Marked, Period, Schedule, SetMark};

use super::*;
use crate::core::machine::JobFault;

const HOUR_MS: u64 = 3_600_000;

/// Start and end of the period, time of the call, and whether the call specifies a schedule.
type Call = (u64, u64, u64, bool);

impl Script {
    /// Makes the call in a new session, and returns whether it may run.
    fn may_run(&mut self, (from, until, at, has_schedule): Call, op: impl Fn(BeginRun) -> Vec<u8>) -> bool {
        let session = self.open(self.op.into(), 60_000);
        let token = token(&self.acquire(session, "j", X));
        let period = Period::new(from * HOUR_MS, until * HOUR_MS).expect("a period");
        let started_ms = at * HOUR_MS;
        let mark = SetMark { session, name: name("j"), token, number: 1, period, started_ms, only_check: false };
        let schedule = Schedule { expression: "e".into(), time_zone: "z".into(), next_start_ms: period.until_ms() };
        let command = op(BeginRun { schedule: has_schedule.then_some(schedule), ..mark.into() });
        self.op += 1;
        let Ok(Reply::Begun(begun)) = Reply::decode(&self.machine.apply(self.op, &command)) else { panic!("no run") };
        self.release(session, "j", token, None);
        begun.marked == Marked::Yours
    }
}

fn timed(run: BeginRun) -> Vec<u8> {
    Op::BeginRunAt { time_ms: run.mark.started_ms, run, owner: String::new(), quota: None }.encode()
}

fn results<const N: usize>(calls: [Call; N], op: fn(BeginRun) -> Vec<u8>) -> ([bool; N], Vec<JobFault>) {
    let mut script = Script::new();
    let starts = calls.map(|call| script.may_run(call, op));
    (starts, script.machine.take_job_faults().into_iter().map(|(_, fault)| fault).collect())
}

#[test]
fn l35_after_a_change_from_daily_to_hourly_each_later_hour_runs_once_and_the_day_does_not_run_again() {
    for (old, new) in [(true, true), (true, false), (false, true), (false, false)] {
        let calls = [(24, 48, 25, old), (26, 27, 26, new), (26, 27, 26, new), (27, 28, 27, new)];
        assert_eq!(results(calls, timed), ([true, true, false, true], vec![JobFault::ScheduleChanged]));
        assert_eq!(results([calls[0], calls[1], (24, 48, 30, old)], timed).0, [true, true, false]);
    }
}

#[test]
fn l35_a_period_not_starting_after_the_last_run_and_its_period_is_skipped_and_reported() {
    for calls in [[(24, 48, 25, true), (25, 26, 25, true)], [(24, 48, 23, true), (24, 25, 24, true)]] {
        assert_eq!(results(calls, timed), ([true, false], vec![JobFault::ScheduleChanged]));
    }
}

#[test]
fn the_legacy_op_skips_runs_until_the_marked_period_ends_and_reports_it() {
    let untimed = |run| Op::BeginRun { run, owner: String::new(), quota: None }.encode();
    let calls = [(24, 48, 24, true), (26, 27, 26, true)];
    assert_eq!(results(calls, untimed), ([true, false], vec![JobFault::ScheduleChanged]));
}

#[test]
fn application_defined_periods_block_runs_until_they_end() {
    for (meaning, calls) in [
        ("a gap of 4 h", [(23, 27, 23, false), (24, 28, 24, false)]),
        ("a gap that varies", [(24, 48, 24, false), (25, 29, 25, false)]),
        ("until midnight", [(24, 48, 24, false), (36, 48, 36, false)]),
        ("a pause of an hourly job", [(25, 40, 25, false), (26, 27, 26, false)]),
        ("numbers of batches", [(0, 10, 0, false), (5, 6, 500_000, false)]),
    ] {
        assert_eq!(results(calls, timed).0, [true, false], "{meaning}");
    }
}

#[test]
fn the_mark_of_a_short_period_stays_until_the_long_period_before_it_has_ended() {
    for has_schedule in [true, false] {
        let mut script = Script::new();
        for call in [(720, 1440, 720, has_schedule), (721, 722, 721, false), (722, 723, 722, false)] {
            assert!(script.may_run(call, timed));
            script.restart_from_snapshot();
        }
        let is_due = [720, 745].map(|hours| script.machine.marks.first_due(hours * HOUR_MS * 1000).is_some());
        assert_eq!(is_due, [false, true]);
    }
}

#[test]
fn timed_run_encoding_is_stable() {
    let session = SessionId(7);
    let token = FencingToken(8);
    let period = Period::new(3, 4).expect("a period");
    let mark = SetMark { session, name: name("j"), token, number: 9, period, started_ms: 5, only_check: false };
    assert_eq!(timed(mark.into()), [2, 2, 7, 1, b'j', 8, 9, 3, 4, 5, 0, 0, 0, 0, 0, 0, 5]);
}
