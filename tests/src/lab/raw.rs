//! A session that bypasses the client library. It sends exactly what a test asks for, and fetches no notices.
//!
//! The client library recovers from lost messages so well that a test cannot provoke a loss through it. With this
//! session, no revoke reaches the holder, and an old request can be sent to a new primary.

use std::time::Duration;

use lock_client::{FencingToken, LockName, Mode, SessionId};
use lock_protocol::{
    ClientIdentity, Command, KeepAlive, LockServiceClient, Notice, Open, Outcome, Refusal, Request, RequestNumber,
    SUBMISSION_MAX_REQUESTS, Submission,
};
use tokio::time::{Instant, sleep, timeout};
use wire::{Hello, Role};

use super::cluster::{Cluster, DEADLINE, POLL};
use super::failure::{Checked, Failure, disturbed, wrong};

/// Timeout for a call or a connection attempt.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const LEASE: Duration = Duration::from_secs(3600);

/// A session.
#[derive(Debug)]
pub(super) struct RawSession {
    endpoints: Vec<String>,
    session: SessionId,
    stamp: u64,
}

impl RawSession {
    pub(super) async fn open(cluster: &Cluster) -> Checked<RawSession> {
        let identity = ClientIdentity { client: "raw".into(), host: "here".into(), pid: std::process::id() };
        let open = Open { nonce: rand::random(), lease_ms: LEASE.as_millis() as u64, identity };
        let endpoints = cluster.endpoints();
        let call = |service: LockServiceClient| {
            let open = open.clone();
            async move { service.open(tarpc::context::current(), open).await }
        };
        let opened = call_primary(&endpoints, call).await?;
        Ok(RawSession { endpoints, session: opened.session, stamp: 0 })
    }

    /// Resends the request with this number to the primary until it is answered.
    pub(super) async fn request(&self, number: u64, command: Command) -> Checked<Outcome> {
        let request = Request { number: RequestNumber(number), command };
        let submission = Submission { session: self.session, floor: RequestNumber(1), requests: vec![request] };
        let call = |service: LockServiceClient| {
            let submission = submission.clone();
            async move { service.submit(tarpc::context::current(), submission).await }
        };
        let outcomes = call_primary(&self.endpoints, call).await?;
        match outcomes.into_iter().next() {
            Some(outcome) => Ok(outcome),
            None => wrong("a request was answered without an outcome"),
        }
    }

    /// Acquires and keeps `count` locks with maximum-length names.
    pub(super) async fn acquire_long_names(&self, count: u64) -> Checked<()> {
        for first in (1..=count).step_by(SUBMISSION_MAX_REQUESTS) {
            let last = count.min(first + SUBMISSION_MAX_REQUESTS as u64 - 1);
            let request = |number: u64| {
                let name = format!("{number:0width$}", width = LockName::MAX_BYTES);
                let name = LockName::new(name).map_err(|error| Failure::Wrong(error.to_string()))?;
                Ok(Request { number: RequestNumber(number), command: Command::Acquire { name, mode: Mode::Exclusive } })
            };
            let requests = (first..=last).map(request).collect::<Checked<Vec<Request>>>()?;
            let submission = Submission { session: self.session, floor: RequestNumber(first), requests };
            let call = |service: LockServiceClient| {
                let submission = submission.clone();
                async move { service.submit(tarpc::context::current(), submission).await }
            };
            let outcomes = call_primary(&self.endpoints, call).await?;
            if let Some(other) = outcomes.iter().find(|outcome| !matches!(outcome, Outcome::Granted { .. })) {
                return wrong(format!("a free lock should be granted: {other:?}"));
            }
        }
        Ok(())
    }

    /// Acquires a free lock.
    pub(super) async fn acquire(&self, number: u64, name: &LockName) -> Checked<FencingToken> {
        let command = Command::Acquire { name: name.clone(), mode: Mode::Exclusive };
        match self.request(number, command).await? {
            Outcome::Granted { token, .. } => Ok(token),
            Outcome::SessionGone => disturbed("the session ended"),
            other => wrong(format!("{name} should be granted to session {}: {other:?}", self.session)),
        }
    }

    /// Renews the lease until the answer contains a revoke for this grant.
    pub(super) async fn await_revoke(&mut self, name: &LockName, token: FencingToken) -> Checked<()> {
        let wanted = Notice::Revoke { name: name.clone(), token, target: None };
        let deadline = Instant::now() + DEADLINE;
        loop {
            self.stamp += 1;
            let keep_alive = KeepAlive { session: self.session, stamp: self.stamp, floor: RequestNumber(1) };
            let call =
                |service: LockServiceClient| async move { test_cluster::calls::renew(&service, keep_alive).await };
            let renewed = call_primary(&self.endpoints, call).await?;
            if renewed.notices.contains(&wanted) {
                return Ok(());
            }
            if Instant::now() > deadline {
                return wrong(format!(
                    "the holder of {name} is not asked to release it; it hears {:?}",
                    renewed.notices
                ));
            }
        }
    }

    pub(super) async fn close(self) -> Checked<()> {
        let session = self.session;
        let call = |service: LockServiceClient| async move { service.close(tarpc::context::current(), session).await };
        call_primary(&self.endpoints, call).await
    }
}

/// Asks the members in turn until one answers as primary.
async fn call_primary<T, F, A>(endpoints: &[String], call: F) -> Checked<T>
where
    F: Fn(LockServiceClient) -> A,
    A: Future<Output = Result<Result<T, Refusal>, tarpc::client::RpcError>>,
{
    let deadline = Instant::now() + DEADLINE;
    let mut last = String::new();
    for endpoint in endpoints.iter().cycle() {
        if Instant::now() > deadline {
            return wrong(format!("no primary answers; last error: {last}"));
        }
        match timeout(CALL_TIMEOUT, call_once(endpoint, &call)).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(Failure::Disturbed(text))) => last = text,
            Ok(Err(failure)) => return Err(failure),
            Err(_) => last = format!("{endpoint} did not answer"),
        }
        sleep(POLL).await;
    }
    wrong("there is no endpoint")
}

async fn call_once<T, F, A>(endpoint: &str, call: &F) -> Checked<T>
where
    F: Fn(LockServiceClient) -> A,
    A: Future<Output = Result<Result<T, Refusal>, tarpc::client::RpcError>>,
{
    let again = |text: String| Failure::Disturbed(format!("{endpoint}: {text}"));
    let endpoint = endpoint.parse().map_err(|error: wire::EndpointError| Failure::Wrong(error.to_string()))?;
    let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
    let (connection, _, _) =
        wire::dial(None, &endpoint, &hello, CALL_TIMEOUT).await.map_err(|error| again(error.to_string()))?;
    let service = LockServiceClient::new(tarpc::client::Config::default(), wire::transport(connection)).spawn();
    match call(service).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(refusal @ (Refusal::SessionGone | Refusal::Invalid(_)))) => wrong(refusal.to_string()),
        Ok(Err(refusal)) => Err(again(refusal.to_string())),
        Err(error) => Err(again(error.to_string())),
    }
}
