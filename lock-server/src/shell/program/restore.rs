//! `lock-server restore` and `lock-server show`: creates the first member of a new cluster from a
//! backup, or prints what a backup contains.
//!
//! # Fencing tokens keep rising
//!
//! A fencing token is the number of the op that granted the lock. The first op of the new cluster
//! is above each of these numbers, so no token is used twice and none is below an older one:
//!
//! - the op of the backup, and the highest op in each old store that the operator names. These
//!   stores know the grants after the backup.
//! - the time of this host in µs since 1970. A cluster's numbers jump at most to the time of
//!   day. It executes less than a million ops per second, so its ops stay below
//!   the time. If the clock is right, no old store is needed.
//! - `--token-floor`, for an operator who knows that the clock is wrong.
//!
//! The number stays below 2^53, because programs that use floating-point numbers round larger ones.
//! As a time, this limit is reached in the year 2255.
//!
//! # No lock has two holders
//!
//! The restore ends all sessions of the old cluster, so each lock is free. But a client whose lease
//! was renewed just before the old cluster stopped still relies on its locks, until that lease ends
//! by its own clock. So the new cluster opens no session before its service time has advanced by
//! the longest lease of the old one. That time begins when the new cluster serves and never runs
//! faster than real time.
//!
//! The operator must have stopped the old cluster. An old store that is named and in use is
//! refused, but this program cannot check the others. The new cluster has a new id, so an old
//! member cannot join it.
//!
//! # Limits
//!
//! - A backup is read into memory as a whole.
//! - A cluster that began at a `--token-floor` above the time stays above it. Its next restore
//!   needs a token floor again, or an old store.
//! - Locks that waited for the recovery of a dead holder's data are free like all others. Recover
//!   this data before you use the new cluster.

use std::fs::File;
use std::io::{Read, stdin};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use lock_protocol::{BackupHeader, Listed, Listing, LockEntry, LockName, Mark, PAGE_MAX_ENTRIES, Query, QueryAnswer};
use rsm::{Kind, StateMachine};
use rsm_service::{ServeFlags, make_new_files_private, path};

use crate::core::machine::{AddedOp, Machine};
use crate::shell::backup::now_us;
use crate::shell::options::added::AddedFlags;
use crate::shell::options::settings;
use crate::shell::program::PROGRAM;

/// Fencing tokens stay below this number. Floating-point numbers are exact up to here.
const TOKENS_END: u64 = 1 << 53;
/// Greatest difference between the clocks of two hosts that is not reported, µs.
const CLOCK_SKEW_MAX_US: u64 = 60_000_000;
/// End of the year 9999, in ms since 1970. RFC 3339 has no later time.
const TIME_MAX_MS: u64 = 253_402_300_799_000;

/// `lock-server restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreFlags {
    /// Backup from 'lockctl snapshot save'; '-' is standard input. Without it, the new cluster is
    /// empty, and its fencing tokens are greater than those of the old cluster.
    #[arg(value_parser = path())]
    file: Option<PathBuf>,
    /// Configuration file of the new member (TOML) [env: LOCK_SERVER_CONFIG].
    #[arg(long, value_name = "FILE", value_parser = path())]
    config: Option<PathBuf>,
    /// Remaining data directory of the old cluster. New fencing tokens are greater than all in it.
    /// Repeat this flag for each directory.
    #[arg(long, value_name = "DIR", value_parser = path())]
    old_data_dir: Vec<PathBuf>,
    /// Number that is below all new fencing tokens.
    #[arg(long, value_name = "TOKEN", default_value_t = 0)]
    token_floor: u64,
    /// Longest lease of a client of the old cluster. The new cluster opens no session before it has
    /// served for this time.
    #[arg(long, value_name = "DUR", default_value = "1h", value_parser = lease)]
    max_lease: Duration,
    #[command(flatten)]
    serve: ServeFlags,
    #[command(flatten)]
    added: AddedFlags,
}

/// `lock-server show`.
#[derive(Debug, Args)]
pub(crate) struct ShowFlags {
    /// Backup from 'lockctl snapshot save'; '-' is standard input.
    #[arg(value_parser = path())]
    file: PathBuf,
    /// Beginning of the names of the locks and marks to print.
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
}

/// Parses the longest lease.
fn lease(text: &str) -> Result<Duration, String> {
    match humantime::parse_duration(text) {
        // `M` means months to the parser.
        Ok(lease) if !text.contains('M') => Ok(lease),
        _ => Err("write a number with its unit: 30s, 5m or 1h".into()),
    }
}

/// Creates the data directory of the new cluster's first member.
pub(crate) fn restore(flags: RestoreFlags) -> ExitCode {
    match restored(flags) {
        Ok(text) => PROGRAM.print(&text),
        Err(line) => PROGRAM.complain(&line),
    }
}

/// Prints what a backup contains.
pub(crate) fn show(flags: &ShowFlags) -> ExitCode {
    match shown(flags) {
        Ok(text) => PROGRAM.print(&text),
        Err(line) => PROGRAM.complain(&line),
    }
}

fn restored(flags: RestoreFlags) -> Result<String, String> {
    let RestoreFlags { file, config, old_data_dir, token_floor, max_lease, serve, added } = flags;
    let (settings, admission) = settings::resolve(serve, added, config)?;
    make_new_files_private();
    let (bytes, at) = file.as_ref().map_or_else(
        || Ok((nothing(), "an empty state".to_owned())),
        |file| read(file).map(|bytes| (bytes, file.display().to_string())),
    )?;
    let (header, state) = BackupHeader::read(&bytes).map_err(|error| format!("{at}: {error}"))?;
    let old_ops = old_data_dir.iter().map(|dir| highest_token(dir));
    let old_op = old_ops.collect::<Result<Vec<_>, _>>()?.into_iter().max().unwrap_or_default();
    let mut old = Machine::default();
    old.restore(state).map_err(|problem| format!("{at}: {problem}"))?;
    let old_op = old_op.max(old.applied());
    drop(old);
    let op = last_op_before(&header, old_op, token_floor, now_us())?;
    let mut machine = Machine::restored(state, op, max_lease).map_err(|problem| format!("{at}: {problem}"))?;
    // Like any new cluster, it has all features, even while a member is down.
    let op = op + 1;
    let has_clock_tokens = admission.added.wants_clock_tokens();
    machine.apply(
        op,
        &if has_clock_tokens { AddedOp::RaiseTokens { floor: 0 }.encode() } else { AddedOp::EnableLevel7.encode() },
    );
    let node = &settings.node;
    let cluster = rsm::make_restored_store(node, op, &machine.snapshot()).map_err(|error| error.to_string())?;
    let wait = humantime::format_duration(machine.waits_after_restore().unwrap_or_default());
    let others = node.members.iter().filter(|(member, ..)| *member != node.member);
    let others = others.map(|(member, at, kind)| {
        let witness = if *kind == Kind::Witness { " --witness" } else { "" };
        format!("then: lockctl members add {member} {at}{witness}\n")
    });
    let others: String = others.collect();
    Ok(format!(
        "{} is the store of member {}, the only member of the new cluster {} ({cluster}), restored from {at}\n\
         fencing tokens begin above {op}; clients can connect after the member has served for {wait}\n\
         do not restore on other hosts: each restore creates a cluster of its own, which grants the same locks\n\
         next: start member {} with the same --cluster and --name, and the others with empty data directories\n{others}",
        node.data_dir.display(),
        node.member,
        node.cluster,
        node.member,
    ))
}

/// Returns the greatest token that this data directory knows.
fn highest_token(dir: &Path) -> Result<u64, String> {
    let stored = rsm::read_store(dir).map_err(|error| error.to_string())?;
    let offset = Machine::token_offset_in(&stored).map_err(|problem| format!("{}: {problem}", dir.display()))?;
    let last_op = rsm::highest_op(dir).map_err(|error| error.to_string())?;
    // A witness's snapshot is empty. An op that cannot be read may have raised the tokens.
    let covered = stored.snapshot.filter(|image| image.size_bytes() > 0).map_or(0, |image| image.viewstamp.op);
    let follow =
        |read: u64, entry: &rsm::Entry| if entry.previous.op <= read { read.max(entry.viewstamp.op) } else { read };
    if stored.entries.iter().fold(covered, follow) < last_op {
        rsm_service::say(&format!(
            "warning: {} is damaged or belongs to a witness, so it may not know the greatest token: check this \
             host's clock, or pass --token-floor",
            dir.display()
        ));
    }
    Ok(last_op.saturating_add(offset))
}

/// Returns the backup of an empty cluster.
fn nothing() -> Vec<u8> {
    let state = Machine::default().snapshot();
    let (state_bytes, state_crc32c) = (state.len() as u64, crc32c::crc32c(&state));
    let header = BackupHeader {
        cluster: 0,
        name: String::new(),
        member: 0,
        view: 0,
        op: 0,
        taken_us: 0,
        state_bytes,
        state_crc32c,
    };
    [header.encode(), state].concat()
}

/// Returns the op after which the new cluster begins.
fn last_op_before(header: &BackupHeader, old_op: u64, token_floor: u64, now_us: u64) -> Result<u64, String> {
    if token_floor == 0 && now_us.saturating_add(CLOCK_SKEW_MAX_US) < header.taken_us {
        return Err("the backup was taken after this host's time of day, so fencing tokens could fall; correct this \
            host's clock, or pass the greatest token that your stores have seen as --token-floor"
            .into());
    }
    let op = header.op.max(old_op).max(token_floor).max(now_us);
    // The other half of the range is for the new cluster's ops.
    match op < TOKENS_END / 2 {
        true => Ok(op),
        false => Err(format!(
            "fencing tokens would begin above {op}, too close to their limit {TOKENS_END}; correct this host's clock (it is \
             {now_us} us since 1970) or --token-floor"
        )),
    }
}

fn shown(flags: &ShowFlags) -> Result<String, String> {
    let (bytes, at) = (read(&flags.file)?, flags.file.display());
    let (header, state) = BackupHeader::read(&bytes).map_err(|error| format!("{at}: {error}"))?;
    let mut machine = Machine::default();
    machine.restore(state).map_err(|problem| format!("{at}: {problem}"))?;
    let taken = std::time::UNIX_EPOCH + Duration::from_micros(header.taken_us);
    let mut text = format!(
        "cluster {} ({})\ntaken   {} by member {}, at op {} of view {}\nstate   {} bytes, service time {}\nholds   {} sessions, {} locks, {} marks\n",
        header.name,
        rsm::ClusterId(header.cluster),
        humantime::format_rfc3339_seconds(taken),
        header.member,
        header.op,
        header.view,
        header.state_bytes,
        humantime::format_duration(Duration::from_secs(machine.service_time_us() / 1_000_000)),
        machine.session_count(),
        machine.lock_count(),
        machine.mark_count(),
    );
    let mut after = None;
    while let Some(page) = page(&machine, &flags.prefix, after.take()) {
        page.iter().for_each(|entry| text.push_str(&lines(entry)));
        after = page.last().map(|entry| entry.name.clone());
    }
    while let Listed::Marks { marks, more } = machine.list(&Listing::Marks { prefix: flags.prefix.clone(), after }) {
        text.extend(marks.iter().map(mark_line));
        after = marks.last().map(|mark| mark.name.clone());
        if !more || after.is_none() {
            break;
        }
    }
    Ok(text)
}

fn mark_line(mark: &Mark) -> String {
    let time =
        |ms: u64| humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + Duration::from_millis(ms.min(TIME_MAX_MS)));
    let Mark { name, period, client, host, .. } = mark;
    let (from, until) = (time(period.from_ms()), time(period.until_ms()));
    printable(&format!("{name}  mark  from {from} until {until}  {client} (host {host})"))
}

/// Returns one line, with escapes for the control characters that a client has sent.
fn printable(text: &str) -> String {
    let escaped = |char: char| if char.is_control() { char.escape_default().to_string() } else { char.to_string() };
    text.chars().map(escaped).collect::<String>() + "\n"
}

/// Returns the next locks after this one, or `None` at the end.
fn page(machine: &Machine, prefix: &str, after: Option<LockName>) -> Option<Vec<LockEntry>> {
    let limit = PAGE_MAX_ENTRIES as u32;
    match machine.on_read(&Query::Locks { prefix: prefix.to_owned(), after, limit }) {
        QueryAnswer::Locks { entries, .. } if !entries.is_empty() => Some(entries),
        _ => None,
    }
}

/// Returns a line for each holder.
fn lines(entry: &LockEntry) -> String {
    let line = |holder: &lock_protocol::Holder| {
        printable(&format!(
            "{}  {}  token {}  {} (host {}, process {})  {} waiting",
            entry.name,
            holder.mode,
            holder.token,
            holder.client,
            holder.host,
            holder.pid,
            entry.waiters.len()
        ))
    };
    entry.holders.iter().map(line).collect()
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = match path.as_os_str() == "-" {
        true => stdin().lock().read_to_end(&mut bytes),
        false => File::open(path).and_then(|mut file| file.read_to_end(&mut bytes)),
    };
    read.map(|_| bytes)
        .map_err(|error| format!("{}: {error}; name a file from 'lockctl snapshot save'", path.display()))
}

#[cfg(test)]
mod tests {
    use lock_protocol::LEASE_MAX;

    use super::*;

    fn header(op: u64) -> BackupHeader {
        let (name, state_bytes) = (String::new(), 0);
        BackupHeader { cluster: 1, name, member: 1, view: 1, op, taken_us: 0, state_bytes, state_crc32c: 0 }
    }

    #[test]
    fn a_restored_cluster_begins_above_the_backup_the_old_stores_the_clock_and_the_token_floor() {
        for (op, old, floor, now, expected) in
            [(9, 3, 4, 5, 9), (1, 9, 4, 5, 9), (1, 2, 9, 5, 9), (1, 2, 3, 1 << 50, 1 << 50), (0, 0, 0, 0, 0)]
        {
            assert_eq!(last_op_before(&header(op), old, floor, now), Ok(expected));
        }
        for (floor, now) in [(1 << 53, 1), (1, 1 << 52), (u64::MAX, 1)] {
            let line = last_op_before(&header(1), 1, floor, now).expect_err("no room");
            assert!(line.contains("correct this host's clock"), "{line}");
        }
    }

    #[test]
    fn a_restore_on_a_host_whose_clock_is_before_the_backup_needs_a_token_floor() {
        let header = BackupHeader { taken_us: 1 << 50, ..header(1) };
        assert!(last_op_before(&header, 0, 0, 5).is_err_and(|line| line.contains("--token-floor")));
        assert_eq!(last_op_before(&header, 0, 9, 5), Ok(9));
    }

    #[test]
    fn a_lease_has_a_unit_that_cannot_be_mistaken() {
        assert_eq!(lease("30s"), Ok(Duration::from_secs(30)));
        assert_eq!(lease("1m"), Ok(Duration::from_secs(60)));
        for text in ["1M", "30", ""] {
            assert!(lease(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_default_of_the_longest_lease_is_the_highest_possible_lease() {
        assert_eq!(humantime::parse_duration("1h").expect("a duration"), LEASE_MAX);
    }
}
