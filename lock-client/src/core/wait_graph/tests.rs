use lock_protocol::{LockName, Mode, PermitSize, Share};

use super::*;

const X: Share = Share::Lock(Mode::Exclusive);
const S: Share = Share::Lock(Mode::Shared);

fn units(weight: u32, limit: u32) -> Share {
    Share::Permit { size: PermitSize::new(limit, weight).expect("a size"), slot: None }
}

fn lock(name: &str) -> Resource {
    Resource::Lock(LockName::new(name).expect("a name"))
}

/// Each holder or waiter is given as a session, a share and a number.
fn queue(name: &str, holders: &[(u64, Share, u64)], waiters: &[(u64, Share, u64)]) -> WaitQueue {
    let party = |&(session, share, number): &(u64, Share, u64)| Party {
        session: SessionId(session),
        client: String::new(),
        host: String::new(),
        pid: 0,
        share,
        number,
        since_ms: 0,
        lease_left_ms: Some(1),
        blocked_ms: None,
    };
    let is_lock = holders.iter().chain(waiters).all(|(_, share, _)| matches!(share, Share::Lock(_)));
    let resource = if is_lock { lock(name) } else { Resource::Semaphore(lock(name).name().clone()) };
    WaitQueue { resource, holders: holders.iter().map(party).collect(), waiters: waiters.iter().map(party).collect() }
}

/// Formats each link as "waiter resource blocker", with "behind" for a blocker that is not a holder.
fn cycles(queues: Vec<WaitQueue>) -> Vec<String> {
    nested_cycles(queues, &[])
}

/// `nestings` contains (inner, outer) session pairs.
fn nested_cycles(queues: Vec<WaitQueue>, nestings: &[(u64, u64)]) -> Vec<String> {
    let nesting = |&(inner, outer): &(u64, u64)| Nesting { session: SessionId(inner), parent: SessionId(outer) };
    let graph = WaitGraph::nested(queues, nestings.iter().map(nesting));
    let link = |link: &WaitLink| {
        let behind = if link.blocker_holds { "" } else { "behind " };
        format!("{} {} {behind}{}", link.waiter.session, link.resource.name(), link.blocker.session)
    };
    let cycle = |cycle: &Deadlock| cycle.links.iter().map(link).collect::<Vec<_>>().join(", ");
    graph.unchanged_since(&graph).deadlocks().iter().map(cycle).collect()
}

fn chain(queues: Vec<WaitQueue>, name: &str) -> Vec<String> {
    let step = |step: ChainStep<'_>| {
        let by = step.waiter.map(|waiter| format!(" by {}", waiter.session)).unwrap_or_default();
        let end =
            [(step.is_repeated, " repeated"), (step.is_cycle, " cycle")].map(|(is, text)| if is { text } else { "" });
        format!("{} {}{by}{}", step.depth, step.queue.resource.name(), end.concat())
    };
    WaitGraph::new(queues).chain(&lock(name)).into_iter().map(step).collect()
}

fn two_session_deadlock() -> Vec<WaitQueue> {
    vec![queue("a", &[(1, X, 1)], &[(3, X, 10), (2, X, 11)]), queue("b", &[(2, X, 2)], &[(1, X, 12)])]
}

#[test]
fn two_sessions_that_wait_for_each_other_form_one_cycle_without_the_bystander() {
    assert_eq!(cycles(two_session_deadlock()), ["1 b 2, 2 a 1"]);
    assert_eq!(chain(two_session_deadlock(), "a"), ["0 a", "1 b by 1", "2 a by 2 repeated cycle"]);
    assert_eq!(chain(two_session_deadlock(), "free"), [""; 0]);
}

#[test]
fn a_chain_that_ends_at_an_active_holder_is_not_a_deadlock() {
    let queues = || {
        vec![
            queue("a", &[(1, S, 1), (2, S, 1)], &[(9, X, 10)]),
            queue("pool", &[(3, units(2, 2), 3)], &[(1, units(1, 2), 11), (2, units(1, 2), 12)]),
        ]
    };
    assert_eq!(chain(queues(), "a"), ["0 a", "1 pool by 1", "1 pool by 2 repeated"]);
    assert_eq!(cycles(queues()), [""; 0]);
}

#[test]
fn a_reader_behind_a_waiting_writer_waits_for_the_other_readers() {
    let queues = vec![queue("a", &[(1, S, 1)], &[(3, X, 10), (2, S, 11)]), queue("b", &[(2, X, 2)], &[(1, X, 12)])];
    assert_eq!(cycles(queues), ["1 b 2, 2 a 1"]);
}

#[test]
fn a_lock_set_that_is_ahead_in_the_queue_of_a_free_lock_closes_a_cycle() {
    let queues = || vec![queue("a", &[], &[(2, X, 10), (1, X, 11)]), queue("b", &[(1, X, 1)], &[(2, X, 10)])];
    assert_eq!(cycles(queues()), ["1 a behind 2, 2 b 1"]);
    assert_eq!(chain(queues(), "a"), ["0 a", "1 b by 2", "2 a by 1 repeated cycle"]);
}

#[test]
fn a_cycle_through_a_semaphore_counts_only_if_the_other_holders_cannot_make_room() {
    let queues = |weight| {
        let holders = [(1, units(1, 3), 1), (5, units(2, 3), 2)];
        vec![queue("pool", &holders, &[(2, units(weight, 3), 10)]), queue("b", &[(2, X, 3)], &[(1, X, 11)])]
    };
    assert_eq!(cycles(queues(2)), [""; 0]);
    assert_eq!(cycles(queues(3)), ["1 b 2, 2 pool 1"]);
}

#[test]
fn a_session_waits_for_itself_only_if_it_holds_the_permits_that_it_needs() {
    let one = units(1, 1);
    assert_eq!(cycles(vec![queue("pool", &[(1, one, 1)], &[(1, one, 10)])]), ["1 pool 1"]);
    assert_eq!(cycles(vec![queue("pool", &[(2, one, 1)], &[(1, one, 10), (1, one, 11)])]), [""; 0]);
}

#[test]
fn a_forced_release_or_a_changed_queue_position_breaks_a_cycle() {
    let mut forced = two_session_deadlock();
    forced[0].holders[0].blocked_ms = Some(500);
    assert_eq!(cycles(forced), [""; 0]);
    let earlier = WaitGraph::new(two_session_deadlock());
    let mut later = two_session_deadlock();
    assert_eq!(earlier.unchanged_since(&earlier), earlier);
    later[1].waiters[0].number += 1;
    assert_eq!(WaitGraph::new(later).unchanged_since(&earlier).deadlocks(), []);
}

#[test]
fn the_parts_of_a_queue_from_two_pages_are_joined() {
    let parts = vec![queue("a", &[(1, X, 1)], &[]), queue("a", &[], &[(2, X, 5)]), queue("b", &[(1, X, 1)], &[])];
    assert_eq!(WaitGraph::new(parts).queues(), [queue("a", &[(1, X, 1)], &[(2, X, 5)])]);
}

#[test]
fn a_long_cycle_and_many_short_ones_are_all_found() {
    let link = |at: u64, next: u64| queue(&at.to_string(), &[(at, X, 1)], &[(next, X, 100 + at)]);
    let long = (0..10_000).map(|at| link(at, (at + 1) % 10_000));
    let graph = WaitGraph::new(long.chain((10_000..10_100).map(|at| link(at, at ^ 1))).collect());
    let lengths: Vec<usize> = graph.deadlocks().iter().map(|cycle| cycle.links.len()).collect();
    assert_eq!(lengths, [vec![10_000], vec![2; 50]].concat());
    assert_eq!(graph.chain(&lock("0")).len(), 10_001);
}

#[test]
fn a_wait_of_an_inner_session_counts_for_all_its_outer_sessions() {
    let queues = || vec![queue("a", &[(1, X, 1)], &[(5, X, 10)]), queue("b", &[(2, X, 2)], &[(3, X, 11)])];
    assert_eq!(nested_cycles(queues(), &[(3, 1), (4, 2), (5, 4)]), ["3 b 2, 5 a 1"]);
    assert_eq!(nested_cycles(queues(), &[(3, 1), (5, 4)]), [""; 0]);
    assert_eq!(nested_cycles(queues(), &[(5, 1), (1, 5), (3, 3)]), ["5 a 1"], "nestings in a cycle are ignored");
}

#[test]
fn an_inner_session_that_waits_for_a_sibling_or_an_active_holder_is_not_a_deadlock() {
    assert_eq!(nested_cycles(vec![queue("a", &[(2, X, 1)], &[(3, X, 10)])], &[(2, 1), (3, 1)]), [""; 0]);
    // Session 1 makes room in the pool after its inner session has had the lock.
    let one = units(1, 2);
    let pool = queue("pool", &[(1, one, 1), (2, one, 2)], &[(4, one, 10)]);
    assert_eq!(nested_cycles(vec![pool, queue("a", &[(9, X, 3)], &[(3, X, 11)])], &[(3, 1), (4, 2)]), [""; 0]);
}

#[test]
fn a_chain_from_an_outer_session_starts_at_the_wait_of_its_inner_session() {
    let queues = vec![queue("a", &[(2, X, 1)], &[(9, X, 10), (3, X, 11)]), queue("b", &[(4, X, 2)], &[(2, X, 12)])];
    let graph = WaitGraph::nested(queues, [Nesting { session: SessionId(3), parent: SessionId(1) }]);
    let steps = graph.chain_from([1, 3].map(SessionId));
    let steps: Vec<_> = steps.iter().map(|step| (step.depth, step.waiter.map(|waiter| waiter.session.0))).collect();
    assert_eq!(steps, [(1, Some(3)), (2, Some(2))]);
    assert_eq!(graph.chain_from([SessionId(4)]), []);
}
