//! A client in its own process. It reads commands from stdin, and prints one line for each.
//!
//! | command | answer |
//! |---|---|
//! | `open`, `flush`, `close` | `ok` |
//! | `commit a=1 b=` | `ok`, after it has set `a` and deleted `b` |
//! | `begin a=1`, later `end` | `ok` for each; a commit in two steps |
//! | `read a b` | `a=1 b=` |
//! | `break POINT` | `ok` |
//! | `resume` | none |
//! | `teller` | the output of the example |

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lock_client::{Builder, LockClient};
use lock_journal::{Error, Journal, Transaction};
use parking_lot::Mutex;
use rustix::process::Signal;
use test_cluster::DEADLINE;

use crate::bank;
use crate::break_points::BreakPoints;
use crate::setup::{IMPATIENT, Setup, open_store, runtime};

/// The test's handle to the process. Dropping it sends SIGKILL.
pub(crate) struct Client {
    process: Child,
    pub(crate) lines: Receiver<String>,
}

impl Client {
    /// Starts a process without opening the journal.
    pub(crate) fn start(setup: &Setup, name: &str, lease: Duration) -> Self {
        let mut command = Command::new(std::env::current_exe().expect("it runs"));
        let server = setup.servers.endpoints[0].to_string();
        let lease = lease.as_millis().to_string();
        command.args(["--as-client", &server, &setup.storage, name, &lease]);
        command.envs(setup.has_faults.then_some((IMPATIENT, "1")));
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
        let output = BufReader::new(process.stdout.take().expect("a pipe"));
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Client { process, lines }
    }

    /// The servers assign a recovery to the live client that opened the journal first.
    pub(crate) fn open(setup: &Setup, lease: Duration) -> Self {
        let client = Client::start(setup, &setup.name, lease);
        client.run("open");
        client
    }

    pub(crate) fn send(&self, command: &str) {
        self.process.stdin.as_ref().expect("a pipe").write_all(format!("{command}\n").as_bytes()).expect("it reads");
    }

    #[track_caller]
    pub(crate) fn read_line(&self) -> String {
        self.lines.recv_timeout(DEADLINE).expect("an answer")
    }

    #[track_caller]
    pub(crate) fn run_command(&self, command: &str) -> String {
        self.send(command);
        self.read_line()
    }

    #[track_caller]
    pub(crate) fn run(&self, command: &str) {
        assert_eq!(self.run_command(command), "ok", "{command}");
    }

    /// Runs a command until it stops at a break point.
    #[track_caller]
    pub(crate) fn run_to_break_point(&self, point: &str, command: &str) {
        self.run(&format!("break stop {point}"));
        assert_eq!(self.run_command(command), "stopped");
    }

    /// Checks that the last command is still blocked.
    #[track_caller]
    pub(crate) fn assert_blocked(&self) {
        assert_eq!(self.lines.recv_timeout(Duration::from_millis(500)), Err(mpsc::RecvTimeoutError::Timeout));
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.id()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        test_cluster::signal(self.process.id(), signal);
    }

    /// Kills the process, and returns the rest of its output.
    pub(crate) fn kill(mut self) -> Vec<String> {
        assert_eq!(self.process.try_wait().expect("its parent may ask"), None, "the client has ended by itself");
        self.signal(Signal::KILL);
        self.lines.iter().collect()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // It may have exited already.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// The state inside the process.
struct Process {
    locks: Builder,
    store: BreakPoints,
    name: String,
    journal: OnceLock<Journal>,
    transaction: Mutex<Option<Transaction>>,
}

pub(crate) fn main(arguments: &[String]) -> ExitCode {
    let [server, storage, name, lease_ms] = arguments else { panic!("wrong arguments: {arguments:?}") };
    let lease = Duration::from_millis(lease_ms.parse().expect("a number"));
    let process = Arc::new(Process {
        locks: LockClient::builder([server]).lease(lease).connect_timeout(4 * DEADLINE),
        store: BreakPoints::new(open_store(storage)),
        name: name.clone(),
        journal: OnceLock::new(),
        transaction: Mutex::default(),
    });
    let (sender, mut commands) = tokio::sync::mpsc::unbounded_channel();
    std::thread::spawn(move || {
        drop(std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        // The test has finished.
        std::process::exit(0)
    });
    runtime().block_on(async {
        while let Some(command) = commands.recv().await {
            let process = Arc::clone(&process);
            match command.as_str() {
                "resume" => process.store.resume(),
                "teller" => loop {
                    let ended = bank::teller(process.locks.clone(), Arc::new(process.store.clone()), name).await;
                    let error = ended.as_ref().err().and_then(|error| error.downcast_ref());
                    let goes_on = std::env::var_os(IMPATIENT).is_some() && matches!(error, Some(Error::Storage(_)));
                    assert!(goes_on, "the teller has ended: {ended:?}");
                },
                _ => drop(tokio::spawn(async move {
                    println!("{}", process.execute(&command).await.unwrap_or_else(|error| format!("{error:?}")));
                })),
            }
        }
    });
    ExitCode::SUCCESS
}

impl Process {
    async fn execute(&self, command: &str) -> Result<String, Error> {
        let (verb, rest) = command.split_once(' ').unwrap_or((command, ""));
        match verb {
            "open" => {
                let journal = Journal::open(self.locks.clone(), Arc::new(self.store.clone()), &self.name).await?;
                self.journal.set(journal).expect("opened once");
            }
            "flush" => self.journal().flush().await?,
            "close" => self.journal().close().await?,
            "commit" => begin(self.journal(), rest).await?.commit().await?,
            "begin" => {
                let transaction = begin(self.journal(), rest).await?;
                *self.transaction.lock() = Some(transaction);
            }
            "end" => {
                let transaction = self.transaction.lock().take().expect("a transaction has begun");
                transaction.commit().await?;
            }
            "read" => return read(self.journal(), rest).await,
            "break" => self.store.arm(rest),
            _ => panic!("unknown command {command}"),
        }
        Ok("ok".to_owned())
    }

    fn journal(&self) -> &Journal {
        self.journal.get().expect("the journal is open")
    }
}

/// Starts a transaction with changes like "a=1 b=".
pub(crate) async fn begin(journal: &Journal, changes: &str) -> Result<Transaction, Error> {
    let changes: Vec<_> = changes.split(' ').filter_map(|change| change.split_once('=')).collect();
    let names: Vec<&str> = changes.iter().map(|(name, _)| *name).collect();
    let mut transaction = journal.transaction(names).await?;
    for (name, value) in changes {
        if value.is_empty() { transaction.delete(name) } else { transaction.put(name, value.to_owned()) }?;
    }
    Ok(transaction)
}

/// Reads objects like "a b", and returns "a=1 b=".
pub(crate) async fn read(journal: &Journal, names: &str) -> Result<String, Error> {
    let names: Vec<&str> = names.split(' ').collect();
    let values = journal.read_all(names.clone()).await?.into_iter().map(Option::unwrap_or_default);
    let pairs = names.iter().zip(values).map(|(name, value)| format!("{name}={}", String::from_utf8_lossy(&value)));
    Ok(pairs.collect::<Vec<_>>().join(" "))
}
