//! Another language's client library, controlled through a small driver process that executes commands.
//!
//! `tests/conformance/README.md` describes its arguments, commands and answers.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use lock_client::{LockGuard, Mode};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::ChildStdout;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::client::ClientSettings;
use super::library::{CallError, Granted, Library, WaitLimits};

/// Delay after a lost session. A library may keep reporting the loss immediately until it has a new session.
const PAUSE: Duration = Duration::from_millis(50);

/// The running driver process.
#[derive(Debug)]
pub(super) struct Driver {
    child: RefCell<Child>,
    /// `None` once the input is closed. Writes do not block, because few commands are outstanding at a time.
    stdin: RefCell<Option<ChildStdin>>,
    /// Outstanding commands, by id.
    pending: RefCell<BTreeMap<u64, oneshot::Sender<String>>>,
    session: u64,
    /// The most recently set grace period.
    grace: Cell<Duration>,
}

impl Driver {
    /// Starts the driver. Must be called within a `LocalSet`. If the driver exits early, so does this process.
    pub(super) fn start(program: &Path, settings: &ClientSettings) -> io::Result<Rc<Driver>> {
        let mut command = Command::new(program);
        command.args([settings.endpoints.join(","), settings.name.clone(), settings.lease.as_millis().to_string()]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let stdout = ChildStdout::from_std(child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?)?;
        let driver = Rc::new(Driver {
            stdin: RefCell::new(child.stdin.take()),
            child: RefCell::new(child),
            pending: RefCell::default(),
            // Higher than any real session number.
            session: 1 << 52 | settings.seed >> 12,
            grace: Cell::default(),
        });
        let listener = Rc::clone(&driver);
        let program = program.to_owned();
        tokio::task::spawn_local(async move {
            let last = listener.listen(stdout).await;
            if listener.stdin.borrow().is_some() {
                eprintln!("{}: {last}", program.display());
                std::process::exit(1);
            }
        });
        Ok(driver)
    }

    /// Forwards answers to their callers, and returns the reason when it stops.
    async fn listen(&self, stdout: ChildStdout) -> String {
        let mut lines = BufReader::new(stdout).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            let (id, answer) = line.split_once(' ').unwrap_or_default();
            match id.parse().ok().and_then(|id| self.pending.borrow_mut().remove(&id)) {
                Some(asked) => drop(asked.send(answer.to_owned())),
                None => return format!("'{line}' answers no command"),
            }
        }
        "the program ended".to_owned()
    }

    /// Closes the driver's input and waits for it to exit.
    pub(super) fn finish(&self) -> io::Result<()> {
        self.stdin.take();
        let status = self.child.borrow_mut().wait()?;
        if status.success() { Ok(()) } else { Err(io::Error::other(format!("the driver ended with {status}"))) }
    }

    /// Sets the grace period for all later commands. An acquisition may therefore end up with another user's grace
    /// period, but no check depends on that.
    async fn set_grace(&self, id: u64, grace: Duration) -> Result<(), CallError> {
        if self.grace.replace(grace) != grace {
            let [] = self.call(id, format!("grace {id} {}", grace.as_millis()), "set").await?;
        }
        Ok(())
    }

    /// Executes a command, and returns the numbers that follow the expected word in the answer.
    async fn call<const N: usize>(&self, id: u64, command: String, expected: &str) -> Result<[u64; N], CallError> {
        let (asked, answered) = oneshot::channel();
        self.pending.borrow_mut().insert(id, asked);
        if let Some(stdin) = self.stdin.borrow_mut().as_mut() {
            // If the driver has exited, the listener will notice.
            drop(stdin.write_all(format!("{command}\n").as_bytes()));
        }
        let answer = answered.await.unwrap_or_default();
        let (word, rest) = answer.split_once(' ').unwrap_or((&answer, ""));
        let numbers = rest.split_whitespace().map(|number| number.parse().ok()).collect::<Option<Vec<u64>>>();
        match (word, numbers.and_then(|numbers| numbers.try_into().ok())) {
            (_, Some(numbers)) if word == expected => Ok(numbers),
            ("timeout" | "skipped", _) => Err(CallError::Transient(answer)),
            ("lost", _) => {
                sleep(PAUSE).await;
                Err(CallError::Transient(answer))
            }
            _ => Err(CallError::Violation(format!("'{command}' was answered '{answer}'"))),
        }
    }
}

fn timeout_word(timeout: Option<Duration>) -> String {
    timeout.map_or_else(|| "-1".to_owned(), |timeout| timeout.as_millis().to_string())
}

impl Library for Driver {
    /// Id of the command that acquired the guard or permit.
    type Hold = u64;

    /// The library replaces its sessions silently, so they all count as one. This weakens the check slightly: it
    /// accepts the same token in two sessions of this client.
    fn session(&self) -> u64 {
        self.session
    }

    async fn acquire(
        &self,
        id: u64,
        name: &str,
        mode: Mode,
        WaitLimits { timeout, grace }: WaitLimits,
    ) -> Result<Granted<u64>, CallError> {
        self.set_grace(id, grace).await?;
        let mode = if mode == Mode::Exclusive { "exclusive" } else { "shared" };
        let [token] = self.call(id, format!("acquire {id} {name} {mode} {}", timeout_word(timeout)), "granted").await?;
        Ok(Granted { hold: id, token, slot: 0 })
    }

    async fn permit(
        &self,
        id: u64,
        name: &str,
        (limit, weight): (u32, u32),
        WaitLimits { timeout, grace }: WaitLimits,
    ) -> Result<Granted<u64>, CallError> {
        self.set_grace(id, grace).await?;
        let command = format!("permit {id} {name} {limit} {weight} {}", timeout_word(timeout));
        let [token, slot] = self.call(id, command, "granted").await?;
        Ok(Granted { hold: id, token, slot: u32::try_from(slot).unwrap_or(u32::MAX) })
    }

    async fn heat(&self, id: u64, name: &str, count: u64, _: impl AsyncFn(&LockGuard)) -> Result<u64, CallError> {
        self.call(id, format!("use {id} {name} {count} blind"), "used").await.map(|[]| 0)
    }

    async fn valid_for(&self, id: &u64) -> Result<Duration, CallError> {
        self.call(*id, format!("valid {id}"), "valid").await.map(|[ms]| Duration::from_millis(ms))
    }

    async fn confirm(&self, id: &u64) -> Result<bool, CallError> {
        match self.call(*id, format!("confirm {id}"), "confirmed").await {
            Err(CallError::Transient(_)) => Ok(false),
            answer => answer.map(|[]| true),
        }
    }

    async fn release(&self, id: u64) -> Result<(), CallError> {
        self.call(id, format!("release {id}"), "released").await.map(|[]| ())
    }

    async fn run_once(&self, id: u64, name: &str, period: Duration) -> Result<u64, CallError> {
        self.call(id, format!("once {id} {name} {}", period.as_millis()), "started").await.map(|[from_ms]| from_ms)
    }
}
