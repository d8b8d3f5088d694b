//! A `lockctl run` whose command keeps running until the test stops it.

use std::io::Write;
use std::process::Stdio;

use crate::http::caller::Process;
use crate::program::{Lines, exit_of, lockctl};
use crate::server::Server;

/// The command prints its variables, and exits with the status that it reads.
const SCRIPT: &str = r#"echo "$$ $LOCK_TOKEN $LOCK_SLOT"; read status; exit "${status:-1}""#;

pub(crate) struct Job {
    pub(crate) process: Process,
    lines: Lines,
}

/// What a command printed when it started.
pub(crate) struct Started {
    pub(crate) pid: i32,
    pub(crate) token: u64,
    pub(crate) slot: Option<u32>,
}

impl Job {
    /// `arguments` are the words between `run` and `--`.
    pub(crate) fn spawn(server: &Server, arguments: &str) -> Job {
        let mut command = lockctl(&server.endpoint, &["run"]);
        command.args(arguments.split(' ')).args(["--", "sh", "-c", SCRIPT]).env_remove("LOCK_SLOT");
        let mut process = Process(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts"));
        let lines = Lines::of(process.0.stdout.take());
        Job { process, lines }
    }

    /// Waits for the command to start. Returns `None` if `lockctl` exits without starting it.
    pub(crate) fn start(&self) -> Option<Started> {
        let line = self.lines.next()?;
        let mut numbers = line.split_whitespace();
        let mut number = || numbers.next().unwrap_or_default();
        Some(Started {
            pid: number().parse().expect("a process id"),
            token: number().parse().expect("a token"),
            slot: number().parse().ok(),
        })
    }

    pub(crate) fn wait_until_started(&self) -> Started {
        self.start().expect("the command starts")
    }

    /// Makes the command exit with this status, and checks that `lockctl` does the same.
    pub(crate) fn end(mut self, status: i32) {
        writeln!(self.process.0.stdin.as_mut().expect("it is piped"), "{status}").expect("it reads");
        assert_eq!(self.exit(), Some(status));
    }

    pub(crate) fn exit(&mut self) -> Option<i32> {
        exit_of(&mut self.process.0)
    }

    /// The process id of `lockctl`.
    pub(crate) fn pid(&self) -> u32 {
        self.process.0.id()
    }
}
