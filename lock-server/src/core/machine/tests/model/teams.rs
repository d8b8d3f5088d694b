//! The model's random ops, extended with owners, quotas and evictions. The model does not cover these, so the test
//! checks their invariants instead.

use lock_protocol::{BeginRun, EndRun, Nesting, OpenWith, RunOutcome, SessionOptions};

use super::*;

const QUOTAS: [u64; 3] = [4, 14, 1];

/// Replaces an op with its revision 6 counterpart.
fn to_revision_6(op: Op, machine: &Machine, random: &mut Random) -> Op {
    let [sessions, entries, marks] = QUOTAS;
    let owner = ["a", "b"][random.below(2) as usize].to_owned();
    match op {
        Op::Open(open) => {
            to_revision_6(Op::OpenWith(OpenWith { open, options: SessionOptions::default() }), machine, random)
        }
        Op::OpenWith(open) => Op::OpenAs { open, owner, quota: Some(sessions) },
        Op::Request { session, .. } if random.one_in(100) => Op::Evict { session, now: random.one_in(4) },
        Op::Request { session, .. } if random.one_in(50) => {
            Op::SetParent(Nesting { session, parent: machine.sessions.iter().next().map_or(session, |(id, _)| id) })
        }
        Op::Request { session, request, .. } if random.one_in(15) => Op::Withdraw { session, request },
        Op::Request { session, floor, request } => Op::RequestWithin { session, floor, request, quota: entries },
        Op::Publish(publish) => Op::PublishWithin { publish, quota: entries },
        Op::SetMark(mark) => {
            let run = BeginRun { marks_on_success: random.one_in(2), reports_end: true, ..mark.into() };
            Op::BeginRun { run, owner, quota: Some(marks) }
        }
        Op::DeleteMark { name, .. } => match machine.marks.by_name.get(&name) {
            Some(stored) if random.one_in(2) => Op::EndRun(EndRun {
                session: stored.mark.session,
                name,
                number: stored.number,
                outcome: RunOutcome::Succeeded,
                ended_ms: 1,
            }),
            _ => Op::DeleteMarks { prefix: name.to_string(), after: None },
        },
        other => other,
    }
}

#[test]
fn l37_no_owner_exceeds_a_quota_and_usage_is_the_same_after_a_restart() {
    let mut most = [0; 3];
    for seed in 0..short_or_long(4, 60) {
        let mut run = Run::new(seed);
        let mut random = Random(seed);
        let mut machine = Machine::new(LIMITS);
        let mut restarting = Machine::new(LIMITS);
        let mut whole = Vec::new();
        let mut parts = Vec::new();
        for number in 1..=1_000 {
            run.step();
            let op = to_revision_6(run.last_op.clone(), &machine, &mut random).encode();
            assert_eq!(machine.apply(number, &op), restarting.apply(number, &op));
            restarting.restore(&restarting.snapshot()).expect("own snapshot");
            assert_eq!(
                (&restarting.sessions.owners, restarting.resources()),
                (&machine.sessions.owners, machine.resources())
            );
            for (_, used) in machine.usage(None) {
                most = [most[0].max(used.sessions), most[1].max(used.lock_entries), most[2].max(used.marks)];
            }
            if parts.is_empty() {
                whole = restarting.snapshot();
            }
            let part = if parts.is_empty() { machine.begin_snapshot(1) } else { machine.next_snapshot_part(1) };
            parts.extend(part.bytes);
            assert!(!part.is_last || std::mem::take(&mut parts) == whole, "seed {seed}, op {number}");
        }
    }
    // Recoverers may exceed the session quota.
    assert!(most[0] >= QUOTAS[0] && most[1..] == QUOTAS[1..], "{most:?}");
}
