//! The replica thread of a member with a damaged log, until the [`Repair`] has finished.
//!
//! The replica is created after the repair. Until then, this member only requests entries and supplies some to others
//! that are repairing their logs, and commands are rejected. If the store is abandoned, it is removed before an empty
//! one is formatted. A crash in between leaves the directory empty, so the next start formats a new store as well.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use tokio::sync::watch;

use super::any_application::AnyApplication;
use super::inbox::{Ending, Inbox, Request};
use super::replica_thread::Clock;
use crate::core::repair::{Repair, Verdict};
use crate::shell::net::link::{LinkContext, Links};
use crate::shell::storage::store::RecordStore;
use crate::{ChangeError, Message, Micros, Output, Rejection, Send, Status, StoredState};

/// Replaces a damaged store with an empty one under a new incarnation.
pub(super) type ResetStore<S> =
    Box<dyn FnOnce(S, &Repair) -> Result<(S, StoredState), nvm_log::Error> + std::marker::Send>;

/// What the thread needs during the repair.
pub(super) struct RepairThread<'a> {
    pub(super) clock: Clock,
    pub(super) tick: Micros,
    pub(super) requests: &'a Receiver<Request>,
    pub(super) inbox: &'a Inbox,
    pub(super) links: &'a mut Links,
    pub(super) context: &'a LinkContext,
    pub(super) status: &'a watch::Sender<Arc<Status>>,
    pub(super) application: &'a mut AnyApplication,
}

impl RepairThread<'_> {
    /// Runs until the store is repaired or replaced. Returns `None` if the member has to stop first.
    ///
    /// # Errors
    /// Fails if the store cannot be written.
    pub(super) fn run<S: RecordStore>(
        &mut self,
        mut repair: Repair,
        mut store: S,
        begin_anew: ResetStore<S>,
    ) -> Result<Option<(S, StoredState)>, nvm_log::Error> {
        let began = Instant::now();
        loop {
            self.status.send_replace(Arc::new(repair.status()));
            let Some(verdict) = self.until_verdict(&mut repair) else { return Ok(None) };
            match verdict {
                Verdict::Whole(entries) if store.repair(&entries)? => {
                    log_result(&repair, began, "repaired the damaged log with entries from the other members");
                    return Ok(Some((store, repair.into_stored_state())));
                }
                Verdict::Whole(_) => repair.on_store_failure(),
                Verdict::GivenUp => {
                    let (store, stored) = begin_anew(store, &repair)?;
                    *self.context.identity.lock() = stored.identity;
                    let line = "the log cannot be repaired, but a majority is active, so this member is starting over \
                        with no data and will copy the state from the others";
                    log_result(&repair, began, line);
                    return Ok(Some((store, stored)));
                }
            }
        }
    }

    fn until_verdict(&mut self, repair: &mut Repair) -> Option<Verdict> {
        self.run_until(repair, Repair::take_verdict)
    }

    /// Handles requests and ticks until `result` returns a value. Returns `None` if the member has to stop first.
    pub(super) fn run_until<T>(
        &mut self,
        repair: &mut Repair,
        mut result: impl FnMut(&mut Repair) -> Option<T>,
    ) -> Option<T> {
        let mut next_tick = 0;
        loop {
            let now = self.clock.now();
            self.inbox.counts.begin_round(now);
            let mut out = Output::default();
            match self.requests.recv_timeout(Duration::from_micros(self.tick.min(next_tick.max(now) - now))) {
                Ok(request) => self.handle_request(request, repair, &mut out),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return None,
            }
            let now = self.clock.now();
            if now >= next_tick {
                next_tick = now + self.tick;
                repair.on_tick(now, &mut out);
            }
            for Send { to, message, .. } in out.send {
                self.links.send(to, message);
            }
            if self.inbox.ending() != Ending::Running {
                return None;
            }
            if let Some(result) = result(repair) {
                return Some(result);
            }
        }
    }

    fn handle_request(&mut self, request: Request, repair: &mut Repair, out: &mut Output) {
        self.inbox.on_dequeued(&request);
        let refused = || Err(Rejection::NotPrimary { hint: None });
        match request {
            Request::Message {
                from,
                message:
                    message @ (Message::FetchLost { .. }
                    | Message::Kept { .. }
                    | Message::Paxos(paxos::Message::Decided { .. })),
                ..
            } => {
                repair.on_message(self.clock.now(), from, message, out);
                if let Some(view) = repair.last_view() {
                    self.links.follow(view);
                }
            }
            Request::Submit { reply, .. } => drop(reply.send(refused())),
            Request::SubmitAll { commands, reply } => {
                drop(reply.send(commands.iter().map(|_| refused()).collect()));
            }
            Request::Change(_, reply) => drop(reply.send(Err(ChangeError::NotPrimary { hint: None }))),
            Request::Visit(visit) => visit(self.application.as_any()),
            Request::Copy(_, _, reply) => {
                drop(reply.send(Err(format!("member {} has also lost its in-memory log", repair.identity().member))));
            }
            Request::Snapshot(_)
            | Request::Message { .. }
            | Request::Unreachable(..)
            | Request::HandOver(_)
            | Request::Promote(..)
            | Request::Wake => {}
        }
    }
}

/// Logs the result of the repair.
fn log_result(repair: &Repair, began: Instant, what: &'static str) {
    let fetched: Vec<String> =
        repair.fetched_ops().iter().map(|(member, ops)| format!("{ops} from member {member}")).collect();
    tracing::warn!(
        member = repair.status().identity.member.0,
        damaged_ops = repair.lost_ops(),
        fetched_ops = fetched.join(", "),
        elapsed_ms = began.elapsed().as_secs_f64() * 1e3,
        "{what}"
    );
}
