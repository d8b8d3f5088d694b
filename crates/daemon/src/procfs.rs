//! Reads `/proc/PID/stat` and `/proc/PID/status`.
//!
//! Both files contain the process name, which can be arbitrary bytes, so they are not read as UTF-8. The files only
//! exist on Linux, so every read fails on other systems.

use std::fmt::Display;
use std::{fs, io};

/// Some fields of proc_pid_stat(5). The id of a process outside this PID namespace is 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stat {
    /// File name of the executable, truncated to 15 bytes. Invalid UTF-8 is replaced.
    pub name: String,
    /// A letter, such as `Z` for a zombie.
    pub state: char,
    /// Parent process id.
    pub parent: i32,
    /// Process group id, or -1 while the process is being reaped.
    pub group: i32,
    /// Session id, or -1 while the process is being reaped.
    pub session: i32,
    /// The kernel's `PF_*` flags.
    pub flags: u64,
    /// Number of threads.
    pub threads: u64,
    /// Start time, in clock ticks since boot.
    pub started_ticks: u64,
}

impl Stat {
    /// Reads the `stat` file of a process or thread. Returns `None` if it is gone or hidden.
    pub fn read(process: impl Display) -> Option<Stat> {
        Stat::parse(&fs::read(format!("/proc/{process}/stat")).ok()?)
    }

    /// Parses the file's content. Returns `None` if it is incomplete.
    pub fn parse(bytes: &[u8]) -> Option<Stat> {
        let text = String::from_utf8_lossy(bytes);
        // The name can itself contain parentheses, so it extends to the last closing one.
        let (name, rest) = text.split_once('(')?.1.rsplit_once(')')?;
        let fields: Vec<&str> = rest.split_whitespace().collect();
        // The man page numbers the fields from 1, and the name is the second.
        let field = |number: usize| fields.get(number - 3);
        Some(Stat {
            name: name.to_owned(),
            state: field(3)?.parse().ok()?,
            parent: field(4)?.parse().ok()?,
            group: field(5)?.parse().ok()?,
            session: field(6)?.parse().ok()?,
            flags: field(9)?.parse().ok()?,
            threads: field(20)?.parse().ok()?,
            started_ticks: field(22)?.parse().ok()?,
        })
    }
}

/// The content of proc_pid_status(5).
#[derive(Clone, Debug)]
pub struct Status(String);

impl Status {
    /// Reads the `status` file of a process, a thread or `"self"`.
    ///
    /// # Errors
    /// Fails if the process is gone or hidden.
    pub fn read(process: impl Display) -> io::Result<Status> {
        fs::read(format!("/proc/{process}/status")).map(|bytes| Status::parse(&bytes))
    }

    fn parse(bytes: &[u8]) -> Status {
        Status(String::from_utf8_lossy(bytes).into_owned())
    }

    /// Returns the value of a field, such as `Groups`.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
    }

    /// Returns a set of signals or capabilities, such as `SigIgn`. Some architectures have 128 signals.
    pub fn mask(&self, name: &str) -> Option<u128> {
        u128::from_str_radix(self.field(name)?, 16).ok()
    }

    /// Returns an amount of memory, such as `VmRSS`.
    pub fn bytes(&self, name: &str) -> Option<u64> {
        let kib: u64 = self.field(name)?.strip_suffix(" kB")?.parse().ok()?;
        Some(kib << 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_parsed_whatever_bytes_the_process_name_contains() {
        let stat = Stat::parse(b"42 (a) S (\xe4\n) Z 1 40 39 0 -1 4 0 0 0 0 0 0 0 0 20 0 2 0 777 0\n");
        let name = "a) S (\u{fffd}\n".to_owned();
        let expected =
            Stat { name, state: 'Z', parent: 1, group: 40, session: 39, flags: 4, threads: 2, started_ticks: 777 };
        assert_eq!(stat, Some(expected));
        assert_eq!(Stat::parse(b"42 (a) Z 1"), None);
    }

    #[test]
    fn status_is_parsed_whatever_bytes_the_process_name_contains() {
        let status = Status::parse(b"Name:\t\xe4\nGroups:\t4 27 \nVmRSS:\t      12 kB\nSigIgn:\t0000000000001001\n");
        assert_eq!(status.field("Groups"), Some("4 27"));
        assert_eq!(status.bytes("VmRSS"), Some(12 << 10));
        assert_eq!(status.mask("SigIgn"), Some(0x1001));
        assert_eq!((status.field("Sig"), status.mask("Name")), (None, None));
    }
}
