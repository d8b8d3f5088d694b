//! The search for a server that will open a session.
//!
//! [`Opening`] decides what each answer means, and a [`Finder`] decides whom to ask.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::FutureExt;
use lock_protocol::{OpenWith, Opened, Refusal, SessionOptions};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use wire::route::Tried;

use crate::core::addresses::Addresses;
use crate::core::clock::Clocks;
use crate::core::opening::{OpenStep, Opening};
use crate::core::search::{Rejection, ReportedPrimary};
use crate::core::session::Session;
use crate::error::ConnectError;
use crate::shell::connection::calls::Calls;
use crate::shell::connection::cluster::{Cluster, EarlyOpen};
use crate::shell::connection::dial::{Connected, Server, context, describe_rpc_error};
use crate::shell::connection::finder::Finder;
use crate::shell::connection::line::Service;
use crate::shell::sync::unpoisoned;

/// What to report for a server that does not respond.
const UNANSWERED: &str = "the member did not respond to the request for a session";
/// The pause before an open request is retried on a shared connection.
const OPEN_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The search for a primary.
pub(crate) struct Search {
    /// Shared with the dials, which send an open request with their hello.
    pub(crate) opening: Arc<Mutex<Opening>>,
    pub(crate) options: SessionOptions,
    pub(crate) started: Instant,
    /// The search's time limit.
    pub(crate) limit: Duration,
    /// Receives each server's latest answer, for a caller that stops waiting before the search ends.
    pub(crate) answers: Option<watch::Sender<String>>,
}

/// A new session and its nonce.
pub(crate) type OpenedSession = (Session, u128);

/// An open request's nonce, and its answer.
type OpenAnswer = (u128, Result<Opened, Refusal>);

impl Search {
    /// Returns the session, the connection on which it was opened, and the addresses. All other connections are closed.
    pub(crate) async fn run(
        mut self,
        cluster: &Arc<Cluster>,
    ) -> Result<(OpenedSession, Connected, Addresses), ConnectError> {
        let mut finder = Finder::new(cluster, None, (self.started, self.limit), UNANSWERED)?;
        finder.answers = self.answers.take();
        finder.open_early(self.transmitter());
        loop {
            let (socket, answered) = finder.next_answer(|service| self.open(service)).await?;
            let connected = finder.connected(socket);
            let rejection = match self.on_answer(answered) {
                // Another of this client's sessions may have found a different cluster first.
                OpenStep::Opened(session, nonce) => match cluster.on_opened(connected.cluster, session.deadline_ns()) {
                    Ok(()) => {
                        let (connected, addresses) = finder.finish(socket);
                        return Ok(((session, nonce), connected, addresses));
                    }
                    Err(answer) => Rejection { answer, primary: ReportedPrimary::Nobody },
                },
                OpenStep::Refused(answer) => {
                    return Err(ConnectError::Refused(Tried::new(connected.peer.endpoint.clone(), answer)));
                }
                OpenStep::Again(refusal) => refusal.into(),
                OpenStep::Anew { answer } => Rejection { answer, primary: ReportedPrimary::Itself },
            };
            finder.on_rejection(socket, rejection);
        }
    }

    /// Opens the session on a clerk's connection, leaving the search for the primary to that clerk.
    pub(crate) async fn run_on(&self, calls: &Calls) -> Result<OpenedSession, ConnectError> {
        let mut primary = calls.server.subscribe();
        let mut last = None;
        let left = self.limit.saturating_sub(self.started.elapsed());
        let attempts = async {
            loop {
                let server = primary.wait_for(Option::is_some).await.ok().and_then(|server| server.clone());
                let Server { endpoint, service, .. } = server.expect("`calls` keeps the channel open");
                last.get_or_insert_with(|| Tried::new(endpoint.clone(), UNANSWERED.to_owned()));
                let permit = calls.query_permits.acquire().await;
                let step = self.open(service).await.map(|answered| self.on_answer(answered));
                let answer = match step {
                    Ok(OpenStep::Opened(session, nonce)) => return Ok((session, nonce)),
                    Ok(OpenStep::Refused(answer)) => return Err(ConnectError::Refused(Tried::new(endpoint, answer))),
                    Ok(OpenStep::Again(refusal)) => refusal.to_string(),
                    Ok(OpenStep::Anew { answer }) | Err(answer) => answer,
                };
                last = Some(Tried::new(endpoint, answer));
                drop(permit);
                sleep(OPEN_RETRY_PAUSE).await;
            }
        };
        let opened = timeout(left, attempts).await;
        let tried = last.into_iter().collect();
        opened.unwrap_or_else(|_| Err(ConnectError::NoPrimary { waited: self.started.elapsed(), tried }))
    }

    fn transmitter(&self) -> EarlyOpen {
        let opening = Arc::clone(&self.opening);
        let options = self.options.clone();
        Arc::new(move || {
            let open = unpoisoned(opening.lock()).transmit(Clocks::now(), rand::random());
            OpenWith { open, options: options.clone() }
        })
    }

    /// Sends an open request, unless the dial has already sent one.
    fn open(&self, service: Service) -> impl Future<Output = Result<OpenAnswer, String>> + use<> {
        let (nonce, answer) = match service.take_early_open() {
            Some((nonce, answer)) => (nonce, answer.boxed()),
            None => {
                let request = self.transmitter()();
                (request.open.nonce, async move { service.open_with(context(), request).await }.boxed())
            }
        };
        async move { Ok((nonce, answer.await.map_err(describe_rpc_error)?)) }
    }

    fn on_answer(&self, (nonce, answer): OpenAnswer) -> OpenStep {
        let mut opening = unpoisoned(self.opening.lock());
        // An open request stays in flight while the client asks other servers, and the nonce can change in the
        // meantime.
        if !opening.has_nonce(nonce) {
            return OpenStep::Anew { answer: "the member responded too late to the request for a session".to_owned() };
        }
        opening.on_answer(answer, Clocks::now())
    }
}
