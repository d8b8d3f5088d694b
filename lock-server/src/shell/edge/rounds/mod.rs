//! Passes client ops to the replica in rounds.
//!
//! Each network thread has one task for this. It runs after the connections that had something to read, and submits the
//! ops from all their calls together, so the replica's queue gets one request and the thread is woken once for the
//! answers. The task never waits for more calls, so a lone call forms a round by itself.
//!
//! Rounds cost less CPU time than a future and a channel for each submission. Other ops, such as closing a session,
//! take the same path, so that they cannot overtake a submission.
//!
//! # Invariants
//!
//! - A connection's calls reach the replica in the order in which they joined.
//! - Once a call has joined, it is submitted even if it is cancelled or its client disconnects (C2).
//! - A call keeps its [`Room`] until its ops are answered, so the windows in `shares` limit the calls here.
//! - Each call gets the replies to its own commands, and a round does not wait for the replies of an earlier one.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::thread::ThreadId;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use rsm::{Handle, Rejection};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::limits::shares::Room;

/// Maximum [weight](Room::weight) of a round with several calls, in ops. All its calls wait for the last op, which
/// takes about a millisecond.
const ROUND_OPS: u32 = 256;

/// The replies to a list of commands, in order.
pub(super) type Replies = Vec<Result<Vec<u8>, Rejection>>;

/// The rounds of all network threads. Their tasks exit once this and the last connection are dropped.
#[derive(Default)]
pub(crate) struct AllRounds(Mutex<HashMap<ThreadId, Rounds>>);

/// The rounds of one network thread.
#[derive(Clone)]
pub(super) struct Rounds(mpsc::UnboundedSender<Call>);

struct Call {
    commands: Vec<Vec<u8>>,
    room: Room,
    on_replies: Box<dyn FnOnce(Replies) + Send>,
}

/// The calls in a round, each with its number of commands.
type Round = Vec<(usize, Call)>;

impl AllRounds {
    pub(super) fn for_current_thread(&self, handle: &Handle) -> Rounds {
        let member = handle.clone();
        let handle = handle.clone();
        let start = || Rounds::start(move |commands| handle.submit_all(commands), async move { member.ended().await });
        self.0.lock().entry(std::thread::current().id()).or_insert_with(start).clone()
    }
}

impl Rounds {
    /// Starts the task of this thread. It passes each round to `submit`, and the replies to the round's calls.
    fn start<R: Future<Output = Replies> + Send>(
        submit: impl Fn(Vec<Vec<u8>>) -> R + Send + 'static,
        replica_ended: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        let (sender, mut calls) = mpsc::unbounded_channel();
        drop(tokio::spawn(async move {
            let mut submitted = FuturesUnordered::new();
            let mut ended = pin!(replica_ended.fuse());
            loop {
                let mut next = tokio::select! {
                    biased;
                    // Polling the submitted rounds answers their calls.
                    Some(()) = submitted.next() => continue,
                    call = calls.recv() => match call {
                        None => return,
                        call => call,
                    },
                    // A request that reaches the replica's queue as the replica shuts down gets no reply.
                    () = &mut ended => {
                        submitted.clear();
                        continue;
                    }
                };

                // The calls that have arrived may need several rounds.
                while next.is_some() {
                    let (commands, round) = collect(&mut next, &mut calls);
                    submitted.push(submit(commands).map(|replies| answer(round, replies)));
                }
            }
        }));
        Rounds(sender)
    }

    /// Adds a call to the next round. `then` gets its replies, and must not block.
    pub(super) fn join(&self, commands: Vec<Vec<u8>>, room: Room, then: impl FnOnce(Replies) + Send + 'static) {
        // Such a call takes none of its client's room, so it must not hold the member's room during a commit.
        if commands.is_empty() {
            return then(Vec::new());
        }
        // An error means that the runtime is shutting down.
        drop(self.0.send(Call { commands, room, on_replies: Box::new(then) }));
    }
}

/// Collects the calls for a round, starting with `next`, and leaves the first call that does not fit in `next`.
fn collect(next: &mut Option<Call>, calls: &mut mpsc::UnboundedReceiver<Call>) -> (Vec<Vec<u8>>, Round) {
    let mut commands = Vec::new();
    let mut round = Round::new();
    let mut weight = 0;
    while let Some(mut call) = next.take_if(|call| round.is_empty() || weight + call.room.weight <= ROUND_OPS) {
        let count = call.commands.len();
        weight += call.room.weight;
        commands.append(&mut call.commands);
        round.push((count, call));
        *next = calls.try_recv().ok();
    }
    (commands, round)
}

fn answer(round: Round, replies: Replies) {
    let mut replies = replies.into_iter();
    let now = Instant::now();
    for (count, Call { room, on_replies: then, .. }) in round {
        room.free(now);
        let own = replies.by_ref().take(count).collect();
        // A panic is only logged, because without this task no call on the thread would ever be answered again.
        drop(catch_unwind(AssertUnwindSafe(|| then(own))));
    }
}

#[cfg(test)]
mod tests;
