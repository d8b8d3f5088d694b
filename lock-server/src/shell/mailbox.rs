//! The notices and questions queued for one connection, until its client fetches them.
//!
//! Why its size is bounded: the revoker and the retryer each make at most one call to a session at a time, and a call
//! completes when it is fetched or [`CALL_TIMEOUT`] has passed.
//!
//! Here, a *call* is one batch of notices from the revoker or the retryer to one session. It is queued as a
//! [`QueuedCall`].

use std::collections::VecDeque;
use std::fmt;
use std::time::Instant;

use lock_protocol::{LockName, Mail, Mode, NOTICES_MAX, SessionId, SessionNotices};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use crate::core::primary::{CALL_TIMEOUT, Questions};

/// Is told whether a call's notices were delivered to the client.
pub(crate) type OnCallEnded = Box<dyn FnOnce(bool) + Send>;

/// Receives a message if the answer to a question is yes.
type AnswerSender = mpsc::Sender<()>;

/// The calls queued for one connection.
#[derive(Default)]
pub(crate) struct Mailbox {
    calls: Mutex<VecDeque<QueuedCall>>,
    /// `None` until the client's first fetch, so that no try-acquire waits on a connection that never fetches.
    questions: Mutex<Option<Questions<AnswerSender>>>,
    arrived: Notify,
}

struct QueuedCall {
    notices: SessionNotices,
    posted_at: Instant,
    on_ended: OnCallEnded,
}

impl Mailbox {
    /// Adds a call, and fails any that the client has not fetched in time.
    pub(crate) fn post(&self, notices: SessionNotices, ended: OnCallEnded) {
        let mut letters = self.calls.lock();
        let posted = Instant::now();
        while let Some(late) = letters.pop_front_if(|letter| posted - letter.posted_at >= CALL_TIMEOUT) {
            (late.on_ended)(false);
        }
        letters.push_back(QueuedCall { notices, posted_at: posted, on_ended: ended });
        drop(letters);
        self.arrived.notify_one();
    }

    /// Asks the session whether it is using this lock in a mode that conflicts with this one.
    pub(crate) fn ask(&self, session: SessionId, name: LockName, mode: Mode, asker: AnswerSender) {
        if let Some(questions) = &mut *self.questions.lock() {
            questions.ask(session, name, mode, asker);
            self.arrived.notify_one();
        }
    }

    /// See [`Questions::on_answers`].
    pub(crate) fn on_answers(&self, in_use: &[u64]) {
        let askers = self.questions.lock().get_or_insert_default().on_answers(in_use);
        for asker in askers {
            // This only fails if the asker is gone, or already has another holder's "yes".
            asker.try_send(()).ok();
        }
    }

    fn unsent_questions(&self) -> usize {
        self.questions.lock().as_ref().map_or(0, Questions::unsent)
    }

    /// Waits until there are notices or questions. The caller may drop this future.
    pub(crate) async fn wait(&self) {
        while self.unsent_questions() == 0 && self.calls.lock().is_empty() {
            self.arrived.notified().await;
        }
    }

    /// Whether [`Mailbox::take`] would return more than this number of notices and questions.
    pub(crate) fn has_more_than(&self, most: usize) -> bool {
        let notices: usize = self.calls.lock().iter().take(most + 1).map(|letter| letter.notices.notices.len()).sum();
        notices + self.unsent_questions() > most
    }

    /// Takes the questions, and the oldest calls, up to a total of less than twice [`NOTICES_MAX`] notices.
    pub(crate) fn take(&self) -> Mail {
        let questions = self.questions.lock().as_mut().map(Questions::send).unwrap_or_default();
        let mut letters = self.calls.lock();
        let mut taken = Vec::new();
        let mut count = 0;
        while let Some(QueuedCall { notices, on_ended: ended, .. }) = letters.pop_front_if(|_| count < NOTICES_MAX) {
            count += notices.notices.len();
            taken.push(notices);
            ended(true);
        }
        Mail { notices: taken, questions }
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        for letter in self.calls.get_mut().drain(..) {
            (letter.on_ended)(false);
        }
    }
}

impl fmt::Debug for Mailbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailbox").finish_non_exhaustive()
    }
}
