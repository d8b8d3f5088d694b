//! Runs commands under `lockctl run` on the client hosts, with and without a grace period.
//!
//! Each command repeatedly appends its token to its lock's file. A paused command appends nothing, so it counts as
//! stopped. If a token in the file is smaller than the one before it, two commands have overlapped.
//!
//! Client process faults are not applied to `lockctl`, because it cannot act while it is stopped.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::fleet::DEADLINE;
use super::nemesis::Scene;
use super::report::Runs;
use crate::lab::{Checked, Failure, wrong};
use crate::simulator::dice::Dice;

/// Runs until its input is closed. `$0` is the lock's file.
const SCRIPT: &str = r#"trap 'echo continued' CONT
echo started
while echo "$LOCK_TOKEN" >> "$0"; read -r -t 0.02; (($? > 128)); do :; done"#;
/// Number of locks. There are fewer locks than hosts, so that a holder that is cut off has a competitor.
const LOCKS: u64 = 3;
/// Minimum lease. `lockctl` must be able to stop its command within a fifth of it, even on a loaded machine.
pub(super) const LEASE_MIN: Duration = Duration::from_secs(2);
/// Exit status of `lockctl` if no primary answers.
const UNAVAILABLE: i32 = 69;
/// Exit status of `lockctl` if it terminated the command.
const LOST: i32 = 76;

/// A `lockctl run` loop on each client host.
#[derive(Debug)]
pub(super) struct Commands {
    loops: JoinSet<Checked<Runs>>,
    finishing: watch::Sender<bool>,
    files: TempDir,
}

struct Host {
    /// The start of the command line, up to the options that differ between runs.
    command_prefix: Vec<String>,
    files: PathBuf,
    lease: Duration,
    dice: Dice,
    finishing: watch::Receiver<bool>,
    runs: Runs,
}

impl Commands {
    pub(super) fn start(lockctl: &Path, scene: &mut Scene<'_>) -> Checked<Commands> {
        let mut loops = JoinSet::new();
        let files = TempDir::new()?;
        let finishing = watch::Sender::new(false);
        let lease = scene.client_config.lease.max(LEASE_MIN);
        for slot in 0..scene.clients.len() {
            let mut words = scene.client_command_prefix(slot)?;
            words.extend([lockctl.display().to_string(), "run".into(), "--config=/dev/null".into()]);
            words.push(format!("--endpoints={}", scene.client_config.endpoints.join(",")));
            words.push(format!("--lease={}ms", lease.as_millis()));
            let files = files.path().to_owned();
            let dice = Dice::new(scene.dice.number());
            let host = Host {
                command_prefix: words,
                files,
                lease,
                dice,
                finishing: finishing.subscribe(),
                runs: Runs::default(),
            };
            loops.spawn(host.run_all());
        }
        Ok(Commands { loops, finishing, files })
    }

    /// Lets the commands finish, and checks their files.
    pub(super) async fn end(mut self) -> Checked<Runs> {
        self.finishing.send_replace(true);
        let Ok(hosts) = timeout(DEADLINE, std::mem::take(&mut self.loops).join_all()).await else {
            return wrong(format!("lockctl does not end within {DEADLINE:?} after the faults"));
        };
        for file in fs::read_dir(self.files.path())? {
            let file = file?;
            if let Some((later, earlier)) = overlap(&fs::read_to_string(file.path())?) {
                let lock = file.file_name();
                return wrong(format!("{lock:?}: the command with token {earlier} ran after that with {later} began"));
            }
        }
        hosts.into_iter().try_fold(Runs::default(), |sum, runs| Ok(sum + runs?))
    }
}

/// The first pair of consecutive tokens in decreasing order.
fn overlap(file: &str) -> Option<(u64, u64)> {
    let tokens = file.lines().filter_map(|line| line.parse().ok());
    tokens.clone().zip(tokens.skip(1)).find(|(before, after)| after < before)
}

impl Host {
    async fn run_all(mut self) -> Checked<Runs> {
        while !*self.finishing.borrow() {
            self.run().await?;
        }
        Ok(self.runs)
    }

    async fn run(&mut self) -> Checked<()> {
        let lock = format!("command-{}", self.dice.below(LOCKS));
        let grace = draw_grace(self.lease, &mut self.dice);
        let mut command = Command::new(&self.command_prefix[0]);
        command.args(&self.command_prefix[1..]).arg(format!("--outage-grace={}ms", grace.as_millis()));
        command.args([&lock, "--", "bash", "-c", SCRIPT]).arg(self.files.join(&lock));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.process_group(0).kill_on_drop(true).spawn()?;
        let stdout = child.stdout.take().ok_or_else(|| Failure::Wrong("lockctl without a pipe".into()))?;
        let mut stdout = BufReader::new(stdout);
        let mut said = String::new();
        if stdout.read_line(&mut said).await? > 0 {
            self.runs.started += 1;
            tokio::select! {
                () = sleep(self.lease * self.dice.between((1, 6)) as u32 / 2) => {}
                _ = self.finishing.wait_for(|is_finishing| *is_finishing) => {}
            }
        }
        // This also closes the command's input.
        let output = child.wait_with_output().await?;
        stdout.read_to_string(&mut said).await?;
        match output.status.code() {
            Some(0) => self.runs.resumed += u64::from(!grace.is_zero() && said.contains("continued")),
            Some(LOST) => self.runs.lost += 1,
            Some(UNAVAILABLE) => {}
            _ => return wrong(format!("lockctl: {}: {}", output.status, String::from_utf8_lossy(&output.stderr))),
        }
        Ok(())
    }
}

/// Picks no grace period, one that an outage can outlast, or one that outlasts every fault.
pub(super) fn draw_grace(lease: Duration, dice: &mut Dice) -> Duration {
    const LONG: Duration = Duration::from_secs(600);
    *dice.pick(&[Duration::ZERO, Duration::ZERO, (lease / 2).max(lock_client::OUTAGE_GRACE_MIN), LONG, LONG, LONG])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_still_running_after_the_next_one_starts_is_detected() {
        assert_eq!(overlap("9\n9\n10\n10\n"), None);
        assert_eq!(overlap("9\n10\n9\n10\n"), Some((10, 9)));
    }
}
