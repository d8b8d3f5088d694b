//! A real lock server for tests, implemented by re-running this test binary.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use lock_client::LockClient;
use lock_client::blocking::block_on;
use test_cluster::{Launcher, Program};

use crate::program;

/// Environment variable with a member's arguments, one per line.
const ARGUMENTS: &str = "MEMBER_ARGUMENTS";

/// This test binary, set up to run only [`a_member_serves`].
#[derive(Default)]
pub(crate) struct ThisProgram;

impl Program for ThisProgram {
    fn command(&self, _: usize, arguments: &[String]) -> Command {
        let mut process = Command::new(std::env::current_exe().expect("it runs"));
        process.args(["--exact", "server::a_member_serves", "--no-capture"]).env(ARGUMENTS, arguments.join("\n"));
        process
    }

    fn files(&self) -> &Path {
        Path::new(env!("CARGO_TARGET_TMPDIR"))
    }
}

/// A cluster whose members each run in their own process. Methods number the members from 0.
pub(crate) struct Server {
    /// The addresses of all members.
    pub(crate) endpoint: String,
    pub(crate) cluster: Launcher<ThisProgram>,
}

impl Server {
    pub(crate) fn start() -> Server {
        Server::start_members(1)
    }

    pub(crate) fn start_members(count: usize) -> Server {
        let mut cluster = Launcher::stopped(count);
        let socket = |id| format!("unix:{}/socket-{id}", cluster.dir.path().display());
        let endpoints: Vec<String> = (1..=count).map(socket).collect();
        cluster.endpoints = endpoints.iter().map(|endpoint| endpoint.parse().expect("an address")).collect();
        for id in 1..=count {
            cluster.spawn(id);
        }
        Server { endpoint: endpoints.join(","), cluster }
    }

    /// Starts one member, and waits until it is ready.
    pub(crate) fn serving() -> (Server, LockClient) {
        let server = Server::start();
        let client = server.connect();
        (server, client)
    }

    /// The JSON that a successful `lockctl` prints.
    pub(crate) fn json(&self, arguments: &[&str]) -> serde_json::Value {
        serde_json::from_str(&self.text(&[&["--json"], arguments].concat())).expect("JSON")
    }

    /// The standard output of a successful `lockctl`.
    pub(crate) fn text(&self, arguments: &[&str]) -> String {
        let (exit, stdout, stderr) = program::output(&self.endpoint, arguments);
        assert_eq!(exit, 0, "{arguments:?}: {stderr}");
        stdout
    }

    pub(crate) fn kill(&mut self, member: usize) {
        self.cluster.kill(member + 1);
    }

    pub(crate) fn restart(&mut self, member: usize) {
        self.cluster.spawn(member + 1);
    }

    pub(crate) fn connect(&self) -> LockClient {
        let builder = LockClient::builder(self.endpoint.split(','))
            .lease(Duration::from_secs(60))
            .connect_timeout(program::TIMEOUT);
        block_on(builder.connect()).expect("a session")
    }
}

/// In a process started by [`ThisProgram`], this test acts as the member.
#[test]
fn a_member_serves() {
    if let Ok(arguments) = std::env::var(ARGUMENTS) {
        let _status = lock_server::command_line(["lock-server"].into_iter().chain(arguments.lines()).map(Into::into));
        return;
    }
    let server = Server::start();
    assert!(block_on(server.connect().inspect("free")).expect("an answer").holders.is_empty());
}
