//! Scenarios for permits and marks.

use lock_protocol::{Command, ForceRelease, Marked, Outcome, Period, PermitSize, SetMark};

use super::{Primary, X, name, token};
use crate::core::machine::{Op, Reply};

/// A new session asks for this weight out of a limit of 3.
fn acquire(primary: &mut Primary, weight: u32) -> Outcome {
    let session = primary.open(primary.machine.applied_op().into(), 60_000);
    let size = PermitSize::new(3, weight).expect("within the limit");
    primary.request(session, Command::AcquirePermit { name: name("a"), size, wait: true })
}

#[test]
fn l33_a_small_request_does_not_overtake_a_large_one() {
    let mut primary = Primary::new();
    assert_eq!([1, 3, 1].map(|weight| acquire(&mut primary, weight))[2], Outcome::Queued);
}

#[test]
fn l33_the_weights_of_the_holders_stay_within_the_limit() {
    let mut primary = Primary::new();
    assert_eq!([2, 2].map(|weight| acquire(&mut primary, weight))[1], Outcome::Queued);
}

#[test]
fn l23_a_forced_permit_counts_until_its_holder_knows() {
    let mut primary = Primary::new();
    let Outcome::PermitGranted { token, .. } = acquire(&mut primary, 3) else { panic!("it is free") };
    primary.apply(&Op::ForcePermit(ForceRelease { name: name("a"), token, now: false }));
    assert_eq!(acquire(&mut primary, 1), Outcome::Queued);
}

/// L35: a host with a slow clock comes between two hosts that are in the next period.
#[test]
fn l35_a_slow_clock_does_not_start_a_job_twice_in_one_period() {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    let token = token(&primary.acquire(session, "a", X));
    let replies = [(1, 60), (2, 0), (3, 60)].map(|(number, from_ms)| {
        let period = Period::new(from_ms, from_ms + 60).expect("a period");
        let mark = SetMark { session, name: name("a"), token, number, period, started_ms: from_ms, only_check: false };
        primary.apply(&Op::SetMark(mark))
    });
    assert_ne!(replies[2], Reply::Marked(Marked::Yours));
}
