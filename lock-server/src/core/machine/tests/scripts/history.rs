//! What the history records, and with which timestamps.

use lock_protocol::history::{HistoryQuery, Order, Record, Selection};
use lock_protocol::{
    BeginRun, EndRun, ForceRelease, LockSet, LockValue, Period, PermitSize, Publish, RunOutcome, SessionEnd, SetMark,
};

use super::*;
use crate::core::history::{Batch, ObservedRole, Sampler};

const HOUR_MS: u64 = 3_600_000;
const A: SessionId = SessionId(1);
const B: SessionId = SessionId(2);
const C: SessionId = SessionId(3);

/// A member with three sessions and a one-second threshold. Its clock starts at 0.
struct Member {
    script: Script,
    sampler: Sampler,
    role: ObservedRole,
    now_ms: u64,
    batches: Vec<Batch>,
}

/// Kind, name, session, seconds, outcome and blockers.
fn line(record: &Record) -> String {
    let Record { kind, resource, session, start_ms, end_ms, outcome, .. } = record;
    let about = if record.is_start_estimated { "~" } else { "" };
    let blockers: String = record.blockers.iter().map(|blocker| format!(" <{}", blocker.session)).collect();
    format!("{kind:?} {} {session} {about}{}-{} {outcome:?}{blockers}", resource.name(), start_ms / 1000, end_ms / 1000)
}

fn query(prefix: &str) -> HistoryQuery {
    HistoryQuery {
        prefix: prefix.into(),
        exact: false,
        since_ms: 0,
        until_ms: u64::MAX,
        order: Order::Latest,
        limit: 9,
    }
}

impl Member {
    fn new(role: ObservedRole) -> Member {
        let mut script = Script::new();
        let mut sampler = Sampler::new(&mut script.machine, 1000, Vec::new());
        sampler.sample(&mut script.machine, role, 0);
        assert_eq!([1, 2, 3].map(|nonce| script.open(nonce, HOUR_MS)), [A, B, C]);
        Member { script, sampler, role, now_ms: 0, batches: Vec::new() }
    }

    /// Lets time pass. Returns the new records.
    fn advance_seconds(&mut self, seconds: u64) -> Vec<String> {
        let before = self.records().count();
        for _ in 0..seconds * 10 {
            self.script.tick(100, &[]);
            self.now_ms += 100;
            self.batches.extend(self.sampler.sample(&mut self.script.machine, self.role, self.now_ms));
        }
        self.records().skip(before).map(line).collect()
    }

    fn records(&self) -> impl Iterator<Item = &Record> {
        self.batches.iter().flat_map(|batch| &batch.entries).map(|one| &one.record)
    }

    fn ongoing(&self, prefix: &str) -> Vec<String> {
        let selection = Selection::new(query(prefix));
        let mut lines = Vec::new();
        let mut after = None;
        loop {
            let (uses, next) = self.sampler.ongoing(&self.script.machine, &query(prefix), after, &selection);
            lines.extend(uses.iter().map(|one| line(&one.record)));
            let Some(next) = next else { return lines };
            after = Some(next);
        }
    }

    fn hold(&mut self, session: SessionId, text: &str) -> FencingToken {
        token(&self.script.acquire(session, text, X))
    }

    fn abandon(&mut self, session: SessionId) {
        self.script.apply(&Op::End { session, end: SessionEnd::Abandoned });
    }

    fn begin_run(&mut self, session: SessionId, text: &str, reports_end: bool) -> FencingToken {
        let token = self.hold(session, text);
        let period = Period::new(1000, 3000).expect("a period");
        let mark = SetMark { session, name: name(text), token, number: 1, period, started_ms: 1000, only_check: false };
        self.script.apply(&Op::BeginRun {
            run: BeginRun { reports_end, ..mark.into() },
            owner: String::new(),
            quota: None,
        });
        token
    }

    fn install_snapshot(&mut self) {
        self.script.restart_from_snapshot();
        self.sampler.on_snapshot_installed(&mut self.script.machine);
    }
}

#[test]
fn a_short_use_builds_no_record_even_across_a_long_tick() {
    let mut member = Member::new(ObservedRole::Primary);
    member.advance_seconds(2);
    let held = member.hold(A, "a");
    member.script.acquire(B, "a", X);
    member.script.tick(1000, &[]);
    member.script.release(A, "a", held, None);
    member.script.apply(&Op::Close { session: B });
    assert!(member.script.machine.take_history_entries().0.is_empty());
}

#[test]
fn a_wait_blames_the_holder_that_delayed_it_most_even_if_another_held_the_lock_later() {
    let mut member = Member::new(ObservedRole::Primary);
    let token = member.hold(A, "a");
    let value = LockValue::new("v7").expect("a value");
    member.script.apply(&Op::Publish(Publish { session: A, name: name("a"), token, number: 1, value: value.clone() }));
    member.advance_seconds(2);
    member.script.acquire(B, "a", X);
    member.script.next(C, Command::AcquireAll { set: LockSet::new([(name("a"), S)]).expect("a set") });
    member.advance_seconds(3);
    assert_eq!(member.ongoing(""), ["Hold a 1 0-5 Ongoing", "Wait a 2 2-5 Ongoing <1", "Wait a 3 2-5 Ongoing <1"]);
    member.script.apply(&Op::Close { session: A });
    assert_eq!(member.advance_seconds(1), ["Hold a 1 0-5 Released", "Wait a 2 2-5 Granted <1"]);
    member.script.apply(&Op::Close { session: B });
    let token = FencingToken(member.script.op);
    assert_eq!(member.advance_seconds(1), ["Hold a 2 5-6 Released", "Wait a 3 2-6 Granted <1 <2"]);
    member.script.next(C, Command::Upgrade { name: name("a"), token });
    assert_eq!(member.advance_seconds(1), ["Hold a 3 6-7 Upgraded"]);
    assert_eq!(member.records().next().and_then(|record| record.value.clone()), Some(value));
}

#[test]
fn losses_and_forced_releases_are_recorded_however_short_the_hold_was() {
    let mut member = Member::new(ObservedRole::Primary);
    let token = member.hold(A, "a");
    member.script.apply(&Op::ForceRelease(ForceRelease { name: name("a"), token, now: false }));
    member.script.release(A, "a", token, None);
    member.hold(B, "b");
    member.abandon(B);
    member.hold(C, "c");
    member.script.apply(&Op::Evict { session: C, now: true });
    assert_eq!(member.advance_seconds(1), ["Hold a 1 0-0 Forced", "Hold b 2 0-0 Lost", "Hold c 3 0-0 Forced"]);
}

#[test]
fn permits_have_holds_and_waits_like_locks() {
    let mut member = Member::new(ObservedRole::Primary);
    for session in [A, B, C] {
        let size = PermitSize::new(1, 1).expect("a size");
        member.script.next(session, Command::AcquirePermit { name: name("p"), size, wait: true });
    }
    member.advance_seconds(2);
    member.script.apply(&Op::Close { session: C });
    assert_eq!(member.advance_seconds(1), ["Wait p 3 0-2 GaveUp <1"]);
    assert_eq!(member.ongoing("p"), ["Hold p 1 0-3 Ongoing", "Wait p 2 0-3 Ongoing <1"]);
    member.script.apply(&Op::ForcePermit(ForceRelease { name: name("p"), token: FencingToken(4), now: true }));
    member.abandon(B);
    assert_eq!(member.advance_seconds(1), ["Hold p 1 0-3 Forced", "Wait p 2 0-3 Granted <1", "Hold p 2 3-3 Lost"]);
}

#[test]
fn each_run_has_one_record_with_its_outcome() {
    let mut member = Member::new(ObservedRole::Primary);
    let token = member.begin_run(A, "a", true);
    member.begin_run(A, "b", false);
    member.begin_run(B, "c", true);
    member.script.apply(&Op::DeleteMark { name: name("a"), token });
    let outcome = RunOutcome::Failed { status: Some(3) };
    for _ in 0..2 {
        member.script.apply(&Op::EndRun(EndRun { session: A, name: name("a"), number: 1, outcome, ended_ms: 0 }));
    }
    member.script.apply(&Op::Close { session: A });
    assert_eq!(member.advance_seconds(1), ["Run a 1 0-0 Failed", "Run b 1 0-0 Started"]);
    assert_eq!(member.records().next().and_then(|record| record.status), Some(3));
    member.install_snapshot();
    member.advance_seconds(1);
    assert_eq!(member.ongoing(""), ["Hold c 2 0-2 Ongoing", "Run c 2 0-2 Ongoing"]);
    member.abandon(B);
    assert_eq!(member.advance_seconds(1), ["Run c 2 0-2 Lost", "Hold c 2 0-2 Lost"]);
}

#[test]
fn a_hold_keeps_its_start_time_across_an_outage_and_replayed_ops_are_not_recorded() {
    for (has_clock, expected) in [(true, "Hold a 1 2-3606 Released"), (false, "Hold a 1 ~3602-3606 Released")] {
        let mut member = Member::new(ObservedRole::Primary);
        member.advance_seconds(2);
        let held = member.hold(A, "a");
        member.hold(B, "b");
        member.advance_seconds(3);
        let segments = member.batches.pop().and_then(|batch| batch.segments).filter(|_| has_clock);
        member.script.restart_from_snapshot();
        member.sampler = Sampler::new(&mut member.script.machine, 1000, segments.unwrap_or_default());
        member.now_ms += HOUR_MS;
        member.abandon(B);
        assert_eq!(member.advance_seconds(1), [""; 0]);
        member.script.release(A, "a", held, None);
        assert_eq!(member.advance_seconds(1), [expected]);
    }
}

#[test]
fn a_backup_that_executes_old_ops_leaves_a_gap_instead_of_wrong_times() {
    let faults: [fn(&mut Member); 3] =
        [|member| member.now_ms += HOUR_MS, |member| member.script.advance_ms(4000, &[]), Member::install_snapshot];
    for fault in faults {
        let mut member = Member::new(ObservedRole::Backup);
        member.hold(A, "a");
        member.hold(B, "b");
        member.advance_seconds(1);
        member.batches.clear();
        fault(&mut member);
        member.advance_seconds(1);
        member.abandon(A);
        let lost_ms = member.now_ms;
        assert_eq!(member.advance_seconds(2), [""; 0]);
        assert!(member.batches.iter().all(|batch| batch.start_ms > lost_ms));
        member.abandon(B);
        assert_eq!(member.advance_seconds(1), [format!("Hold b 2 0-{} Lost", lost_ms / 1000 + 2)]);
    }
}

#[test]
fn a_short_failover_leaves_no_gap() {
    let mut member = Member::new(ObservedRole::Behind);
    for role in [ObservedRole::Backup, ObservedRole::Behind, ObservedRole::Primary] {
        member.role = role;
        member.advance_seconds(3);
    }
    assert!(member.batches.windows(2).all(|pair| pair[0].end_ms == pair[1].start_ms));
}

#[test]
fn a_session_that_dies_with_thousands_of_locks_leaves_room_for_other_records() {
    let mut member = Member::new(ObservedRole::Primary);
    for number in 1..=3000 {
        let command = Command::Acquire { name: name(&format!("many/{number}")), mode: X };
        let number = RequestNumber(number);
        member.script.apply(&Op::Request { session: A, floor: number, request: Request { number, command } });
    }
    member.hold(B, "other");
    member.advance_seconds(2);
    assert_eq!(member.ongoing("many/").len(), 3000);
    member.abandon(A);
    while member.script.apply(&Op::Sweep) == (Reply::Swept { more: true }) {}
    member.abandon(B);
    let lines = member.advance_seconds(1);
    assert_eq!(lines.last().map(String::as_str), Some("Hold other 2 0-2 Lost"));
    let dropped = member.batches.iter().map(|batch| &batch.dropped).find(|dropped| !dropped.is_empty()).expect("drops");
    assert_eq!(lines.len() as u64 + dropped.count, 3001);
    assert_eq!(["", "many/7", "other"].map(|prefix| dropped.affects(&query(prefix))), [true, true, false]);
}

#[test]
fn a_parked_lock_is_recorded_with_its_sender_as_released_forced_or_lost() {
    let mut member = Member::new(ObservedRole::Primary);
    let forced = member.script.park(A);
    member.script.force_release_a(forced.0, false);
    member.script.park(A);
    member.advance_seconds(12);
    member.script.apply(&Op::Sweep);
    member.script.park(A);
    member.advance_seconds(3);
    member.script.claim(B);
    member.advance_seconds(1);
    let ends: Vec<_> =
        member.records().map(|record| format!("{}{:?}", record.identity.client, record.outcome)).collect();
    assert_eq!(ends, ["Forced", "Lost", "Released"].map(|end| format!("parked for 10s by {end}")));
}
