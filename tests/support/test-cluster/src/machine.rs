//! Description of the machine that a benchmark ran on.

use std::time::{SystemTime, UNIX_EPOCH};

use serde::Serialize;

/// Where and when a benchmark ran.
#[derive(Clone, Debug, Serialize)]
pub struct Machine {
    /// Seconds since 1970.
    pub unix_time_s: u64,
    /// Number of cores.
    pub cores: usize,
    /// One-minute load average just before the run.
    pub load: f64,
    /// Kernel version.
    pub kernel: String,
    /// Whether this is a release build.
    pub optimised: bool,
}

impl Machine {
    /// Describes this machine. Unknown values are 0 or empty.
    pub fn current() -> Machine {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let load = read("/proc/loadavg");
        Machine {
            unix_time_s: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            load: load.split_whitespace().next().and_then(|load| load.parse().ok()).unwrap_or_default(),
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            optimised: !cfg!(debug_assertions),
        }
    }
}
