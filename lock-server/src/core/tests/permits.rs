//! Scenarios of permits and marks for the injected bugs. Each returns whether it goes wrong.

use lock_protocol::{Command, ForceRelease, Marked, Outcome, Period, PermitSize, SetMark};

use super::{Primary, X, name, token};
use crate::core::machine::{Op, Reply};

/// A new session asks for this part of a limit of 3.
fn acquire(primary: &mut Primary, weight: u32) -> Outcome {
    let session = primary.open(primary.machine.applied().into(), 60_000);
    let size = PermitSize::new(3, weight).expect("within the limit");
    primary.ask(session, Command::AcquirePermit { name: name("a"), size, wait: true })
}

pub(super) fn small_request_overtakes_a_large_one() -> bool {
    let mut primary = Primary::new();
    [1, 3, 1].map(|weight| acquire(&mut primary, weight))[2] != Outcome::Queued
}

pub(super) fn weights_exceed_the_limit() -> bool {
    let mut primary = Primary::new();
    [2, 2].map(|weight| acquire(&mut primary, weight))[1] != Outcome::Queued
}

pub(super) fn forced_permit_passes_on_before_its_holder_knows() -> bool {
    let mut primary = Primary::new();
    let Outcome::PermitGranted { token, .. } = acquire(&mut primary, 3) else { panic!("it is free") };
    primary.apply(&Op::ForcePermit(ForceRelease { name: name("a"), token, now: false }));
    acquire(&mut primary, 1) != Outcome::Queued
}

/// L35: a host with a slow clock comes between two hosts that are in the next period.
pub(super) fn period_has_two_starts() -> bool {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    let token = token(&primary.acquire(session, "a", X));
    let replies = [(1, 60), (2, 0), (3, 60)].map(|(number, from_ms)| {
        let period = Period::new(from_ms, from_ms + 60).expect("a period");
        let mark = SetMark { session, name: name("a"), token, number, period, started_ms: from_ms, only_check: false };
        primary.apply(&Op::SetMark(mark))
    });
    replies[2] == Reply::Marked(Marked::Yours)
}
