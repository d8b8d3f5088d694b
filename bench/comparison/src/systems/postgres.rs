//! One PostgreSQL server, with advisory locks at session level.
//!
//! Each task has its own connection, because a session never conflicts with itself. The client uses
//! prepared statements of the extended query protocol, version 3.0.

use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Signal, geteuid};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;
use tokio::sync::Mutex;

use crate::cluster::{Site, guarded};
use crate::systems::{Client, Locker, System};

/// User and group of the server if root starts it, because PostgreSQL does not run as root.
const NOBODY: u32 = 65534;
const VERSION: u32 = 3 << 16;
const SETTINGS: [&str; 3] = ["max_connections=300", "unix_socket_directories=", "dynamic_shared_memory_type=mmap"];

/// The server. Every user must be able to reach its programs and its data directory.
#[derive(Clone, Debug)]
pub(crate) struct Postgres {
    /// Directory with `initdb` and `postgres`.
    pub(crate) programs: PathBuf,
}

impl Postgres {
    fn program(&self, name: &str) -> Command {
        let program = self.programs.join(name);
        if !geteuid().is_root() {
            return guarded(&program);
        }
        let mut command = Command::new("setpriv");
        command.args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")]);
        command.args(["--clear-groups", "--pdeathsig", "QUIT"]).arg(program).current_dir("/");
        command
    }
}

impl System for Postgres {
    type Client = PostgresClient;
    /// The immediate shutdown, which removes the shared memory.
    const END: Signal = Signal::QUIT;

    fn command(&self, site: &Site, member: u16) -> Result<Command> {
        let data = site.data(member);
        std::fs::create_dir(&data)?;
        if geteuid().is_root() {
            std::fs::set_permissions(data.parent().context("a directory")?, Permissions::from_mode(0o755))?;
            chown(&data, Some(NOBODY), Some(NOBODY))?;
        }
        let flags = ["--auth=trust", "--username=postgres", "--no-locale", "--no-sync"];
        let made = self.program("initdb").args(flags).arg(&data).output()?;
        ensure!(made.status.success(), "initdb failed: {}", String::from_utf8_lossy(&made.stderr));
        let mut command = self.program("postgres");
        command.args(["-h", &site.host.to_string(), "-p", &site.client(member).port().to_string(), "-D"]).arg(data);
        command.args(SETTINGS.map(|setting| format!("--{setting}")));
        Ok(command)
    }
}

/// A session with the prepared statements `lock` and `unlock`.
#[derive(Debug)]
pub(crate) struct PostgresClient(Mutex<BufStream<TcpStream>>);

impl PostgresClient {
    /// Sends messages, each with its type and body, and reads until the server is ready again.
    async fn call(&self, messages: &[(&[u8], &[u8])]) -> Result<()> {
        let mut stream = self.0.lock().await;
        for (kind, body) in messages {
            stream.write_all(kind).await?;
            stream.write_u32(u32::try_from(body.len())? + 4).await?;
            stream.write_all(body).await?;
        }
        stream.flush().await?;
        loop {
            let kind = stream.read_u8().await?;
            let mut body = vec![0; (stream.read_u32().await? as usize).saturating_sub(4)];
            stream.read_exact(&mut body).await?;
            match kind {
                b'Z' => return Ok(()),
                // An error, or the warning that the session does not hold the lock.
                b'E' | b'N' => bail!("PostgreSQL answers {}", String::from_utf8_lossy(&body).replace('\0', " ")),
                _ => {}
            }
        }
    }

    /// Binds the name to a prepared statement, and executes it.
    async fn execute(&self, statement: &str, name: &str) -> Result<()> {
        let length = u32::try_from(name.len())?.to_be_bytes();
        // The unnamed portal, no format codes, one parameter, and no format codes for the result.
        let bind = [b"\0", statement.as_bytes(), b"\0", &[0, 0, 0, 1], &length, name.as_bytes(), &[0, 0]].concat();
        self.call(&[(b"B", &bind), (b"E", &[0; 5]), (b"S", &[])]).await
    }
}

impl Locker for PostgresClient {
    /// Name of the lock.
    type Guard = String;

    async fn connect(endpoints: &[String]) -> Result<Self> {
        let stream = TcpStream::connect(endpoints.first().context("no member")?).await?;
        stream.set_nodelay(true)?;
        let client = PostgresClient(Mutex::new(BufStream::new(stream)));
        client.call(&[(b"", &[&VERSION.to_be_bytes()[..], b"user\0postgres\0\0"].concat())]).await?;
        for statement in ["lock", "unlock"] {
            let parse = format!("{statement}\0SELECT pg_advisory_{statement}(hashtextextended($1, 0))\0\0\0");
            client.call(&[(b"P", parse.as_bytes()), (b"S", &[])]).await?;
        }
        Ok(client)
    }

    async fn acquire(&self, name: &str) -> Result<String> {
        self.execute("lock", name).await.map(|()| name.to_owned())
    }

    async fn release(&self, name: String) -> Result<()> {
        self.execute("unlock", &name).await
    }
}

impl Client for PostgresClient {
    async fn leads(endpoint: &str) -> Option<bool> {
        Self::connect(&[endpoint.to_owned()]).await.ok().map(|_| true)
    }
}
