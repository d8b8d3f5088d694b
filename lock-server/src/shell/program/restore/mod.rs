//! `lock-server restore`: creates the first member of a new cluster from what remains of the old one.
//!
//! [`crate::core::restore`] defines the rules and makes the plan. `reading.rs` reads its sources, and `report.rs`
//! describes it.

pub(super) mod reading;
mod report;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use rsm::{Slot, StateMachine};
use rsm_service::{make_new_files_private, path};
use wire::input;

use self::reading::read_sources;
use self::report::Report;
use crate::core::restore::plan::{Request, plan};
use crate::shell::backup::now_us;
use crate::shell::options::settings;
use crate::shell::options::table::LockSettings;
use crate::shell::probe::{ask_all, find_refusal};
use crate::shell::program::PROGRAM;

/// `lock-server restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreFlags {
    /// Backup file from 'lockctl snapshot save', or '-' for stdin. If you omit both this and --old-data-dir,
    /// the new cluster is empty.
    #[arg(value_parser = path())]
    file: Option<PathBuf>,
    /// The new member's configuration file (TOML) [env: LOCK_SERVER_CONFIG].
    #[arg(long, value_name = "FILE", value_parser = path())]
    config: Option<PathBuf>,
    /// A surviving data directory from the old cluster. Repeat the flag for each one. The restore uses the
    /// newest state among these directories, the backup, and the same cluster's --backup-file. If you pass the
    /// member's own data directory, its files are moved into a subdirectory.
    #[arg(long, value_name = "DIR", value_parser = path())]
    old_data_dir: Vec<PathBuf>,
    /// Start the new cluster with this member alone. By default, it includes the members in --cluster and in
    /// each source's newest member list, and the --max-lease wait begins only once more than half of each list
    /// have joined with empty data directories. Use this only if no old member can ever start with its data again.
    #[arg(long)]
    no_add_members: bool,
    /// Issue only fencing tokens higher than this value.
    #[arg(long, value_name = "TOKEN")]
    token_floor: Option<u64>,
    /// Issue counter tokens, beginning above --token-floor. The floor must be higher than every token that the old
    /// cluster issued. If that cluster had counter tokens, you must pass either this flag or --clock-tokens.
    #[arg(long, requires = "token_floor")]
    small_tokens: bool,
    /// Switch permanently from counter tokens to clock tokens, which have 16 digits.
    #[arg(long, conflicts_with = "small_tokens")]
    clock_tokens: bool,
    /// Longest lease of any client of the old cluster, plus its lock delay, such as 30s or 5m. The new cluster
    /// opens no sessions until it has been serving for this long. It does not wait for parked locks, which a
    /// restore drops.
    #[arg(long, value_name = "DUR", default_value = "1h", value_parser = input::duration)]
    max_lease: Duration,
    #[command(flatten)]
    settings: LockSettings,
}

/// Creates the data directory of the new cluster's first member.
pub(crate) async fn restore(flags: RestoreFlags) -> ExitCode {
    match run_restore(flags).await {
        Ok(text) => PROGRAM.print(&text),
        Err(line) => PROGRAM.complain(&line),
    }
}

async fn run_restore(flags: RestoreFlags) -> Result<String, String> {
    let (settings, admission) = settings::resolve(flags.settings, flags.config)?;
    let node = &settings.node;
    make_new_files_private();
    let timer_file = admission.table.backup_file.as_deref();
    let (sources, replaces_store) = read_sources(flags.file.as_deref(), &flags.old_data_dir, timer_file, node)?;

    let request = Request {
        name: node.cluster.clone(),
        configured: node
            .members
            .iter()
            .map(|(id, at, kind)| Slot::before_restore(*id, at.to_string(), *kind))
            .collect(),
        adds_members: !flags.no_add_members,
        max_lease: flags.max_lease,
        token_floor: flags.token_floor.unwrap_or_default(),
        small_tokens: flags.small_tokens,
        clock_tokens: flags.clock_tokens,
        wants_clock_tokens: admission.table.wants_clock_tokens(),
        now_us: now_us(),
    };
    let addresses: Vec<_> = node.members.iter().map(|(_, endpoint, _)| endpoint.clone()).collect();
    if let Some((address, reason)) = find_refusal(&addresses, node.tls.as_ref()).await {
        return Err(format!(
            "a member is running at {address} and may still be active, so nothing was restored; stop it first (its \
             response: {reason})"
        ));
    }
    let answers = ask_all(addresses, node.tls.as_ref(), |_| false).await;
    let plan = plan(sources, &request, &answers).map_err(|refusal| report::refusal(&refusal))?;

    let state = plan.machine.snapshot();
    let made = rsm::make_restored_store(node, plan.op, &state, replaces_store, &plan.members);
    let (cluster, aside) = made.map_err(|error| error.to_string())?;

    let report = Report { node, request: &request, plan: &plan, cluster, set_aside_dir: aside };
    for warning in &plan.warnings {
        warn(&report.warning(warning));
    }
    Ok(report.summary())
}

fn warn(line: &str) {
    rsm_service::print_to_stderr(&format!("warning: {line}"));
}

#[cfg(test)]
mod tests {
    use lock_protocol::LEASE_MAX;

    use super::*;

    #[test]
    fn longest_lease_defaults_to_the_maximum_lease() {
        assert_eq!(input::duration("1h"), Ok(LEASE_MAX));
    }
}
