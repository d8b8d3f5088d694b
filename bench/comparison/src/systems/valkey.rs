//! Valkey, with the recipe of its manual: `SET NX PX` acquires, and `DELIFEQ` releases.
//!
//! Each task has its own connection, as with a connection pool. Valkey has no queue of waiters, so
//! a task repeats a refused `SET` at once.

use std::cell::Cell;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;
use tokio::sync::Mutex;

use crate::cluster::{Site, guarded};
use crate::systems::{Client, Locker, System};

/// Lifetime of a lock, longer than any measurement.
const LEASE_MS: &str = "60000";
/// Waits until the primary and one replica have flushed the writes of this connection. That is a
/// majority of three, as in Plumeria and etcd. The client repeats it after 10 ms, because a replica
/// that answers before its flush reports again only after a second.
const WAIT_FOR_MAJORITY: [&str; 4] = ["WAITAOF", "1", "1", "10"];

/// The server. If it is `REPLICATED`, member 1 has two replicas, and all flush each write.
/// Otherwise it is alone and writes nothing.
#[derive(Clone, Debug)]
pub(crate) struct Valkey<const REPLICATED: bool> {
    pub(crate) server: PathBuf,
}

impl<const REPLICATED: bool> System for Valkey<REPLICATED> {
    type Client = ValkeyClient<REPLICATED>;

    fn command(&self, site: &Site, member: u16) -> Result<Command> {
        let (data, host) = (site.data(member), site.host.to_string());
        std::fs::create_dir_all(&data)?;
        let mut command = guarded(&self.server);
        command.args(["--bind", &host, "--port", &site.client(member).port().to_string()]);
        command.args(["--save", "", "--dir"]).arg(data);
        if REPLICATED {
            command.args(["--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0"]);
            // Timeouts are checked this often per second.
            command.args(["--hz", "100"]);
        }
        if member > 1 {
            command.args(["--replicaof", &host, &site.client(1).port().to_string()]);
        }
        Ok(command)
    }
}

/// A connection that speaks RESP2.
#[derive(Debug)]
pub(crate) struct ValkeyClient<const REPLICATED: bool> {
    stream: Mutex<BufStream<TcpStream>>,
    /// Value of the last lock. Each acquire has its own value.
    value: Cell<u64>,
}

impl<const REPLICATED: bool> ValkeyClient<REPLICATED> {
    async fn open(endpoint: &str) -> Result<Self> {
        let stream = TcpStream::connect(endpoint).await?;
        stream.set_nodelay(true)?;
        Ok(ValkeyClient { stream: Mutex::new(BufStream::new(stream)), value: Cell::new(rand::random()) })
    }

    /// Returns the answer, or the last element of an array. That is `None` for nil.
    async fn call(&self, words: &[&str]) -> Result<Option<String>> {
        let mut stream = self.stream.lock().await;
        stream.write_all(format!("*{}\r\n", words.len()).as_bytes()).await?;
        for word in words {
            stream.write_all(format!("${}\r\n{word}\r\n", word.len()).as_bytes()).await?;
        }
        stream.flush().await?;
        let (mut values, mut expected) = (Vec::new(), 1);
        while values.len() < expected {
            let mut line = String::new();
            stream.read_line(&mut line).await?;
            match line.trim_end().split_at_checked(1).context("Valkey closed the connection")? {
                ("+" | ":", text) => values.push(Some(text.to_owned())),
                ("$", "-1") => values.push(None),
                ("$", bytes) => {
                    let mut text = vec![0; bytes.parse::<usize>()? + "\r\n".len()];
                    stream.read_exact(&mut text).await?;
                    values.push(Some(String::from_utf8(text)?));
                }
                ("*", count) => expected = count.parse()?,
                _ => bail!("Valkey answers {words:?} with {line}"),
            }
        }
        Ok(values.pop().flatten())
    }
}

impl<const REPLICATED: bool> Locker for ValkeyClient<REPLICATED> {
    /// Key and value.
    type Guard = (String, String);

    async fn connect(endpoints: &[String]) -> Result<Self> {
        Self::open(endpoints.first().context("no member")?).await
    }

    async fn acquire(&self, name: &str) -> Result<Self::Guard> {
        self.value.set(self.value.get().wrapping_add(1));
        let value = self.value.get().to_string();
        while self.call(&["SET", name, &value, "NX", "PX", LEASE_MS]).await?.is_none() {}
        while REPLICATED && self.call(&WAIT_FOR_MAJORITY).await?.as_deref() == Some("0") {}
        Ok((name.to_owned(), value))
    }

    /// Does not wait for a replica, because a lost release is safe.
    async fn release(&self, (key, value): Self::Guard) -> Result<()> {
        let deleted = self.call(&["DELIFEQ", &key, &value]).await?;
        ensure!(deleted.as_deref() == Some("1"), "Valkey lost the lock {key}");
        Ok(())
    }
}

impl<const REPLICATED: bool> Client for ValkeyClient<REPLICATED> {
    async fn leads(endpoint: &str) -> Option<bool> {
        let info = Self::open(endpoint).await.ok()?.call(&["INFO", "replication"]).await.ok()??;
        let leads = info.contains("role:master");
        (leads || info.contains("master_link_status:up")).then_some(leads)
    }
}
