//! Reservations across a restore, which the simulator does not cover.

use lock_protocol::reservation::{ReservationAnswer, ReservationCall, Take, Term};
use rsm::StateMachine;

use super::{ms, name};
use crate::core::machine::{Machine, Op, Reply};

/// L44: the old cluster guaranteed a lock after the backup, and another holder immediately asks the restored cluster
/// for it.
#[test]
fn l44_a_restored_cluster_does_not_guarantee_a_lock_twice() {
    let mut old = Machine::default();
    assert!(is_guaranteed(&mut old, "kept", "alice"));
    let backup = old.snapshot();
    assert!(is_guaranteed(&mut old, "lost", "alice"));
    let mut new = Machine::restored(&backup, 1_000, ms(5_000)).expect("a snapshot");
    assert!(!is_guaranteed(&mut new, "lost", "bob"));
}

fn is_guaranteed(machine: &mut Machine, lock: &str, holder: &str) -> bool {
    let take = Take { wants_promise: true, ..Take::new(vec![name(lock)], holder, Term::Ms(5_000)) };
    let op = Op::Reservation { call: ReservationCall::Take(Box::new(take)), owner: String::new(), quota: None };
    let reply = Reply::decode(&machine.apply(machine.applied_op() + 1, &op.encode())).expect("replies decode");
    matches!(reply, Reply::Reservation(Ok(ReservationAnswer::Reserved(reserved))) if reserved.promise_ms.is_some())
}
