//! The clerk's core and its unanswered submissions, as the clerk's thread and the users share them.
//!
//! Waking the clerk's thread takes longer than sending a request. So if no submission is under way, a
//! user that has to wait for a lock sends the request itself. It never waits for the clerk or the
//! socket, and does none of the clerk's other work. Under load, the clerk sends requests in batches.
//!
//! **The clerk never sleeps past its work.** A user wakes it if the request made work due earlier, or
//! if requests are left in the outbox.

use std::task::{Context, Poll, Waker};

use futures::future::{BoxFuture, FutureExt};
use lock_protocol::Submission;
use parking_lot::Mutex;

use crate::core::clerk::{Clerk, ClerkEvent, Failure};
use crate::core::outbox::BatchId;
use crate::shell::dial::{Server, broke, context};
use crate::shell::shared::Shared;

/// What the clerk's thread shares with the users.
pub(crate) struct Desk {
    pub(crate) core: Clerk,
    /// The server, while the connection for requests is open.
    pub(crate) server: Option<Server>,
    submissions: Vec<BoxFuture<'static, ClerkEvent>>,
    /// Boot time by which the clerk's thread wakes up, ns.
    pub(crate) wakes_at_ns: u64,
    /// Wakes the clerk's thread for an answer.
    waker: Waker,
}

impl Desk {
    pub(crate) fn new(core: Clerk, server: Server) -> Self {
        Desk {
            core,
            server: Some(server),
            submissions: Vec::new(),
            wakes_at_ns: u64::MAX,
            waker: Waker::noop().clone(),
        }
    }

    /// Forgets the server and its submissions.
    pub(crate) fn disconnect(&mut self) {
        (self.server, self.submissions) = (None, Vec::new());
    }

    /// Sends a submission on this thread.
    pub(crate) fn submit(&mut self, batch: BatchId, submission: Submission) {
        let Some(Server { service, dispatch, .. }) = self.server.clone() else { return };
        let call = async move {
            match service.submit(context(), submission).await {
                Ok(answer) => ClerkEvent::Submitted { batch, answer },
                Err(error) => ClerkEvent::Disconnected(Failure::broken(broke(error))),
            }
        };
        let mut call = tokio::task::coop::unconstrained(call).boxed();
        dispatch.run_after(|| {
            if let Poll::Ready(event) = call.poll_unpin(&mut Context::from_waker(&self.waker)) {
                call = std::future::ready(event).boxed();
                self.waker.wake_by_ref();
            }
        });
        self.submissions.push(call);
    }

    /// The next answer to a submission.
    pub(crate) fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<ClerkEvent> {
        self.waker.clone_from(cx.waker());
        for place in 0..self.submissions.len() {
            if let Poll::Ready(event) = self.submissions[place].poll_unpin(cx) {
                drop(self.submissions.remove(place));
                return Poll::Ready(event);
            }
        }
        Poll::Pending
    }
}

/// Sends the requests of the outbox on this thread if no submission is under way. Returns false if the
/// clerk has to be woken.
pub(crate) fn send_at_once(desk: &Mutex<Desk>, shared: &Shared) -> bool {
    let Some(mut desk) = desk.try_lock() else { return false };
    let now_ns = shared.lease.clock.boot_ns();
    let Some((batch, submission)) = desk.core.lone_submission(shared, now_ns) else { return false };
    desk.submit(batch, submission);
    !shared.outbox.lock().has_unsent()
        && desk.core.next_ns(shared, now_ns).is_none_or(|next_ns| next_ns >= desk.wakes_at_ns)
}
