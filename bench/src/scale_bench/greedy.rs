//! A client that takes one resource as fast as it can and ignores all refusals. It uses the protocol
//! directly, because the library limits its own requests.

use std::cell::Cell;
use std::fmt::Display;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use lock_protocol::{
    ClientIdentity, Command, LockName, LockServiceClient, Marked, Mode, Open, Opened, Outcome, Period, ReadLocks,
    Refusal, Request, RequestNumber, SUBMISSION_MAX_REQUESTS, SessionId, SetMark, Submission,
};
use test_cluster::calls::context;
use tokio::sync::oneshot;
use wire::{Expected, Hello, Role, Tls};

use plumeria_tests::lab::{Checked, Failure};

const CONNECTIONS: usize = 8;
/// Sessions on each connection. Each has one call under way.
const SESSIONS_EACH: usize = 16;
const BATCH: u64 = SUBMISSION_MAX_REQUESTS as u64;
/// Long enough that no session needs a renewal.
const LEASE_MS: u64 = 3_600_000;
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
pub(super) enum Greed {
    Sessions,
    Locks,
    Waiters,
    Marks,
    Watches,
    Requests,
}

impl Greed {
    pub(super) const ALL: [(Greed, &str); 6] = [
        (Greed::Sessions, "sessions"),
        (Greed::Locks, "locks"),
        (Greed::Waiters, "waiters"),
        (Greed::Marks, "marks"),
        (Greed::Watches, "watches"),
        (Greed::Requests, "requests"),
    ];
}

struct Worker {
    service: LockServiceClient,
    session: SessionId,
    /// Next request number.
    next: u64,
}

/// Runs until the sender of `stop` is dropped. Returns the rate of attempts and the refused part as text.
pub(super) async fn run(
    greed: Greed,
    primary: &str,
    tls: &Tls,
    ready: oneshot::Sender<()>,
    stop: oneshot::Receiver<()>,
) -> Checked<String> {
    let endpoint = primary.parse::<wire::Endpoint>().map_err(failed)?;
    let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
    let mut workers = Vec::new();
    for _ in 0..CONNECTIONS {
        let dialled = wire::dial_with(Some((tls, Expected::AnyMember)), &endpoint, &hello, DIAL_TIMEOUT).await;
        let transport = wire::transport(dialled.map_err(failed)?.0);
        let service = LockServiceClient::new(tarpc::client::Config::default(), transport).spawn();
        for opened in try_join_all((0..SESSIONS_EACH).map(|_| open(&service))).await? {
            workers.push(Worker { service: service.clone(), session: opened.map_err(failed)?.session, next: 1 });
        }
    }
    ready.send(()).map_err(|()| failed("the measurement has ended"))?;
    let (began, attempts, refusals) = (Instant::now(), Cell::new(0), Cell::new(0));
    let work = async |mut worker: Worker| -> Checked<()> {
        loop {
            let refused = worker.step(greed).await?;
            attempts.update(|count| count + refused.len());
            refusals.update(|count| count + refused.iter().filter(|is_refused| **is_refused).count());
        }
    };
    tokio::select! {
        ended = try_join_all(workers.into_iter().map(&work)) => drop(ended?),
        _ = stop => {}
    }
    let rate = attempts.get() as f64 / began.elapsed().as_secs_f64();
    Ok(format!("{rate:.0}/s ({} % refused)", 100 * refusals.get() / attempts.get().max(1)))
}

impl Worker {
    /// Returns for each attempt whether it was refused.
    async fn step(&mut self, greed: Greed) -> Checked<Vec<bool>> {
        let (session, first) = (self.session, self.next);
        let name = |text: String| LockName::new(text).expect("it is short");
        let own = |number| name(format!("greedy/{session}/{number}"));
        let acquire = |name| Command::Acquire { name, mode: Mode::Exclusive };
        let cancel = |number| Command::Cancel { name: own(number), acquire: RequestNumber(number) };
        let numbers = first..first + BATCH;
        let commands = match greed {
            Greed::Locks => numbers.map(own).map(acquire).collect(),
            Greed::Waiters => numbers.map(|number| acquire(name(format!("greedy/common/{number}")))).collect(),
            Greed::Requests => numbers.step_by(2).flat_map(|number| [acquire(own(number)), cancel(number)]).collect(),
            Greed::Sessions => return Ok(vec![open(&self.service).await?.is_err()]),
            Greed::Watches => {
                self.next += 1;
                let read = ReadLocks { prefix: own(first).to_string(), after: None, limit: 1, watch: true };
                return Ok(vec![self.service.read_locks(context(), read).await.map_err(failed)?.is_err()]);
            }
            Greed::Marks => {
                let outcome = self.submit(vec![acquire(own(first))]).await?.pop();
                let Some(Outcome::Granted { token, .. }) = outcome else { return Ok(vec![true]) };
                let (name, period) = (own(first), Period::new(0, 1).map_err(failed)?);
                let mark = SetMark { session, name, token, number: first, period, started_ms: 0, only_check: false };
                let marked = self.service.set_mark(context(), mark).await.map_err(failed)?;
                self.submit(vec![cancel(first)]).await?;
                return Ok(vec![matches!(marked, Ok(Marked::LimitReached { .. }) | Err(_))]);
            }
        };
        Ok(self.submit(commands).await?.iter().map(|outcome| matches!(outcome, Outcome::LimitReached { .. })).collect())
    }

    /// Returns no outcomes if the whole submission was refused.
    async fn submit(&mut self, commands: Vec<Command>) -> Checked<Vec<Outcome>> {
        let floor = RequestNumber(self.next);
        self.next += commands.len() as u64;
        let requests =
            (floor.0..).map(RequestNumber).zip(commands).map(|(number, command)| Request { number, command });
        let submission = Submission { session: self.session, floor, requests: requests.collect() };
        Ok(self.service.submit(context(), submission).await.map_err(failed)?.unwrap_or_default())
    }
}

async fn open(service: &LockServiceClient) -> Checked<Result<Opened, Refusal>> {
    let open = Open { nonce: rand::random(), lease_ms: LEASE_MS, identity: ClientIdentity::default() };
    service.open(context(), open).await.map_err(failed)
}

pub(super) fn failed(error: impl Display) -> Failure {
    Failure::Wrong(error.to_string())
}
