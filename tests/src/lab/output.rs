//! A pipe between a member's stderr and its log file. A test can fill it and stop reading.

use std::fs::File;
use std::io::{self, ErrorKind, PipeReader, PipeWriter, Read, Write};
use std::os::fd::AsRawFd;
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::fs::{Mode, OFlags, fcntl_setfl};

/// Interval at which the pipe is drained.
const RELAY_EVERY: Duration = Duration::from_millis(20);
/// The byte used to fill the pipe, which never occurs in logs.
const FILLER: u8 = 0;

/// One member's pipe, which is reused across restarts.
#[derive(Debug)]
pub(super) struct Output {
    writer: PipeWriter,
    relay: Arc<Mutex<Relay>>,
}

#[derive(Debug)]
struct Relay {
    reader: PipeReader,
    log: File,
    is_blocked: bool,
}

impl Output {
    /// Starts a thread that copies the pipe to `log` until the output is dropped.
    pub(super) fn new(log: File) -> io::Result<Output> {
        let (reader, writer) = io::pipe()?;
        fcntl_setfl(&reader, OFlags::NONBLOCK)?;
        let relay = Arc::new(Mutex::new(Relay { reader, log, is_blocked: false }));
        let weak = Arc::downgrade(&relay);
        std::thread::Builder::new().name("output".into()).spawn(move || {
            while let Some(relay) = weak.upgrade() {
                lock(&relay).copy();
                std::thread::sleep(RELAY_EVERY);
            }
        })?;
        Ok(Output { writer, relay })
    }

    pub(super) fn stderr(&self) -> io::Result<Stdio> {
        Ok(self.writer.try_clone()?.into())
    }

    /// Copies what the member has written so far, unless the pipe is blocked.
    pub(super) fn copy(&self) {
        lock(&self.relay).copy();
    }

    /// Stops reading and fills the pipe, so that the member's next write blocks.
    pub(super) fn block(&self) -> io::Result<()> {
        lock(&self.relay).is_blocked = true;
        // A duplicate of the descriptor would share `NONBLOCK` with the member.
        let path = format!("/proc/self/fd/{}", self.writer.as_raw_fd());
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut pipe = File::from(rustix::fs::open(path, flags, Mode::empty())?);
        for bytes in [4096, 1] {
            while pipe.write(&vec![FILLER; bytes]).is_ok() {}
        }
        Ok(())
    }

    pub(super) fn unblock(&self) {
        lock(&self.relay).is_blocked = false;
        self.copy();
    }
}

impl Relay {
    fn copy(&mut self) {
        if self.is_blocked {
            return;
        }
        let mut bytes = Vec::new();
        let ended = self.reader.read_to_end(&mut bytes);
        assert!(ended.is_ok() || ended.is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "a pipe is readable");
        bytes.retain(|byte| *byte != FILLER);
        self.log.write_all(&bytes).expect("the log of a member is writable");
    }
}

fn lock(relay: &Mutex<Relay>) -> MutexGuard<'_, Relay> {
    relay.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_write_to_a_blocked_output_waits_and_arrives_later() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let output = Output::new(log.reopen().unwrap()).unwrap();
        output.block().unwrap();
        let mut child =
            Command::new("sh").args(["-c", "echo late >&2"]).stderr(output.stderr().unwrap()).spawn().unwrap();
        std::thread::sleep(10 * RELAY_EVERY);
        assert_eq!(child.try_wait().unwrap(), None);
        output.unblock();
        assert!(child.wait().unwrap().success());
        output.copy();
        assert_eq!(std::fs::read_to_string(log.path()).unwrap(), "late\n");
    }
}
