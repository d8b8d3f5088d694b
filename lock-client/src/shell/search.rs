//! The search for the server that opens a session.
//!
//! [`Opening`] decides what each answer means, and [`Route`] which server is next. This file dials
//! the servers and limits the time.
//!
//! The client does not know the round trip yet, so it cannot tell a slow link from a dead host. If a
//! dial takes long, it dials the next server too, and uses the first connection that opens.

use std::time::{Duration, Instant};

use lock_protocol::{LockServiceClient, Open, OpenWith, Opened, Refusal, SessionOptions};
use tarpc::client::RpcError;
use tokio::task::JoinSet;
use tokio::time::timeout;
use wire::route::{Route, Tried};
use wire::{DialError, Endpoint, Tls};

use crate::core::clock::Clocks;
use crate::core::opening::{OpenStep, Opening};
use crate::core::session::Session;
use crate::error::ConnectError;
use crate::shell::clerk::called;
use crate::shell::dial::{Ends, SLOW_DIAL_TIMEOUT, context, dial_service, pause_for};

/// Time after which the client also dials the next server.
const NEXT_DIAL: Duration = Duration::from_secs(1);
/// The timeout of a dial doubles each time that it expires, up to this value. Together with
/// [`NEXT_DIAL`], it limits the dials that run at the same time.
const DIAL_TIMEOUT_MAX: Duration = Duration::from_secs(8);
/// First timeout of an open, which a primary answers after one commit. The time of the dial is added.
/// The timeout doubles each time that it expires.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// The search for a primary.
pub(crate) struct Search {
    pub(crate) opening: Opening,
    pub(crate) options: SessionOptions,
    /// Longest time of the search.
    pub(crate) limit: Duration,
    pub(crate) tls: Option<Tls>,
}

/// A new session, and the connection on which it was opened.
pub(crate) struct OpenedSession {
    pub(crate) session: Session,
    pub(crate) nonce: u128,
    pub(crate) endpoint: Endpoint,
    pub(crate) service: LockServiceClient,
    pub(crate) ends: Ends,
}

/// A server, the result of its dial, and the time that the dial took.
type Dialled = (Endpoint, Result<(LockServiceClient, Ends), DialError>, Duration);

impl Search {
    pub(crate) async fn run(mut self, route: &mut Route) -> Result<OpenedSession, ConnectError> {
        let started = Instant::now();
        let mut dials = JoinSet::new();
        let (mut dial_timeout, mut open_timeout) = (SLOW_DIAL_TIMEOUT, OPEN_TIMEOUT);
        loop {
            let (next, pause) = route.next_server();
            let left = self.limit.saturating_sub(started.elapsed());
            if left <= pause {
                return Err(ConnectError::NoPrimary { waited: started.elapsed(), tried: route.tried().to_vec() });
            }
            dials.spawn(dial(next.clone(), self.tls.clone(), pause, dial_timeout));
            let Ok(Some(Ok((endpoint, dialled, dial_time)))) = timeout(pause + NEXT_DIAL, dials.join_next()).await
            else {
                route.on_failure(&next, DialError::Timeout(NEXT_DIAL).to_string(), None);
                continue;
            };
            let (service, ends) = match dialled {
                Ok(dialled) => dialled,
                Err(error) => {
                    if let DialError::Timeout(expired) = error {
                        dial_timeout = (2 * expired).clamp(dial_timeout, DIAL_TIMEOUT_MAX);
                    }
                    route.on_failure(&endpoint, error.to_string(), None);
                    continue;
                }
            };
            let call = open(&service, self.opening.transmit(Clocks::now(), rand::random()), &self.options);
            let answer = timeout(open_timeout.saturating_add(dial_time).min(left), call).await;
            if answer.is_err() {
                open_timeout = open_timeout.saturating_mul(2);
            }
            let step = match called(answer, "an open") {
                Ok(answer) => self.opening.on_answer(answer, Clocks::now()),
                Err(answer) => OpenStep::Again { answer, hint: None },
            };
            match step {
                OpenStep::Opened(session, nonce) => {
                    route.on_success();
                    route.on_dialled(dial_time);
                    return Ok(OpenedSession { session, nonce, endpoint, service, ends });
                }
                OpenStep::Refused(answer) => return Err(ConnectError::Refused(Tried { endpoint, answer })),
                OpenStep::Again { answer, hint } => route.on_failure(&endpoint, answer, hint.as_deref()),
                OpenStep::Anew { answer } => route.on_stale(&endpoint, answer),
            }
        }
    }
}

/// Dials after the pause, which is shortened at random.
async fn dial(endpoint: Endpoint, tls: Option<Tls>, pause: Duration, timeout: Duration) -> Dialled {
    pause_for(pause.mul_f64(rand::random_range(0.5..1.0))).await;
    let started = Instant::now();
    let dialled = dial_service(&endpoint, tls.as_ref(), timeout).await;
    (endpoint, dialled, started.elapsed())
}

/// If there are no options, uses the message that servers of every release know.
async fn open(
    service: &LockServiceClient,
    open: Open,
    options: &SessionOptions,
) -> Result<Result<Opened, Refusal>, RpcError> {
    if *options == SessionOptions::default() {
        return service.open(context(), open).await;
    }
    service.open_with(context(), OpenWith { open, options: options.clone() }).await
}
