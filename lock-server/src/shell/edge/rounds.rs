//! Passes the ops of clients to the replica in rounds.
//!
//! Each network thread has one task for this. It runs after the connections that had something to read,
//! and submits the ops of all their calls together. So the replica's queue gets one request, and the thread
//! is woken once for the answers. The task never waits for further calls, so a lone call is a round of its own.
//!
//! # Invariants
//!
//! - The calls of one connection reach the replica in the order in which they have joined.
//! - A call that has joined is submitted, even if it is cancelled or its client has gone (C2).
//! - A call keeps its [`Room`] until its ops are answered. So the windows of `shares` limit the calls here.
//! - Each call gets the replies to its own commands, and a round does not wait for the replies of an earlier one.

use std::collections::HashMap;
use std::thread::ThreadId;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use lock_protocol::SUBMISSION_MAX_REQUESTS;
use parking_lot::Mutex;
use rsm::{Handle, Rejection};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::limits::shares::Room;

/// A round takes no further call when it has this number of ops. All its calls wait for the last op.
const ROUND_OPS: usize = SUBMISSION_MAX_REQUESTS;

/// The replies to some commands, in their order.
pub(super) type Replies = Vec<Result<Vec<u8>, Rejection>>;

/// The rounds of all network threads. Their tasks end after this and the last connection are dropped.
#[derive(Default)]
pub(crate) struct AllRounds(Mutex<HashMap<ThreadId, Rounds>>);

/// The rounds of one network thread.
#[derive(Clone)]
pub(super) struct Rounds(mpsc::UnboundedSender<Call>);

struct Call {
    commands: Vec<Vec<u8>>,
    room: Room,
    then: Box<dyn FnOnce(Replies) + Send>,
}

impl AllRounds {
    pub(super) fn of_this_thread(&self, handle: &Handle) -> Rounds {
        let handle = handle.clone();
        let start = || Rounds::start(move |commands| handle.submit_all(commands));
        self.0.lock().entry(std::thread::current().id()).or_insert_with(start).clone()
    }
}

impl Rounds {
    fn start<R: Future<Output = Replies> + Send>(submit: impl Fn(Vec<Vec<u8>>) -> R + Send + 'static) -> Self {
        let (sender, mut calls) = mpsc::unbounded_channel();
        drop(tokio::spawn(async move {
            let mut submitted = FuturesUnordered::new();
            loop {
                tokio::select! {
                    biased;
                    Some(first) = calls.recv() => {
                        let (commands, round) = collect(first, &mut calls);
                        submitted.push(submit(commands).map(|replies| answer(round, replies)));
                    }
                    Some(()) = submitted.next() => {}
                    else => return,
                }
            }
        }));
        Rounds(sender)
    }

    /// Adds a call to the next round. `then` gets its replies, and must not block.
    pub(super) fn join(&self, commands: Vec<Vec<u8>>, room: Room, then: impl FnOnce(Replies) + Send + 'static) {
        // An error means that the runtime ends.
        drop(self.0.send(Call { commands, room, then: Box::new(then) }));
    }
}

/// Takes the calls of a round. Returns all commands, and each call with the number of its commands.
fn collect(first: Call, calls: &mut mpsc::UnboundedReceiver<Call>) -> (Vec<Vec<u8>>, Vec<(usize, Call)>) {
    let (mut commands, mut round, mut next) = (Vec::new(), Vec::new(), Some(first));
    while let Some(mut call) = next {
        let count = call.commands.len();
        commands.append(&mut call.commands);
        round.push((count, call));
        next = (commands.len() < ROUND_OPS).then(|| calls.try_recv().ok()).flatten();
    }
    (commands, round)
}

fn answer(round: Vec<(usize, Call)>, replies: Replies) {
    let (mut replies, now) = (replies.into_iter(), Instant::now());
    for (count, Call { room, then, .. }) in round {
        room.free(now);
        then(replies.by_ref().take(count).collect());
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;
    use crate::shell::edge::limits::shares::{ConnectionShare, Lane, Shares};

    /// The commands of a round, and the sender of its replies.
    type Submitted = (Vec<Vec<u8>>, oneshot::Sender<Replies>);

    fn start() -> (Rounds, mpsc::UnboundedReceiver<Submitted>, ConnectionShare) {
        let (replica, submitted) = mpsc::unbounded_channel();
        let rounds = Rounds::start(move |commands| {
            let (reply, replies) = oneshot::channel();
            replica.send((commands, reply)).expect("the test runs");
            replies.map(Result::unwrap_or_default)
        });
        (rounds, submitted, Shares::new(10).join(None))
    }

    fn join(rounds: &Rounds, share: &ConnectionShare, commands: Vec<Vec<u8>>) -> oneshot::Receiver<Replies> {
        let (room, (send, replies)) = (share.room_now(Lane::Acquire, &commands).expect("room"), oneshot::channel());
        rounds.join(commands, room, |replies| drop(send.send(replies)));
        replies
    }

    fn echo((commands, reply): Submitted) {
        reply.send(commands.into_iter().map(Ok).collect()).expect("the round waits");
    }

    #[tokio::test]
    async fn calls_that_arrive_together_share_a_round_and_get_their_own_replies() {
        let (rounds, mut submitted, share) = start();
        let calls = [vec![vec![1], vec![2]], vec![], vec![vec![3]]];
        let replies = calls.clone().map(|commands| join(&rounds, &share, commands));
        let round = submitted.recv().await.expect("a round");
        assert_eq!(round.0, [[1], [2], [3]]);
        echo(round);
        for (commands, replies) in calls.into_iter().zip(replies) {
            assert_eq!(replies.await, Ok(commands.into_iter().map(Ok).collect()));
        }
    }

    #[tokio::test]
    async fn a_full_round_ends_and_the_next_does_not_wait_for_its_replies() {
        let (rounds, mut submitted, share) = start();
        let [_full, next] = [ROUND_OPS, 1].map(|ops| join(&rounds, &share, vec![vec![7]; ops]));
        let unanswered = submitted.recv().await.expect("a round");
        assert_eq!(unanswered.0.len(), ROUND_OPS);
        echo(submitted.recv().await.expect("a second round"));
        assert_eq!(next.await, Ok(vec![Ok(vec![7])]));
    }

    #[tokio::test]
    async fn c2_a_cancelled_call_is_submitted_and_keeps_its_room_until_its_ops_are_answered() {
        let (rounds, mut submitted, share) = start();
        let whole_window = vec![vec![0; 1 << 20]];
        drop((join(&rounds, &share, whole_window.clone()), rounds));
        let round = submitted.recv().await.expect("a round");
        assert!(share.room_now(Lane::Acquire, &[vec![0]]).is_none());
        echo(round);
        share.room(Lane::Acquire, &whole_window).await.expect("the room is free");
    }
}
