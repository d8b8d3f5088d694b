//! The client processes from the driver's point of view.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::calls::Calls;
use super::diary::{ClientMessage, ToClient};
use super::languages::Languages;
use super::report::Usage;
use super::stores::Stores;
use crate::lab::{Checked, Failure, monotonic_time};
use crate::linearizability::locks::{self, View};

/// Time within which a healthy service must answer everything.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(200);

/// The reports from all clients.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    pub(crate) calls: Calls,
    pub(crate) stores: Stores,
    /// The client that owns each session.
    pub(crate) sessions: BTreeMap<u64, u64>,
    /// The grants to the clients of each language.
    pub(crate) usage: BTreeMap<&'static str, Usage>,
    /// See [`super::Report::hot_acquisitions`].
    pub(crate) hot_acquisitions: u64,
    /// First violation.
    pub(crate) violation: Option<String>,
}

/// Shared access to the reports. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedReports(Arc<Mutex<Reports>>);

impl SharedReports {
    pub(crate) fn open(&self) -> MutexGuard<'_, Reports> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a client's report, and returns the answer if it was a request.
    fn record(&self, client: u64, language: &'static str, said: &ClientMessage) -> Option<ToClient> {
        let mut book = self.open();
        let usage = book.usage.entry(language).or_default();
        usage.locks += u64::from(matches!(said, ClientMessage::Granted { .. }));
        usage.permits += u64::from(matches!(said, ClientMessage::Permit { .. }));
        usage.starts += u64::from(matches!(said, ClientMessage::Started { .. }));
        usage.resumed += u64::from(*said == ClientMessage::Confirmed { has_resumed: true });
        usage.lost += u64::from(*said == ClientMessage::Confirmed { has_resumed: false });
        match said {
            ClientMessage::Ask(ask) => {
                book.calls.record(client, said);
                let now = monotonic_time().as_nanos() as u64;
                let value = book.stores.serve(client, ask, now).unwrap_or_else(|why| {
                    book.violation.get_or_insert(why);
                    None
                });
                return Some(ToClient::Store { op: ask.op, value });
            }
            ClientMessage::Opened { session } => drop(book.sessions.insert(*session, client)),
            ClientMessage::Heated { cached } => book.hot_acquisitions += cached,
            ClientMessage::Trouble(why) => {
                book.violation.get_or_insert(format!("client {client} ({language}): {why}"));
            }
            said => book.calls.record(client, said),
        }
        None
    }

    /// Checks the stores and the history once all clients have exited. Returns the number of operations, and whether
    /// the search gave up.
    pub(crate) async fn check(&self) -> Checked<(u64, bool)> {
        let history = self.open().calls.finish_history();
        let operations = history.len() as u64;
        // The search can take a long time, and other rounds may be running on this thread.
        let checked = tokio::task::spawn_blocking(move || locks::check(&history, View::Users)).await;
        let book = self.open();
        if let Some(violation) = book.violation.clone().or(book.stores.lost_element()) {
            return Err(Failure::Wrong(violation));
        }
        match checked.map_err(|error| Failure::Wrong(format!("the checker: {error}")))? {
            Ok(()) => Ok((operations, false)),
            Err(violation) if violation.is_undecided() => Ok((operations, true)),
            Err(violation) => Err(Failure::Wrong(violation.to_string())),
        }
    }
}

/// Settings shared by all clients.
#[derive(Clone, Debug)]
pub(crate) struct ClientConfig {
    pub(crate) program: PathBuf,
    pub(crate) endpoints: Vec<String>,
    /// If not empty, clients connect only to these ports, through a single address.
    pub(crate) forwarding_ports: Vec<String>,
    pub(crate) lease: Duration,
    pub(crate) locks: u64,
    /// See [`super::run_calm_client`].
    pub(crate) is_calm: bool,
    pub(crate) languages: Languages,
    pub(crate) reports: SharedReports,
}

/// A client process. It has its own process group, which includes its driver.
#[derive(Debug)]
pub(crate) struct Client {
    number: u64,
    child: Child,
    sender: mpsc::UnboundedSender<ToClient>,
    listener: JoinHandle<bool>,
}

impl ClientConfig {
    /// Starts a client in the given slot. `through` is the command that enters the client's namespace, or empty.
    pub(crate) fn start(&self, number: u64, slot: usize, seed: u64, through: &[String]) -> Checked<Client> {
        let mut words = through.iter().map(Into::into).chain([self.program.clone().into_os_string()]);
        let mut command = Command::new(words.next().unwrap_or_default());
        command.args(words).arg("client");
        match self.forwarding_ports.as_slice() {
            [] => command.arg(format!("--endpoints={}", self.endpoints.join(","))),
            ports => command.arg(format!("--endpoints={}", ports.join(","))).arg("--balanced"),
        };
        command.args([format!("--name=client-{number}"), format!("--seed={seed}")]);
        command.args([format!("--lease-ms={}", self.lease.as_millis()), format!("--locks={}", self.locks)]);
        command.args(self.is_calm.then_some("--calm"));
        let (language, driver) = self.languages.of(slot);
        command.args(driver.iter().flat_map(|driver| ["--driver".as_ref(), driver.as_os_str()]));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).kill_on_drop(true);
        let mut child = command.spawn()?;
        let (Some(stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(Failure::Wrong("a client without pipes".into()));
        };
        let (sender, messages) = mpsc::unbounded_channel();
        tokio::spawn(forward(messages, stdin));
        let listener = tokio::spawn(listen(number, language, self.reports.clone(), stdout, sender.clone()));
        Ok(Client { number, child, sender, listener })
    }
}

async fn forward(mut messages: mpsc::UnboundedReceiver<ToClient>, mut stdin: ChildStdin) {
    while let Some(message) = messages.recv().await {
        let Ok(line) = serde_json::to_string(&message) else { continue };
        // The client was killed.
        if stdin.write_all(format!("{line}\n").as_bytes()).await.is_err() {
            return;
        }
    }
}

/// Reads a client's reports until it exits. Returns true if it exited on request.
async fn listen(
    number: u64,
    language: &'static str,
    books: SharedReports,
    stdout: ChildStdout,
    sender: mpsc::UnboundedSender<ToClient>,
) -> bool {
    let mut lines = BufReader::new(stdout).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        // A killed client may leave half a line.
        let Ok(said) = serde_json::from_str::<ClientMessage>(&line) else { continue };
        if said == ClientMessage::Ended {
            return true;
        }
        if let Some(message) = books.record(number, language, &said) {
            // The client may have exited.
            sender.send(message).ok();
        }
    }
    false
}

impl Client {
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    pub(crate) fn signal(&self, signal: Signal) -> Checked<()> {
        let pid = self.child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        let Some(pid) = pid else { return Err(Failure::Wrong(format!("client {} has ended", self.number))) };
        kill_process_group(pid, signal).map_err(|error| Failure::Wrong(format!("client {}: {error}", self.number)))
    }

    /// Kills the client and reads its last reports.
    pub(crate) async fn kill(mut self) -> Checked<()> {
        self.signal(Signal::KILL)?;
        self.child.wait().await?;
        drop(self.listener.await);
        Ok(())
    }

    /// Asks the client to finish.
    pub(crate) fn finish(&self) {
        self.sender.send(ToClient::Finish).ok();
    }

    /// Waits for the client to exit. [`Client::finish`] must have been called.
    pub(crate) async fn wait_for_exit(self) -> Checked<()> {
        let Client { number, mut child, listener, sender: _sender } = self;
        match tokio::time::timeout(DEADLINE, listener).await {
            Ok(Ok(true)) => {}
            Ok(_) => return Err(Failure::Wrong(format!("client {number} ended by itself"))),
            Err(_) => {
                return Err(Failure::Wrong(format!(
                    "client {number} does not finish within {DEADLINE:?} after the faults: it waits for a lock or to close"
                )));
            }
        }
        child.wait().await?;
        Ok(())
    }
}

/// Waits until each of these clients is granted a lock.
pub(crate) async fn wait_until_all_granted(books: &SharedReports, clients: &[u64]) -> Checked<()> {
    wait_for_grants(books, clients, DEADLINE).await
}

async fn wait_for_grants(books: &SharedReports, clients: &[u64], limit: Duration) -> Checked<()> {
    let since = monotonic_time().as_nanos() as u64;
    let deadline = Instant::now() + limit;
    loop {
        let is_waiting = |client: &u64| !books.open().calls.was_granted(*client, since);
        let waiting: Vec<u64> = clients.iter().copied().filter(is_waiting).collect();
        if waiting.is_empty() {
            return Ok(());
        }
        if let Some(violation) = books.open().violation.clone() {
            return Err(Failure::Wrong(violation));
        }
        if Instant::now() > deadline {
            let text = format!("the faults are over, but clients {waiting:?} get no lock within {limit:?}");
            return Err(Failure::Wrong(text));
        }
        sleep(POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::super::diary::{AcquireOptions, Store, StoreRequest, Value};
    use super::*;
    use crate::linearizability::locks::Start;

    /// The reports of clients 1, 2 and so on, one each.
    fn books_of(reports: &[ClientMessage]) -> SharedReports {
        let books = SharedReports::default();
        for (client, said) in (1..).zip(reports) {
            books.record(client, "rust", said);
        }
        books
    }

    /// A write by a holder that has read this value.
    fn write(store: Store, read: Value) -> ClientMessage {
        ClientMessage::Ask(StoreRequest { op: 0, lock: 7, token: 5, until: u64::MAX, store, replace: Some(read) })
    }

    async fn assert_only_second_fails(good: &[ClientMessage], bad: &[ClientMessage], expected: &str) {
        books_of(good).check().await.expect("the reports without the bug pass");
        let failure = books_of(bad).check().await.expect_err(expected).to_string();
        assert!(failure.contains(expected), "{failure}");
    }

    #[tokio::test]
    async fn a_lost_update_of_a_counter_fails_the_round() {
        for store in [Store::Fenced, Store::Timed] {
            let good = [write(store, vec![0]), write(store, vec![1])];
            let bad = [write(store, vec![0]), write(store, vec![0])];
            assert_only_second_fails(&good, &bad, "an update is lost").await;
        }
    }

    #[tokio::test]
    async fn a_lost_element_of_a_set_fails_the_round() {
        // An element is made of the client's number and its call number.
        let first_element = 1 << 32;
        let good = [write(Store::Set, Vec::new()), write(Store::Set, vec![first_element])];
        let bad = [write(Store::Set, Vec::new()), write(Store::Set, Vec::new())];
        assert_only_second_fails(&good, &bad, "client 1 op 0 added to a set is lost").await;
    }

    #[tokio::test]
    async fn a_job_that_starts_twice_in_one_period_fails_the_round() {
        let started = |session: u64, from_ms: u64| {
            let start = Start { session, from_ms, until_ms: from_ms + 10 };
            ClientMessage::Started { job: "report".to_owned(), start }
        };
        let good = [started(1, 10), started(2, 20)];
        let bad = [started(1, 10), started(2, 10)];
        assert_only_second_fails(&good, &bad, "started twice").await;
    }

    #[tokio::test]
    async fn a_wrong_answer_that_a_client_reports_fails_the_round() {
        let bad = [ClientMessage::Trouble("a wrong answer".to_owned())];
        assert_only_second_fails(&[], &bad, "client 1 (rust): a wrong answer").await;
    }

    #[tokio::test]
    async fn a_client_without_a_grant_after_the_faults_is_detected() {
        let books = SharedReports::default();
        let options = AcquireOptions { exclusive: false, timeout_ms: None };
        // Only grants after the start of the wait count.
        let later = (monotonic_time() + Duration::from_secs(3600)).as_nanos() as u64;
        for (client, at) in [(1, later), (2, 10)] {
            books.record(client, "rust", &ClientMessage::Called { op: 0, session: client, at, lock: 7, options });
            books.record(client, "rust", &ClientMessage::Granted { op: 0, at: at + 1, token: 5, until: at + 2 });
        }
        assert_eq!(wait_for_grants(&books, &[1], Duration::ZERO).await, Ok(()));

        let failure = wait_for_grants(&books, &[1, 2], Duration::ZERO).await.expect_err("client 2 is starved");
        assert!(failure.to_string().contains("clients [2] get no lock"), "{failure}");
    }
}
