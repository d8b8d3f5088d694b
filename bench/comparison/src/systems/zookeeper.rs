//! ZooKeeper, with the lock recipe of Curator.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use zookeeper_client::{Acls, Client as Session, CreateMode, LockOptions, LockPrefix, OwnedLockClient};

use crate::cluster::{Site, guarded};
use crate::systems::{Client, Locker, System};

/// Longest session that the default configuration allows is 40 s.
const SESSION: Duration = Duration::from_secs(40);
/// Heap of a member, as set by ZooKeeper's start script.
const HEAP: &str = "-Xmx1000m";

/// The server.
#[derive(Clone, Debug)]
pub(crate) struct ZooKeeper {
    /// Its class path.
    pub(crate) jars: PathBuf,
}

impl System for ZooKeeper {
    type Client = Session;
    /// Its virtual machine compiles the code meanwhile.
    const WARM_UP: u32 = 3;

    fn command(&self, site: &Site, member: u16) -> Result<Command> {
        let data = site.data(member);
        std::fs::create_dir_all(&data)?;
        std::fs::write(data.join("myid"), member.to_string())?;
        // The values of the sample configuration, without the admin server, which would need a port
        // and more packages.
        let mut text = format!(
            "tickTime=2000\ninitLimit=10\nsyncLimit=5\nadmin.enableServer=false\ndataDir={}\nclientPortAddress={}\n\
             clientPort={}\n",
            data.display(),
            site.host,
            site.client(member).port()
        );
        for member in site.members() {
            text += &format!("server.{member}={}:{}\n", site.peer(member), site.election(member).port());
        }
        let file = data.join("zoo.cfg");
        std::fs::write(&file, text)?;
        let mut command = guarded("java".as_ref());
        command.args([HEAP, "-cp"]).arg(self.jars.join("*"));
        command.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain").arg(file);
        Ok(command)
    }
}

impl Locker for Session {
    type Guard = OwnedLockClient;

    /// Connects to the leader if it is among the members. The client chooses a random member of a
    /// list, and a follower sends each request on to the leader.
    async fn connect(endpoints: &[String]) -> Result<Self> {
        Ok(Session::connector().with_session_timeout(SESSION).connect(Self::leader_of(endpoints).await?).await?)
    }

    async fn acquire(&self, name: &str) -> Result<OwnedLockClient> {
        let folder = format!("/{}", name.replace('/', "-"));
        let options = LockOptions::new(Acls::anyone_all())
            .with_ancestor_options(CreateMode::Persistent.with_acls(Acls::anyone_all()))?;
        Ok(self.lock(LockPrefix::new_curator(&folder, "lock-")?, b"", options).await?.into_owned())
    }

    /// Deletes the node of the lock and waits for the answer. Dropping the guard would only begin
    /// this.
    async fn release(&self, guard: OwnedLockClient) -> Result<()> {
        self.delete(guard.lock_path(), None).await?;
        self.keep(guard);
        Ok(())
    }
}

impl Client for Session {
    const REPEAT_AFTER: Option<Duration> = Some(Duration::from_millis(100));

    /// The lock would be released if the guard were dropped.
    fn keep(&self, guard: OwnedLockClient) {
        std::mem::forget(guard);
    }

    async fn leads(endpoint: &str) -> Option<bool> {
        let mut stream = TcpStream::connect(endpoint).await.ok()?;
        stream.write_all(b"srvr").await.ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.ok()?;
        let mode = answer.lines().find_map(|line| line.strip_prefix("Mode: "))?;
        Some(mode == "leader")
    }
}
