//! The clerk's thread: it dials, sends and sleeps, as
//! [`core::clerk::Clerk`](crate::core::clerk::Clerk) decides.
//!
//! It is one task on a runtime of its own. So the client works under any executor or none, and no
//! task of the program can keep the lease from being renewed.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, Either, FutureExt, ready, select};
use futures::stream::{BoxStream, FuturesUnordered, StreamExt, empty, once};
use lock_protocol::{KeepAlive, LockServiceClient, RecoveryReport, Refusal, SessionEnd, SessionId, Submission};
use tarpc::client::RpcError;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout};
use wire::{DialError, Endpoint, Hello, Tls};

use crate::core::clerk::{Clerk as Core, ClerkEffect, ClerkEvent, Failure};
use crate::core::exchange::SUBMIT_TIMEOUT;
use crate::core::outbox::BatchId;
use crate::shell::dial::{CallbackDial, Ends, Server, context, dial_callback, dial_service, pause_for, serve_callback};
use crate::shell::other_member::OtherMember;
use crate::shell::shared::Shared;
use crate::shell::standby::{OpenStandby, Standby};
use wire::route::Route;

/// Result of a call or a dial.
enum Done {
    Event(ClerkEvent),
    Connected(LockServiceClient, Ends, CallbackDial),
}

type Calls = FuturesUnordered<BoxFuture<'static, Done>>;

/// The clerk of one session.
pub(crate) struct Clerk {
    pub(crate) shared: Arc<Shared>,
    pub(crate) route: Route,
    pub(crate) nonce: u128,
    pub(crate) tls: Option<Tls>,
}

impl Clerk {
    /// Runs until the session is over. `opened` is the connection on which the session was opened.
    pub(crate) async fn run(self, opened: (Endpoint, LockServiceClient, Ends)) {
        let Clerk { shared, route, nonce, tls } = self;
        let (endpoint, service, ends) = opened;
        let mut over = shared.closing.over.subscribe();
        let mut core = Core::new(&*shared, endpoint, route);
        let calls = Calls::new();
        let (revision, cluster) = (ends.revision, ends.cluster);
        calls.push(broken(ends));
        let callback = empty().boxed();
        let other = OtherMember::default();
        let server = Some(Server { service, revision });
        let mut line = Line {
            shared: &shared,
            cluster,
            nonce,
            tls,
            server,
            calls,
            begun: None,
            callback,
            other,
            standby: Standby::None,
        };
        // `shared` owns the sender, so this resolves only when the session is over.
        let mut over = pin!(over.wait_for(|over| *over).map(drop));
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        loop {
            for effect in core.act(&*shared, shared.lease.clock.now()) {
                line.carry_out(effect);
            }
            shared.recoverer.carry_out(shared.weak());
            // A timer that ends too early costs one turn. Moving it for each request costs more.
            let next = Instant::now() + until_next(&core, &shared);
            if timer.is_elapsed() || next < timer.deadline() {
                timer.as_mut().reset(next);
            }
            let event = tokio::select! {
                biased;
                () = &mut over => return,
                Some(event) = line.callback.next() => Some(event),
                Some(done) = line.calls.next() => Some(line.event_of(done)),
                view = line.other.view() => Some(ClerkEvent::OtherView(view)),
                event = line.standby.event() => Some(ClerkEvent::Standby(event)),
                () = shared.signals.callback_heard.notified() => Some(ClerkEvent::CallbackHeard),
                () = shared.signals.work.notified() => None,
                () = &mut timer => None,
            };
            if let Some(event) = event {
                if matches!(event, ClerkEvent::CallbackConnected) {
                    shared.calls.server.send_replace(line.server.clone());
                }
                core.on_event(&*shared, shared.lease.clock.now(), event);
            }
        }
    }
}

/// How long the clerk sleeps. At least 1 ms, so that the loop does not spin if the next time is
/// very close. At most a tenth of the lease, because tokio's clock stops while the machine is
/// suspended.
fn until_next(core: &Core, shared: &Shared) -> Duration {
    let now_ns = shared.lease.clock.boot_ns();
    let most = shared.lease_length() / 10;
    let next_ns = core.next_ns(shared, now_ns).unwrap_or(u64::MAX);
    Duration::from_nanos(next_ns.saturating_sub(now_ns)).min(most).max(Duration::from_millis(1))
}

/// The connections to one server, and the calls under way on them.
struct Line<'a> {
    shared: &'a Shared,
    /// The cluster that opened the session.
    cluster: u128,
    nonce: u128,
    tls: Option<Tls>,
    server: Option<Server>,
    calls: Calls,
    /// Dial of the callback connection that began with [`ClerkEffect::Dial`]. If it began later, it
    /// would wait behind all other clients that reconnect after a fail-over.
    begun: Option<CallbackDial>,
    /// Dials the callback connection, and reports its end.
    callback: BoxStream<'static, ClerkEvent>,
    other: OtherMember,
    standby: Standby,
}

impl Line<'_> {
    fn carry_out(&mut self, effect: ClerkEffect) {
        match effect {
            ClerkEffect::Disconnect { endpoint, answer } => {
                tracing::debug!(%endpoint, %answer, "looking for the primary");
                self.shared.calls.server.send_replace(None);
                (self.server, self.calls, self.callback) = (None, Calls::new(), empty().boxed());
                (self.begun, self.other) = (None, OtherMember::default());
            }
            ClerkEffect::Dial { endpoint, pause, timeout } => {
                let dial = match std::mem::take(&mut self.standby).to(&endpoint) {
                    Some(standby) => activate(standby, timeout).boxed(),
                    None => {
                        let callback = self.dial_callback(endpoint.clone(), Duration::ZERO, timeout);
                        dial(endpoint, self.tls.clone(), pause, timeout, callback)
                    }
                };
                self.calls.push(dial);
            }
            ClerkEffect::DialCallback { endpoint, pause, timeout } => {
                if self.shared.calls.server.borrow().is_some() {
                    tracing::warn!(%endpoint, "the callback connection is silent or broken: dialling it again");
                }
                let dial = self.begun.take().unwrap_or_else(|| self.dial_callback(endpoint, pause, timeout));
                self.callback = self.callback_events(dial);
            }
            ClerkEffect::Submit { batch, submission } => self.call(|service| submit(service, batch, submission)),
            ClerkEffect::KeepAlive(keep_alive) => self.call(|service| renew(service, keep_alive)),
            ClerkEffect::Report(report) => {
                let limit = self.shared.timeout(SUBMIT_TIMEOUT);
                self.call(|service| tell(service, report, limit));
            }
            ClerkEffect::Close(end) => {
                let session = self.shared.session_id();
                self.call(|service| close(service, session, end));
            }
            ClerkEffect::AskMembers => self.call(ask_members),
            ClerkEffect::AskOther { endpoint, pause, timeout } => {
                self.other.ask(endpoint, self.tls.clone(), pause, timeout);
            }
            ClerkEffect::LeaveOther => self.other = OtherMember::default(),
            ClerkEffect::DialStandby { endpoint, pause } => {
                let hello = Hello::standby(self.cluster, self.shared.session_id().0, self.nonce);
                self.standby = Standby::dial(endpoint, self.tls.clone(), hello, pause);
            }
        }
    }

    fn call<Fut>(&self, call: impl FnOnce(LockServiceClient) -> Fut)
    where
        Fut: Future<Output = Result<ClerkEvent, String>> + Send + 'static,
    {
        if let Some(Server { service, .. }) = self.server.clone() {
            let disconnected = |answer| ClerkEvent::Disconnected(Failure::broken(answer));
            self.calls.push(call(service).map(move |event| Done::Event(event.unwrap_or_else(disconnected))).boxed());
        }
    }

    fn event_of(&mut self, done: Done) -> ClerkEvent {
        match done {
            Done::Event(event) => event,
            Done::Connected(service, ends, callback) => {
                self.begun = Some(callback);
                self.server = Some(Server { service, revision: ends.revision });
                self.calls.push(broken(ends));
                ClerkEvent::Connected
            }
        }
    }

    fn dial_callback(&self, endpoint: Endpoint, pause: Duration, timeout: Duration) -> CallbackDial {
        let (session, nonce, tls) = (self.shared.session_id(), self.nonce, self.tls.clone());
        let dial = async move {
            pause_for(pause).await;
            dial_callback(&endpoint, tls.as_ref(), timeout, session, nonce).await
        };
        dial.boxed()
    }

    fn callback_events(&self, dial: CallbackDial) -> BoxStream<'static, ClerkEvent> {
        let shared = self.shared.weak().clone();
        let events = async move {
            match dial.await {
                Ok(connection) => {
                    let mut ends = serve_callback(connection, shared);
                    let ended = async move {
                        ends.ended().await;
                        ClerkEvent::CallbackDisconnected(Failure::broken("the callback connection broke"))
                    };
                    once(ready(ClerkEvent::CallbackConnected)).chain(once(ended)).boxed()
                }
                Err(error) => once(ready(ClerkEvent::CallbackDisconnected(failure(&error)))).boxed(),
            }
        };
        events.flatten_stream().boxed()
    }
}

fn failure(error: &DialError) -> Failure {
    Failure { answer: error.to_string(), is_timeout: matches!(error, DialError::Timeout(_)) }
}

/// Dials the connection for requests, and lets `callback` run meanwhile.
fn dial(
    endpoint: Endpoint,
    tls: Option<Tls>,
    pause: Duration,
    timeout: Duration,
    callback: CallbackDial,
) -> BoxFuture<'static, Done> {
    let dial = async move {
        pause_for(pause.mul_f64(rand::random_range(0.5..1.0))).await;
        let (service, callback) = match select(pin!(dial_service(&endpoint, tls.as_ref(), timeout)), callback).await {
            Either::Left(both) => both,
            Either::Right((callback, service)) => (service.await, ready(callback).boxed()),
        };
        match service {
            Ok((service, ends)) => Done::Connected(service, ends, callback),
            Err(error) => Done::Event(ClerkEvent::Disconnected(failure(&error))),
        }
    };
    dial.boxed()
}

/// Uses standby connections. They count as connected only when their member has answered, because it
/// may have failed together with the primary.
async fn activate(standby: OpenStandby, limit: Duration) -> Done {
    let (service, ends, callback) = standby.activate();
    match timeout(limit, callback).await.unwrap_or(Err(DialError::Timeout(limit))) {
        answer @ (Ok(_) | Err(DialError::Refused(_))) => Done::Connected(service, ends, ready(answer).boxed()),
        Err(error) => Done::Event(ClerkEvent::Disconnected(failure(&error))),
    }
}

fn broken(mut ends: Ends) -> BoxFuture<'static, Done> {
    let ended = async move {
        ends.ended().await;
        Done::Event(ClerkEvent::Disconnected(Failure::broken("the connection broke")))
    };
    ended.boxed()
}

async fn submit(service: LockServiceClient, batch: BatchId, submission: Submission) -> Result<ClerkEvent, String> {
    let answer = service.submit(context(), submission).await.map_err(broke)?;
    Ok(ClerkEvent::Submitted { batch, answer })
}

async fn renew(service: LockServiceClient, keep_alive: KeepAlive) -> Result<ClerkEvent, String> {
    service.keep_alive(context(), keep_alive).await.map(ClerkEvent::KeptAlive).map_err(broke)
}

async fn tell(service: LockServiceClient, report: RecoveryReport, limit: Duration) -> Result<ClerkEvent, String> {
    let answer = timeout(limit, service.report_recovery(context(), report)).await;
    Ok(ClerkEvent::Reported { report, answer: called(answer, "a report on a recovery")? })
}

async fn close(service: LockServiceClient, session: SessionId, end: Option<SessionEnd>) -> Result<ClerkEvent, String> {
    let answer = match end {
        Some(end) => service.end(context(), session, end).await,
        None => service.close(context(), session).await,
    };
    answer.map(ClerkEvent::Closed).map_err(broke)
}

async fn ask_members(service: LockServiceClient) -> Result<ClerkEvent, String> {
    let status = timeout(SUBMIT_TIMEOUT, service.status(context())).await;
    // The clerk ignores a failed call, because it asks again later.
    let status = status.ok().and_then(Result::ok);
    Ok(ClerkEvent::Members(status.and_then(|status| Some((status.id, status.view?)))))
}

fn broke(error: RpcError) -> String {
    format!("the connection broke: {error}")
}

/// Returns the answer to a call, or the reason why the call failed.
pub(crate) fn called<T>(
    result: Result<Result<Result<T, Refusal>, RpcError>, Elapsed>,
    what: &str,
) -> Result<Result<T, Refusal>, String> {
    match result {
        Ok(answer) => answer.map_err(broke),
        Err(_) => Err(format!("it left {what} without an answer")),
    }
}
