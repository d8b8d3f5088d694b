//! Clients that do as little as possible, so that the result depends on the servers.
//!
//! Each task has a connection with one request in flight. The request releases the task's previous lock and acquires a
//! new name.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use bytes::{Buf, BytesMut};
use lock_protocol::{
    ClientIdentity, Command, LockName, LockServiceRequest, LockServiceResponse, Mode, Open, Outcome, Refusal, Request,
    RequestNumber, SUBMISSION_MAX_REQUESTS, SessionId, Submission,
};
use tarpc::{ClientMessage, Response};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use wire::{Connection, Expected, Hello, Role, Tls};

use crate::Task;

/// Longer than any measurement, so no renewals are needed.
const LEASE_MS: u64 = 3_600_000;
const TIMEOUT: Duration = Duration::from_secs(60);
/// Waits until the primary and one replica have flushed this connection's writes. It times out after 10 ms, because a
/// replica that responds before its flush does not report again until a second later.
const WAIT: &str = "*4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$2\r\n10\r\n";

/// A connection to Plumeria's primary with one session.
pub(crate) struct Session {
    connection: Connection,
    buffer: BytesMut,
    id: SessionId,
    calls: u64,
    /// Sequence number of the next request.
    next: u64,
    release: Option<Command>,
}

impl Session {
    pub(crate) async fn open(primary: &str, tls: Option<&Tls>, task: u32) -> Result<Session> {
        let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
        let tls = tls.map(|tls| (tls, Expected::AnyMember));
        let (connection, ..) = wire::dial(tls, &primary.parse()?, &hello, TIMEOUT).await?;
        let mut session =
            Session { connection, buffer: BytesMut::new(), id: SessionId(0), calls: 0, next: 1, release: None };
        let nonce = u128::from(std::process::id()) << 32 | u128::from(task);
        let open = Open { nonce, lease_ms: LEASE_MS, identity: ClientIdentity::default() };
        match session.call(LockServiceRequest::Open { open }).await? {
            LockServiceResponse::Open(opened) => session.id = opened?.session,
            other => bail!("the primary answers {other:?}"),
        }
        Ok(session)
    }

    fn name(&self, number: u64) -> Result<LockName> {
        Ok(LockName::new(format!("bench/{}/{number}", self.id))?)
    }

    async fn submit(&mut self, commands: impl Iterator<Item = Command>) -> Result<Result<Vec<Outcome>, Refusal>> {
        let floor = RequestNumber(self.next);
        let numbered = (floor.0..).map(RequestNumber).zip(commands);
        let requests: Vec<_> = numbered.map(|(number, command)| Request { number, command }).collect();
        self.next += requests.len() as u64;
        let submission = Submission { session: self.id, floor, requests };
        match self.call(LockServiceRequest::Submit { submission }).await? {
            LockServiceResponse::Submit(outcomes) => Ok(outcomes),
            other => bail!("the primary answers {other:?}"),
        }
    }

    async fn call(&mut self, message: LockServiceRequest) -> Result<LockServiceResponse> {
        let mut context = tarpc::context::current();
        context.deadline = Instant::now() + TIMEOUT;
        self.calls += 1;
        self.buffer.clear();
        let request = ClientMessage::Request(tarpc::Request { context, id: self.calls, message });
        wire::add_frame(&mut self.buffer, &request)?;
        self.connection.write_all(&self.buffer).await?;
        self.connection.flush().await?;
        self.buffer.clear();
        while self.buffer.len() < 4 || self.buffer.len() < 4 + (&self.buffer[..]).get_u32() as usize {
            self.buffer.reserve(1024);
            ensure!(self.connection.read_buf(&mut self.buffer).await? > 0, "the primary closed the connection");
        }
        Ok(postcard::from_bytes::<Response<LockServiceResponse>>(&self.buffer[4..])?.message?)
    }
}

impl Task for Session {
    async fn step(&mut self) -> Result<()> {
        let name = self.name(self.next)?;
        let acquire = Command::Acquire { name: name.clone(), mode: Mode::Exclusive };
        let commands = self.release.take().into_iter().chain([acquire]);
        let token = match self.submit(commands).await??[..] {
            [Outcome::Granted { token, .. }] | [Outcome::Released { .. }, Outcome::Granted { token, .. }] => token,
            ref other => bail!("the primary answers {other:?}"),
        };
        self.release = Some(Command::Release { name, token, requeue: None });
        Ok(())
    }
}

/// Sends maximum-size submissions.
pub(crate) struct Greedy(pub(crate) Session);

impl Task for Greedy {
    async fn step(&mut self) -> Result<()> {
        let mut commands = Vec::new();
        for number in (self.0.next..).take(SUBMISSION_MAX_REQUESTS).step_by(2) {
            let name = self.0.name(number)?;
            commands.push(Command::Acquire { name: name.clone(), mode: Mode::Exclusive });
            commands.push(Command::Cancel { name, acquire: RequestNumber(number) });
        }
        // Keep going even if the request is rejected.
        self.0.submit(commands.into_iter()).await.map(drop)
    }
}

/// Acquires new names and keeps them.
pub(crate) struct Holder(pub(crate) Session);

impl Task for Holder {
    async fn step(&mut self) -> Result<()> {
        let names: Vec<_> = (self.0.next..).take(250).map(|number| self.0.name(number)).collect::<Result<_>>()?;
        let acquires = names.into_iter().map(|name| Command::Acquire { name, mode: Mode::Exclusive });
        let acquires: Vec<_> = acquires.collect();
        loop {
            match self.0.submit(acquires.iter().cloned()).await? {
                Ok(outcomes) if outcomes.iter().all(|outcome| matches!(outcome, Outcome::Granted { .. })) => break,
                // The log is full until the next snapshot.
                Err(Refusal::Busy(_)) => tokio::time::sleep(Duration::from_millis(50)).await,
                other => bail!("the primary answers {other:?}"),
            }
        }
        Ok(())
    }
}

/// A connection to Valkey that uses the commands from Valkey's documentation.
pub(crate) struct Valkey {
    stream: BufReader<TcpStream>,
    /// Whether an acquire completes only once a majority has flushed it.
    waits: bool,
    task: u32,
    uses: u64,
    release: String,
    answer: String,
}

impl Valkey {
    pub(crate) async fn open(primary: &str, waits: bool, task: u32) -> Result<Valkey> {
        let stream = BufReader::new(TcpStream::connect(primary).await?);
        stream.get_ref().set_nodelay(true)?;
        Ok(Valkey { stream, waits, task, uses: 0, release: String::new(), answer: String::new() })
    }

    async fn call(&mut self, commands: &str, lines: usize, expected: &str) -> Result<()> {
        self.stream.write_all(commands.as_bytes()).await?;
        self.answer.clear();
        for _ in 0..lines {
            self.stream.read_line(&mut self.answer).await?;
            ensure!(!self.answer.contains('-'), "Valkey answers {:?}", self.answer);
        }
        ensure!(self.answer.starts_with(expected), "Valkey answers {:?}", self.answer);
        Ok(())
    }
}

impl Task for Valkey {
    async fn step(&mut self) -> Result<()> {
        let (wait, wait_lines) = if self.waits { (WAIT, 3) } else { ("", 0) };
        let (lines, expected) = if self.uses == 0 { (1, "+OK") } else { (2, ":1\r\n+OK") };
        self.uses += 1;
        let name = format!("bench/{}/{}", self.task, self.uses);
        let owner = self.task.to_string();
        let acquire = command(&["SET", &name, &owner, "NX", "PX", &LEASE_MS.to_string()]);
        let commands = format!("{}{acquire}{wait}", self.release);
        self.call(&commands, lines + wait_lines, expected).await?;
        while self.answer.contains(":0") {
            self.call(wait, wait_lines, "*2").await?;
        }
        self.release = command(&["DELIFEQ", &name, &owner]);
        Ok(())
    }
}

/// A command in the form that Redis libraries send.
fn command(words: &[&str]) -> String {
    let mut text = format!("*{}\r\n", words.len());
    for word in words {
        write!(text, "${}\r\n{word}\r\n", word.len()).expect("a string takes any text");
    }
    text
}
