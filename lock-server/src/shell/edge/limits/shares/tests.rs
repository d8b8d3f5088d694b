use std::assert_matches;

use futures::FutureExt;

use super::*;

fn batch() -> Vec<Vec<u8>> {
    vec![vec![0]; 256]
}

fn join(shares: &Arc<Shares>, identity: Option<&str>, connections: usize) -> Vec<ConnectionShare> {
    (0..connections).map(|_| shares.join(identity.map(Arc::from))).collect()
}

/// Takes room for batches until each connection has to wait.
fn fill(connections: &[ConnectionShare], lane: Lane) -> Vec<Room> {
    let rooms = |share| std::iter::from_fn(move || ConnectionShare::try_reserve_room(share, lane, &batch()));
    connections.iter().flat_map(rooms).collect()
}

#[test]
fn neither_a_connection_nor_an_identity_takes_the_whole_queue() {
    let shares = Shares::new(1000);
    let greedy = join(&shares, Some("greedy"), 20);
    let quiet = join(&shares, Some("quiet"), 1);
    assert_eq!(fill(&greedy[..1], Lane::Acquire).len() * 256, 8192);
    let taken = fill(&greedy, Lane::Acquire);
    assert_eq!(taken.len() * 256, 16_384, "an idle identity does not shrink the window");
    assert_eq!(fill(&quiet, Lane::Acquire).len(), 1);
    drop(taken);
    assert_eq!(fill(&greedy, Lane::Acquire).len(), 1, "another identity works");
    for (_, time) in shares.latest.lock().iter_mut().flatten() {
        *time -= ACTIVE_TIME;
    }
    assert_eq!(fill(&greedy, Lane::Acquire).len() * 256, 16_384, "it works alone again");
}

#[test]
fn releases_and_operator_calls_are_admitted_while_acquires_fill_the_queue() {
    let shares = Shares::new(1000);
    let connections = join(&shares, None, 20);
    let taken = [Lane::Acquire, Lane::Release, Lane::Operator].map(|lane| fill(&connections, lane));
    assert_eq!(taken.each_ref().map(|rooms| rooms.len() * 256), [40_960, 16_384, 4096]);
    assert!(shares.resources().take(3).all(|(_, used, limit)| used == limit));
}

#[test]
fn one_identity_cannot_use_up_the_query_capacity() {
    let shares = Shares::new(1000);
    let [greedy, operator] = ["greedy", "operator"].map(|name| shares.join(Some(name.into())));
    let turns = || std::iter::from_fn(|| greedy.query_turn().now_or_never()).collect::<Vec<_>>();
    assert_eq!(turns().len(), QUERIES_MAX);
    assert!(operator.query_turn().now_or_never().is_some());
    assert_eq!(turns().len(), 2);
}

#[test]
fn a_connection_with_too_many_waiting_ops_is_refused_as_busy() {
    let connections = join(&Shares::new(1000), None, 1);
    let batch = batch();
    let _taken = fill(&connections, Lane::Acquire);
    let call = || Box::pin(connections[0].reserve_room(Lane::Acquire, &batch));
    let mut waiting: Vec<_> = (0..32_768 / 256).map(|_| call()).collect();
    assert!(waiting.iter_mut().all(|call| call.now_or_never().is_none()));
    assert_matches!(call().now_or_never(), Some(Err(Refusal::Busy(_))));
}

#[test]
fn a_call_of_any_size_is_admitted_and_a_later_call_does_not_overtake_it() {
    let connections = join(&Shares::new(1000), None, 1);
    let large = vec![vec![0; 64 << 10]; 256];
    let first = connections[0].try_reserve_room(Lane::Acquire, &batch());
    let mut waiting = Box::pin(connections[0].reserve_room(Lane::Acquire, &large));
    assert!(waiting.as_mut().now_or_never().is_none() && fill(&connections, Lane::Acquire).is_empty());
    drop(first);
    assert_matches!(waiting.now_or_never(), Some(Ok(_)));
}

#[test]
fn the_shared_window_grows_with_commit_latency_but_not_with_queueing_delay() {
    let shares = Shares::new(1000);
    let one = join(&shares, Some("one"), 1);
    let other = join(&shares, Some("other"), 1);
    for (ops, grows) in [(256, false), (1, true)] {
        let room = one[0].try_reserve_room(Lane::Acquire, &batch()[..ops]).expect("room");
        room.free(Instant::now() + Duration::from_millis(30));
        assert_eq!(fill(&other, Lane::Acquire).len() >= 4, grows);
    }
}

#[test]
fn the_last_connections_are_kept_for_identities_that_have_few() {
    let shares = Shares::new(160);
    let mut greedy = join(&shares, Some("greedy"), 150);
    assert!(shares.admit("greedy", false).is_err() && shares.admit("operator", false).is_ok());
    greedy.pop();
    assert!(shares.admit("greedy", false).is_ok());
    assert!(shares.admit("greedy", true).is_err() && shares.admit("operator", true).is_ok());
    drop(greedy);
    assert!(shares.identities.lock().is_empty());
}
