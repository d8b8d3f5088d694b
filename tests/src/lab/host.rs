//! Faults on a process's host: slow flushes and wall-clock steps.
//!
//! A preloaded library (`host.c`) injects them, so they affect only the chosen processes and work with binaries of any
//! version. It can only intercept calls that go through the C library.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use super::failure::{Checked, wrong};

/// The field offsets and size of `faults` in `host.c`, in bytes.
const FLUSH_MS_OFFSET: u64 = 0;
const STEP_S_OFFSET: u64 = 8;
const FAULTS_BYTES: u64 = 16;

/// The compiled library, and the faults of each numbered host.
#[derive(Debug)]
pub struct Hosts {
    dir: TempDir,
}

impl Hosts {
    /// Compiles the library with `cc`, which Rust also needs as its linker.
    ///
    /// # Errors
    /// Fails if the compiler fails or a file cannot be created.
    pub fn new() -> Checked<Hosts> {
        // Put it next to the running binary, because the temporary directory may not allow executables.
        let binary = std::env::current_exe()?;
        let dir = TempDir::with_prefix_in("plumeria-hosts-", binary.parent().unwrap_or(Path::new(".")))?;
        std::fs::write(dir.path().join("host.c"), include_str!("host.c"))?;
        let flags = ["-std=c23", "-shared", "-fPIC", "-O1", "-o", "host.so", "host.c", "-ldl"];
        let compiled = Command::new("cc").args(flags).current_dir(&dir).output()?;
        if compiled.status.success() {
            Ok(Hosts { dir })
        } else {
            wrong(format!("cc cannot compile host.c: {}", String::from_utf8_lossy(&compiled.stderr)))
        }
    }

    /// Returns the command-line prefix that runs a command on this host.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn command_prefix(&self, host: u8) -> Checked<Vec<String>> {
        self.open(host)?;
        let library = format!("LD_PRELOAD={}", self.dir.path().join("host.so").display());
        Ok(vec!["env".into(), library, format!("PLUMERIA_HOST={}", self.path(host).display())])
    }

    /// Adds this delay to every `fsync` and `fdatasync` on this host.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn delay_flushes(&self, host: u8, delay: Duration) -> Checked<()> {
        Ok(self.open(host)?.write_all_at(&(delay.as_millis() as i64).to_ne_bytes(), FLUSH_MS_OFFSET)?)
    }

    /// Sets this host's wall clock to this machine's time plus `seconds`.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn step_clock(&self, host: u8, seconds: i64) -> Checked<()> {
        Ok(self.open(host)?.write_all_at(&seconds.to_ne_bytes(), STEP_S_OFFSET)?)
    }

    fn open(&self, host: u8) -> Checked<File> {
        let file = File::options().create(true).write(true).truncate(false).open(self.path(host))?;
        file.set_len(FAULTS_BYTES)?;
        Ok(file)
    }

    fn path(&self, host: u8) -> PathBuf {
        self.dir.path().join(host.to_string())
    }
}
