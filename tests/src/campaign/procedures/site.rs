//! The operator's machine and the members' hosts.
//!
//! All files live under `/run/site`, which exists only in the campaign's namespaces. A command on host N sees the
//! directories in `host-N` as its `/etc`, `/var/lib`, `/srv` and `/dev/shm`. Each machine's `programs` link points to
//! its installed version.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use tokio::process::Command;
use tokio::time::timeout;

use crate::campaign::network::address;
use crate::campaign::space::NamespaceFeatures;
use crate::campaign::testbed::{MEMBERS_MAX, SPARES};
use crate::lab::{Checked, wrong};

pub(super) const ROOT: &str = "/run/site";
pub(super) const HOSTS: u8 = MEMBERS_MAX + SPARES;
pub(super) const PORT: u16 = 7101;
pub(super) const FORWARD_PORT: u16 = 7121;
/// Timeout for one script, long enough even for a loaded machine.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(90);

/// What the operator knows about a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) id: u64,
    /// Network node of its host.
    pub(super) host: u8,
    pub(super) is_witness: bool,
    pub(super) has_moved_data: bool,
    pub(super) has_moved_memory: bool,
}

impl Member {
    pub(super) fn address(self) -> Ipv4Addr {
        address(self.host)
    }

    pub(super) fn endpoint(self) -> String {
        format!("{}:{PORT}", self.address())
    }

    pub(super) fn data_dir(self) -> &'static str {
        if self.has_moved_data { "/srv/plumeria" } else { "/var/lib/plumeria" }
    }

    /// Runs a script on its host.
    pub(super) async fn run(self, script: &str) -> Checked<String> {
        run(&format!("ssh {} '{}'", self.address(), script.replace('\'', r"'\''"))).await
    }

    pub(super) async fn systemctl(self, verb: &str) -> Checked<()> {
        self.run(&format!("systemctl {verb} plumeria")).await.map(drop)
    }

    /// Waits for the member's process to exit on its own. Returns false on timeout.
    pub(super) async fn exits_within(self, time: Duration) -> bool {
        run(&format!("flock -s -w {} host-{}/running true", time.as_secs(), self.host)).await.is_ok()
    }

    /// Sets or removes a key in the member's configuration. The value is in TOML.
    pub(super) fn configure(self, key: &str, value: Option<&str>) -> Checked<()> {
        log_line(&format!("member {}: {key} = {}", self.id, value.unwrap_or("(removed)")));
        let file = format!("{ROOT}/host-{}/etc/plumeria/plumeria.toml", self.host);
        let old = fs::read_to_string(&file)?;
        let start = format!("{key} = ");
        let others: String = old.split_inclusive('\n').filter(|line| !line.starts_with(&start)).collect();
        Ok(fs::write(file, others + &value.map(|value| format!("{start}{value}\n")).unwrap_or_default())?)
    }

    /// Gives the member a new host, with nothing installed but this version's package.
    pub(super) async fn provide_host(self, version: &str) -> Checked<()> {
        run(&format!("rm -rf host-{0} && cp -r new-host host-{0}", self.host)).await?;
        self.install(version).await
    }

    pub(super) async fn install(self, version: &str) -> Checked<()> {
        run(&format!("ln -sfn ../{version} host-{}/programs", self.host)).await.map(drop)
    }
}

/// Creates the operator's machine. Only a process inside the namespaces has a [`NamespaceFeatures`].
pub(super) async fn create(_: NamespaceFeatures, current: &Path, earlier: Option<&Path>) -> Checked<()> {
    fs::create_dir_all(format!("{ROOT}/tools"))?;
    fs::write(format!("{ROOT}/tools.sh"), include_str!("tools.sh"))?;
    for (version, directory) in [("current", current), ("earlier", earlier.unwrap_or(current))] {
        std::os::unix::fs::symlink(directory.canonicalize()?, format!("{ROOT}/{version}-source"))?;
        // A host's own directories can hide the source.
        run(&format!("mkdir {version} && mount --bind {version}-source/ {version}")).await?;
    }
    let script = "for tool in ssh scp sudo systemctl journalctl; do install tools.sh tools/$tool; done
mkdir -p new-host/etc new-host/var/lib/plumeria-backup new-host/srv new-host/dev/shm
echo plumeria:x:0:0::/:/bin/sh > new-host/etc/passwd
echo plumeria:x:0: > new-host/etc/group";
    run(script).await.map(drop)
}

/// Runs a script on the operator's machine, prints the script and its output, and returns the output.
pub(super) async fn run(script: &str) -> Checked<String> {
    log_line(&format!("$ {script}"));
    let mut command = Command::new("sh");
    command.args(["-ec", &format!("exec 2>&1\n{script}")]).current_dir(ROOT).env_clear();
    command.env("PATH", format!("{ROOT}/tools:{ROOT}/programs:{}", std::env::var("PATH").unwrap_or_default()));
    command.env("LOCK_CONFIG", format!("{ROOT}/locks/operator/lockctl.toml"));
    command.envs([("LOCK_SERVER_ALLOW_VOLATILE", "true"), ("LOCK_SERVER_LOG_MIB", "4")]);
    let Ok(output) = timeout(SCRIPT_TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).output()).await else {
        return wrong(format!("a command does not end: {script}"));
    };
    let output = output?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    for line in text.lines() {
        println!("    {line}");
    }
    if output.status.success() { Ok(text) } else { wrong(format!("a command fails: {script}\n{}", text.trim_end())) }
}

/// Prints a transcript line, with a timestamp in the same format as the members' logs.
#[expect(clippy::disallowed_methods, reason = "the members are real processes")]
pub(super) fn log_line(line: &str) {
    println!("{} {line}", humantime::format_rfc3339_millis(SystemTime::now()));
}

/// This port on every host.
pub(super) fn endpoints(port: u16) -> Vec<String> {
    (1..=HOSTS).map(|host| format!("{}:{port}", address(host))).collect()
}

/// The log of every host that has ever run a member.
pub(super) fn logs() -> impl Iterator<Item = (u8, String)> {
    (1..=HOSTS).filter_map(|host| Some((host, fs::read_to_string(format!("{ROOT}/host-{host}.log")).ok()?)))
}
