//! A real lock server for tests: this test program, started again.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use lock_client::{LockClient, blocking};
use tempfile::TempDir;

use crate::program;

/// Variable with the path of the server's configuration.
const CONFIG: &str = "LOCK_SERVER_CONFIG";

/// A cluster whose members have their own processes.
pub(crate) struct Server {
    /// The addresses of all members.
    pub(crate) endpoint: String,
    pub(crate) members: Vec<Child>,
    dir: TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        (0..self.members.len()).for_each(|member| self.kill(member));
    }
}

impl Server {
    /// Starts a cluster of one member.
    pub(crate) fn start() -> Server {
        Server::start_members(1)
    }

    /// Kills a member. The first one has the number 0.
    pub(crate) fn kill(&mut self, member: usize) {
        drop(self.members[member].kill());
        drop(self.members[member].wait());
    }

    /// Starts a killed member again.
    pub(crate) fn restart(&mut self, member: usize) {
        self.members[member] = start_member(&self.dir, member + 1);
    }

    /// Starts this test program again as each of the members.
    pub(crate) fn start_members(count: usize) -> Server {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let file = |name: String| dir.path().join(name).display().to_string();
        let endpoints: Vec<String> = (1..=count).map(|id| format!("unix:{}", file(format!("socket-{id}")))).collect();
        let list: Vec<String> = (1..).zip(&endpoints).map(|(id, at): (usize, _)| format!("{id}={at}")).collect();
        let members = (1..=count).map(|id| {
            let (data, config, list) = (file(format!("data-{id}")), file(format!("config-{id}")), list.join(","));
            let text = format!("id = {id}\ncluster = \"{list}\"\ndata-dir = \"{data}\"\nlog-mib = 8\n");
            std::fs::write(&config, text).expect("written");
            start_member(&dir, id)
        });
        Server { endpoint: endpoints.join(","), members: members.collect(), dir }
    }

    pub(crate) fn connect(&self) -> blocking::LockClient {
        let builder = LockClient::builder(self.endpoint.split(','))
            .lease(Duration::from_secs(60))
            .connect_timeout(program::PATIENCE);
        blocking::LockClient::connect(builder).expect("a session")
    }
}

fn start_member(dir: &TempDir, id: usize) -> Child {
    let mut process = Command::new(std::env::current_exe().expect("it runs"));
    process.args(["--exact", "server::a_member_serves"]).env(CONFIG, dir.path().join(format!("config-{id}")));
    process.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts")
}

/// In a process that [`start_member`] has started, this test is the member.
#[test]
fn a_member_serves() {
    if std::env::var_os(CONFIG).is_some() {
        lock_server::command_line_with(vec!["lock-server".into()]);
        return;
    }
    let server = Server::start();
    assert!(server.connect().inspect("free").expect("an answer").holders.is_empty());
}
