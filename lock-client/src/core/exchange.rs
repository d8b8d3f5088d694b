//! What the client sends on one connection, and when.
//!
//! A change of the primary is harmless: unanswered requests go back to the outbox, and the next
//! connection sends them again under the same numbers. The servers execute each number once,
//! because they replicate the session table. The client repeats queued acquires on each new
//! connection and every [`ASK_AGAIN`], so a lost notice is harmless, too (L11).
//!
//! A dead callback connection is harmless: revokes also come with the answers to keep-alives. If
//! such a revoke is new to the client and the callback connection stays silent, the client dials
//! the callback connection again (L16).
//!
//! If the server does not answer, the client asks another member who the primary is, see
//! [`view_check`](crate::core::view_check).

use std::collections::BTreeMap;
use std::time::Duration;

use lock_protocol::{KeepAlive, Outcome, Refusal, RequestNumber, ViewSummary};

use crate::core::clock::Clocks;
use crate::core::outbox::{Batch, BatchId, Outbox};
use crate::core::session::{Session, nanoseconds};
use crate::core::standby::{Standby, StandbyEvent};
use crate::core::view_check::{LONG_PATIENCE, ViewCheck, ViewQuestion};
use crate::mutant::{self, Mutant};
use wire::Endpoint;
use wire::route::Route;

/// Interval at which queued acquires are repeated: the longest delay that a lost notice can cause.
pub(crate) const ASK_AGAIN: Duration = Duration::from_secs(3);
/// Most submissions in flight. More than one hides the round trip, and a small number lets batches
/// grow under load.
pub(crate) const SUBMISSIONS_IN_FLIGHT: usize = 4;
/// Most keep-alives in flight. The client leaves a silent server long before it reaches this
/// number.
pub(crate) const KEEP_ALIVES_IN_FLIGHT: usize = 8;
/// Least timeout of a submission, see [`Session::growing_timeout`]. After it the client leaves the server.
pub(crate) const SUBMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a server said that it is busy.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// If the answer to a keep-alive contains a new revoke, the callback connection must deliver a
/// notice within this time.
const CALLBACK_GRACE: Duration = Duration::from_millis(200);
/// Interval at which the server is asked for the members. The first question on a connection comes
/// at once, or after [`LONG_PATIENCE`] if the client knows the server from an earlier view.
const ASK_MEMBERS: Duration = Duration::from_secs(60);
/// Interval at which the cache is searched for locks that were idle for too long.
const SWEEP: Duration = Duration::from_secs(60);
/// Shortest interval between two searches of a cache that is too large.
const SWEEP_FULL: Duration = Duration::from_millis(500);
/// Why the client leaves a server that another member has replaced.
const REPLACED: &str = "another member has become the primary";

/// Why the client leaves a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// The session has ended at the server.
    Over,
    /// Another server should be tried.
    Elsewhere {
        /// The answer of this server, for logs and error messages.
        answer: String,
        /// The address of the primary, as this server knows it.
        hint: Option<String>,
    },
}

impl Departure {
    /// The client leaves a server that has not named another primary.
    pub(crate) fn elsewhere(answer: impl Into<String>) -> Self {
        Departure::Elsewhere { answer: answer.into(), hint: None }
    }

    /// The server refused the callback connection with `answer`, and then a keep-alive with
    /// `refusal`.
    pub(crate) fn callback_refused(refusal: Refusal, answer: String) -> Self {
        match refusal {
            Refusal::SessionGone => Departure::Over,
            Refusal::NotPrimary { hint } => Departure::Elsewhere { answer, hint },
            _ => Departure::elsewhere(answer),
        }
    }
}

/// What is due, apart from requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Due {
    /// Repeat all queued acquires.
    pub ask_again: bool,
    /// Search the cache for locks to give back.
    pub sweep: bool,
    /// Dial the callback connection again.
    pub callback: bool,
    /// Ask the server who the members are, for [`Route::on_members`].
    pub members: bool,
    /// Ask another member for its view, or stop that.
    pub view: Option<ViewQuestion>,
}

/// One connection to one server.
#[derive(Debug)]
pub(crate) struct Exchange {
    /// Boot time at which each unanswered submission was sent, ns.
    submissions: BTreeMap<BatchId, u64>,
    keep_alives: usize,
    ask_again_ns: u64,
    sweep_ns: u64,
    /// Boot time before which no submission is sent, ns.
    hold_until_ns: u64,
    /// Boot time at which the callback connection counts as dead if it stays silent, ns.
    callback_dead_ns: Option<u64>,
    ask_members_ns: u64,
    /// Boot time of the question for the members that the server has not answered, ns.
    members_ns: Option<u64>,
    /// Boot time of the request to end the session that the server has not answered, ns.
    close_ns: Option<u64>,
    /// Boot time before which the client asks no member for its view, ns. After a fail-over, the
    /// members are busy with all clients that reconnect.
    quiet_until_ns: u64,
    view_check: ViewCheck,
    standby: Standby,
}

impl Exchange {
    /// A connection that was opened at this boot time, ns. Requests that the last connection left
    /// unanswered go back to the outbox. The caller repeats all queued acquires. `known` is the
    /// server's member id and an earlier view, if the client has reconnected to a member of that view.
    pub(crate) fn new(
        now_ns: u64,
        known: Option<(u64, ViewSummary)>,
        session: &mut Session,
        outbox: &mut Outbox,
    ) -> Self {
        session.on_connected();
        outbox.on_disconnected();
        let mut view_check = ViewCheck::default();
        let mut quiet_until_ns = now_ns;
        if let Some((member, view)) = known {
            view_check.on_own_view(member, view);
            quiet_until_ns = now_ns.saturating_add(nanoseconds(LONG_PATIENCE));
        }
        Exchange {
            submissions: BTreeMap::new(),
            keep_alives: 0,
            ask_again_ns: now_ns.saturating_add(nanoseconds(ASK_AGAIN)),
            sweep_ns: now_ns.saturating_add(nanoseconds(SWEEP)),
            hold_until_ns: 0,
            callback_dead_ns: None,
            ask_members_ns: quiet_until_ns,
            members_ns: None,
            close_ns: None,
            quiet_until_ns,
            view_check,
            standby: Standby::default(),
        }
    }

    /// Returns what is due. `full` says that the cache is over its limit.
    ///
    /// # Errors
    /// The server does not answer in time, so the client must leave it.
    pub(crate) fn due(&mut self, now: Clocks, session: &mut Session, full: bool) -> Result<Due, Departure> {
        let now_ns = now.boot_ns;
        if session.is_overdue(now) {
            session.on_silence();
            return Err(Departure::elsewhere("it does not answer keep-alives"));
        }
        if self.submit_timeout_ns(session).is_some_and(|timeout_ns| now_ns >= timeout_ns) {
            session.on_silence();
            return Err(Departure::elsewhere("it left a submission without an answer"));
        }
        let ask_again = now_ns >= self.ask_again_ns;
        if ask_again {
            self.ask_again_ns = now_ns.saturating_add(nanoseconds(ASK_AGAIN));
        }
        let full = full && now_ns + nanoseconds(SWEEP) >= self.sweep_ns + nanoseconds(SWEEP_FULL);
        let sweep = now_ns >= self.sweep_ns || full;
        if sweep {
            self.sweep_ns = now_ns.saturating_add(nanoseconds(SWEEP));
        }
        let callback = self.callback_dead_ns.is_some_and(|dead_ns| now_ns >= dead_ns);
        if callback {
            self.callback_dead_ns = None;
        }
        let members = now_ns >= self.ask_members_ns;
        if members {
            self.ask_members_ns = now_ns.saturating_add(nanoseconds(ASK_MEMBERS));
            self.members_ns = Some(now_ns);
        }
        self.view_check.set_patient(self.standby.open().is_some() || now_ns < self.quiet_until_ns);
        let view = self.view_check.due(now_ns, self.waiting_since_ns());
        Ok(Due { ask_again, sweep, callback, members, view })
    }

    /// The next submission to send now. Its answer goes to [`Exchange::on_submitted`].
    pub(crate) fn submission(&mut self, now_ns: u64, outbox: &mut Outbox) -> Option<Batch> {
        if self.submissions.len() >= SUBMISSIONS_IN_FLIGHT || now_ns < self.hold_until_ns {
            return None;
        }
        let batch = outbox.take()?;
        self.submissions.insert(batch.id, now_ns);
        Some(batch)
    }

    /// The keep-alive to send now. Its answer goes to [`Exchange::on_kept_alive`].
    pub(crate) fn keep_alive(&mut self, now: Clocks, session: &mut Session, floor: RequestNumber) -> Option<KeepAlive> {
        if self.keep_alives >= KEEP_ALIVES_IN_FLIGHT || now.boot_ns < session.next_keep_alive_ns() {
            return None;
        }
        self.keep_alives += 1;
        Some(session.keep_alive(now, floor))
    }

    /// The answer to a submission of `asked` requests. Returns the outcomes for the locks, in the
    /// order of the requests, or an empty list if the server was busy and the batch goes back to
    /// the outbox.
    ///
    /// # Errors
    /// The client must leave the server.
    pub(crate) fn on_submitted(
        &mut self,
        (batch, asked): (BatchId, usize),
        answer: Result<Vec<Outcome>, Refusal>,
        now_ns: u64,
        outbox: &mut Outbox,
        route: &mut Route,
    ) -> Result<Vec<Outcome>, Departure> {
        if let Some(sent_ns) = self.submissions.remove(&batch) {
            self.view_check.on_answered(now_ns.saturating_sub(sent_ns));
        }
        match answer {
            Ok(outcomes) if outcomes.len() == asked => {
                route.on_success();
                outbox.on_answered(batch);
                Ok(outcomes)
            }
            Ok(_) => Err(Departure::elsewhere("it answered another number of requests than it was asked")),
            Err(refusal) => {
                outbox.on_unanswered(batch);
                self.on_refusal(refusal, now_ns).map(|()| Vec::new())
            }
        }
    }

    /// The clerk has sent a keep-alive that was not due.
    pub(crate) fn on_extra_keep_alive(&mut self) {
        self.keep_alives += 1;
    }

    /// A keep-alive was answered.
    pub(crate) fn on_kept_alive(&mut self, route: &mut Route) {
        self.keep_alives = self.keep_alives.saturating_sub(1);
        route.on_success();
    }

    /// A keep-alive was refused.
    ///
    /// # Errors
    /// The client must leave the server.
    pub(crate) fn on_keep_alive_refused(&mut self, refusal: Refusal, now_ns: u64) -> Result<(), Departure> {
        self.keep_alives = self.keep_alives.saturating_sub(1);
        self.on_refusal(refusal, now_ns)
    }

    /// A request was refused.
    ///
    /// # Errors
    /// The client must leave the server.
    pub(crate) fn on_refusal(&mut self, refusal: Refusal, now_ns: u64) -> Result<(), Departure> {
        let answer = refusal.to_string();
        match refusal {
            Refusal::NotPrimary { hint } => Err(Departure::Elsewhere { answer, hint }),
            Refusal::ViewChanging | Refusal::Unknown | Refusal::Invalid(_) | Refusal::Denied(_) => {
                Err(Departure::elsewhere(answer))
            }
            Refusal::Busy(_) => {
                self.hold_until_ns = now_ns.saturating_add(nanoseconds(BUSY_PAUSE));
                Ok(())
            }
            Refusal::SessionGone => Err(Departure::Over),
        }
    }

    /// The server is asked to end the session.
    pub(crate) fn on_close_sent(&mut self, now_ns: u64) {
        self.close_ns = Some(now_ns);
    }

    /// The server did not end the session.
    ///
    /// # Errors
    /// The client must leave the server.
    pub(crate) fn on_close_refused(&mut self, refusal: Refusal, now_ns: u64) -> Result<(), Departure> {
        self.close_ns = None;
        self.on_refusal(refusal, now_ns)
    }

    /// Time since the client asked the server for the members, if the server has not answered. This
    /// request needs no commit, so its answer measures the round trip.
    pub(crate) fn members_time(&self, now_ns: u64) -> Option<Duration> {
        self.members_ns.map(|asked_ns| Duration::from_nanos(now_ns.saturating_sub(asked_ns)))
    }

    /// The server at `endpoint` reported its member id and its view, or could not be asked.
    pub(crate) fn on_members(&mut self, endpoint: &Endpoint, answer: Option<(u64, ViewSummary)>) {
        self.members_ns = None;
        if let Some((member, view)) = answer {
            self.view_check.on_own_view(member, view);
            self.standby.on_successor(self.successor_of(endpoint).and_then(|address| address.parse().ok()));
        }
    }

    /// Address of the server in the view that it reported.
    pub(crate) fn own_address(&self) -> Option<&str> {
        self.view_check.own_address()
    }

    /// Address of the member to try first if the server at `endpoint` fails. Returns `None` if
    /// `endpoint` differs from the address that the members use for the server. The client may then
    /// be unable to reach the other members' addresses, too.
    pub(crate) fn successor_of(&self, endpoint: &Endpoint) -> Option<&str> {
        let is_own = self.own_address().and_then(|address| address.parse().ok()).as_ref() == Some(endpoint);
        self.view_check.successor_address().filter(|_| is_own)
    }

    /// Another member reported its view, or could not be asked.
    ///
    /// # Errors
    /// Another member has become the primary, so the client must leave the server.
    pub(crate) fn on_other_view(&mut self, view: Option<ViewSummary>) -> Result<(), Departure> {
        match self.view_check.on_other_view(view) {
            None => Ok(()),
            hint => Err(Departure::Elsewhere { answer: format!("it does not answer, and {REPLACED}"), hint }),
        }
    }

    /// The member to which to dial standby connections now, and the pause before that.
    pub(crate) fn standby_dial(&mut self) -> Option<(Endpoint, Duration)> {
        self.standby.due()
    }

    /// Something happened on the standby connections.
    ///
    /// # Errors
    /// Their member has become the primary, so the client must leave the server.
    pub(crate) fn on_standby(&mut self, event: StandbyEvent) -> Result<(), Departure> {
        match event {
            StandbyEvent::Opened => self.standby.on_opened(),
            StandbyEvent::Closed => self.standby.on_closed(),
            StandbyEvent::IsPrimary => {
                let hint = self.standby.open().map(Endpoint::to_string);
                return Err(Departure::Elsewhere { answer: REPLACED.to_owned(), hint });
            }
        }
        Ok(())
    }

    /// The answer to a keep-alive contained a revoke that the client did not know. If the callback
    /// connection stays silent for [`CALLBACK_GRACE`], the client dials it again.
    pub(crate) fn on_revoke_news(&mut self, now_ns: u64) {
        if !mutant::is(Mutant::TrustsCallback) {
            self.callback_dead_ns.get_or_insert(now_ns.saturating_add(nanoseconds(CALLBACK_GRACE)));
        }
    }

    /// Notices came on the callback connection.
    pub(crate) fn on_callback_heard(&mut self) {
        self.callback_dead_ns = None;
    }

    /// Next boot time at which [`Exchange::due`], [`Exchange::submission`] or
    /// [`Exchange::keep_alive`] may have something to do, ns. It may be in the past.
    pub(crate) fn next_ns(&self, now_ns: u64, session: &Session) -> u64 {
        let keep_alive = (self.keep_alives < KEEP_ALIVES_IN_FLIGHT).then(|| session.next_keep_alive_ns());
        let hold = (self.hold_until_ns > now_ns).then_some(self.hold_until_ns);
        // `Session::is_overdue` is true only after this time, not at it.
        let overdue = session.overdue_ns().map(|overdue_ns| overdue_ns.saturating_add(1));
        let view = self.view_check.next_ns(self.waiting_since_ns());
        let others = [keep_alive, hold, overdue, self.callback_dead_ns, self.submit_timeout_ns(session), view];
        let always = self.ask_again_ns.min(self.sweep_ns).min(self.ask_members_ns);
        others.into_iter().flatten().fold(always, u64::min)
    }

    /// Boot time at which the oldest request without an answer was sent, ns. Keep-alives do not
    /// count, because the server answers them with its next tick.
    fn waiting_since_ns(&self) -> Option<u64> {
        self.submissions.values().copied().chain(self.close_ns).chain(self.members_ns).min()
    }

    fn submit_timeout_ns(&self, session: &Session) -> Option<u64> {
        let first_ns = self.submissions.values().min()?;
        Some(first_ns.saturating_add(nanoseconds(session.growing_timeout(SUBMIT_TIMEOUT))))
    }
}
