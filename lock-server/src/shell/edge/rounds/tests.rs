use std::time::Duration;

use tokio::sync::oneshot;

use super::*;
use crate::shell::edge::limits::shares::{ConnectionShare, Lane, Shares};

/// A round's commands, and the sender for its replies.
type Submitted = (Vec<Vec<u8>>, oneshot::Sender<Replies>);

struct Fixture {
    rounds: Rounds,
    share: ConnectionShare,
    submitted: mpsc::UnboundedReceiver<Submitted>,
    /// Dropping this shuts the replica down.
    replica: Option<oneshot::Sender<()>>,
}

impl Fixture {
    fn new() -> Self {
        let (queue, submitted) = mpsc::unbounded_channel();
        let (replica, ended) = oneshot::channel();
        let submit = move |commands| {
            let (reply, replies) = oneshot::channel();
            queue.send((commands, reply)).expect("the test runs");
            replies.map(Result::unwrap_or_default)
        };
        let rounds = Rounds::start(submit, ended.map(drop));
        Fixture { rounds, share: Shares::new(10).join(None), submitted, replica: Some(replica) }
    }

    fn room(&self, commands: &[Vec<u8>]) -> Option<Room> {
        self.share.try_reserve_room(Lane::Acquire, commands)
    }

    fn join(&self, commands: Vec<Vec<u8>>) -> oneshot::Receiver<Replies> {
        let room = self.room(&commands).expect("room");
        let (send, replies) = oneshot::channel();
        self.rounds.join(commands, room, |replies| drop(send.send(replies)));
        replies
    }

    async fn next_round(&mut self) -> Submitted {
        with_timeout(self.submitted.recv()).await.expect("the task runs")
    }
}

async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(30), future).await.expect("in time")
}

fn echo((commands, reply): Submitted) {
    reply.send(commands.into_iter().map(Ok).collect()).expect("the round waits");
}

#[tokio::test]
async fn calls_that_arrive_together_share_a_round_and_get_their_own_replies() {
    let mut scene = Fixture::new();
    let calls = [vec![vec![1], vec![2]], vec![vec![3]]];
    let replies = calls.clone().map(|commands| scene.join(commands));
    assert_eq!(scene.join(Vec::new()).try_recv(), Ok(Vec::new()), "a call without commands does not wait");
    let round = scene.next_round().await;
    assert_eq!(round.0, [[1], [2], [3]]);
    echo(round);
    for (commands, replies) in calls.into_iter().zip(replies) {
        assert_eq!(with_timeout(replies).await, Ok(commands.into_iter().map(Ok).collect()));
    }
}

#[tokio::test]
async fn a_small_call_does_not_wait_for_the_replies_of_a_large_one() {
    let mut scene = Fixture::new();
    let [before, _large, after] = [1, 64 << 10, 1].map(|bytes| scene.join(vec![vec![7; bytes]]));
    echo(scene.next_round().await);
    let _unanswered = scene.next_round().await;
    echo(scene.next_round().await);
    for small in [before, after] {
        assert_eq!(with_timeout(small).await, Ok(vec![Ok(vec![7])]));
    }
}

#[tokio::test]
async fn c2_a_cancelled_call_is_submitted_and_keeps_its_room_until_its_ops_are_answered() {
    let mut scene = Fixture::new();
    let whole_window = vec![vec![0; 1 << 20]];
    drop(scene.join(whole_window.clone()));
    let round = scene.next_round().await;
    assert!(scene.room(&[vec![0]]).is_none());
    echo(round);
    with_timeout(scene.share.reserve_room(Lane::Acquire, &whole_window)).await.expect("the room is free");
}

#[tokio::test]
async fn stopping_the_replica_ends_its_unanswered_calls() {
    let mut scene = Fixture::new();
    let call = scene.join(vec![vec![1]]);
    let _unanswered = scene.next_round().await;
    scene.replica = None;
    assert!(with_timeout(call).await.is_err());
}

#[tokio::test]
async fn a_call_that_panics_does_not_stop_the_others() {
    let mut scene = Fixture::new();
    scene.rounds.join(vec![vec![1]], scene.room(&[]).expect("room"), |_| panic!("a bug"));
    let other = scene.join(vec![vec![2]]);
    echo(scene.next_round().await);
    assert_eq!(with_timeout(other).await, Ok(vec![Ok(vec![2])]));
}
