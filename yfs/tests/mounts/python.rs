//! A separate process for mappings and databases, because a failed access to a mapping kills the process.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{ChildStdout, Command, Stdio};

use crate::cluster::Process;

const INTERPRETER: &str = "
import fcntl, mmap, os, sqlite3, sys
ERRORS = (OSError, sqlite3.Error)
for line in sys.stdin:
    try:
        exec(line)
        print(0, flush=True)
    except ERRORS as error:
        print(getattr(error, 'errno', -1), flush=True)
";

pub(crate) struct Python {
    process: Process,
    output: Lines<BufReader<ChildStdout>>,
}

impl Python {
    /// Returns `None` and reports a skip if Python is missing.
    pub(crate) fn start() -> Option<Self> {
        let mut command = Command::new("/usr/bin/python3");
        let started = command.args(["-Ic", INTERPRETER]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = started.map_err(|error| test_size::skip(&format!("/usr/bin/python3: {error}"))).ok()?;
        let output = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        Some(Python { process: Process(child), output })
    }

    /// Lets the process close its files and exit.
    pub(crate) fn run_to_end(mut self) {
        self.process.0.wait().expect("it ends");
    }

    /// Runs a line. Returns 0, an error number, or -1 if a database failed or the process has exited.
    pub(crate) fn run(&mut self, line: &str) -> i32 {
        writeln!(self.process.0.stdin.as_ref().expect("a pipe"), "{line}").expect("sent");
        self.output.next().map_or(-1, |answer| answer.expect("read").parse().expect("a number"))
    }
}
