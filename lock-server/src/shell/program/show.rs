//! `lock-server show`: prints what a backup contains.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use lock_protocol::{Listed, Listing, LockEntry, LockName, Mark, PAGE_MAX_ENTRIES, Query, QueryAnswer};
use rsm::{Kind, Slot, StateMachine};
use rsm_service::path;

use crate::core::machine::Machine;
use crate::shell::backup;
use crate::shell::program::PROGRAM;
use crate::shell::program::restore::reading::read;

/// End of the year 9999, in ms since 1970. RFC 3339 has no later time.
const TIME_MAX_MS: u64 = 253_402_300_799_000;

/// `lock-server show`.
#[derive(Debug, Args)]
pub(crate) struct ShowFlags {
    /// Backup file from 'lockctl snapshot save', or '-' for stdin.
    #[arg(value_parser = path())]
    file: PathBuf,
    /// Print only locks and marks with this prefix.
    #[arg(default_value = "", hide_default_value = true, value_parser = prefix)]
    prefix: String,
}

fn prefix(text: &str) -> Result<String, String> {
    if text.len() > LockName::MAX_BYTES {
        return Err(format!("a prefix must be at most {} bytes long, not {}", LockName::MAX_BYTES, text.len()));
    }
    Ok(text.to_owned())
}

/// Prints what a backup contains.
pub(crate) fn show(flags: &ShowFlags) -> ExitCode {
    match backup_summary(flags) {
        Ok(text) => PROGRAM.print(&text),
        Err(line) => PROGRAM.complain(&line),
    }
}

/// Returns a summary of the backup, followed by the locks and marks with the prefix.
fn backup_summary(flags: &ShowFlags) -> Result<String, String> {
    let bytes = read(&flags.file)?;
    let at = flags.file.display();
    let (header, view, state) = backup::read_file(&bytes).map_err(|error| format!("{at}: {error}"))?;
    let mut machine = Machine::default();
    machine.restore(state).map_err(|problem| format!("{at}: {problem}"))?;

    let taken = match header.taken_us {
        0 => "at an unknown time".to_owned(),
        taken_us => time_text(taken_us / 1000),
    };
    let mut text = format!(
        "cluster {} ({})\ntaken   {} by member {}, at op {} of view {}\nstate   {} bytes, service time {}\nholds   {} sessions, {} locks, {} marks\n",
        header.name,
        rsm::ClusterId(header.cluster),
        taken,
        header.member,
        header.op,
        header.view,
        header.state_bytes,
        humantime::format_duration(Duration::from_secs(machine.service_time_us() / 1_000_000)),
        machine.session_count(),
        machine.lock_count(),
        machine.mark_count(),
    );
    if let Some(view) = view {
        text += &printable(&format!("members {}", list_text(&view.slots)));
    }

    add_locks(&mut text, &machine, &flags.prefix);
    add_marks(&mut text, &machine, &flags.prefix);
    Ok(text)
}

/// Appends a line for each holder of each lock with this prefix.
fn add_locks(text: &mut String, machine: &Machine, prefix: &str) {
    let mut after = None;
    while let Some(page) = page(machine, prefix, after) {
        text.extend(page.iter().map(lines));
        after = page.last().map(|entry| entry.name.clone());
    }
}

/// Appends a line for each mark with this prefix.
fn add_marks(text: &mut String, machine: &Machine, prefix: &str) {
    let mut after = None;
    while let Listed::Marks { marks, more } = machine.list(&Listing::Marks { prefix: prefix.to_owned(), after }) {
        text.extend(marks.iter().map(mark_line));
        after = marks.last().map(|mark| mark.name.clone());
        if !more || after.is_none() {
            break;
        }
    }
}

/// Formats ms since 1970.
pub(super) fn time_text(ms: u64) -> String {
    humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + Duration::from_millis(ms.min(TIME_MAX_MS))).to_string()
}

fn mark_line(mark: &Mark) -> String {
    let Mark { name, period, client, host, .. } = mark;
    let from = time_text(period.from_ms());
    let until = time_text(period.until_ms());
    printable(&format!("{name}  mark  from {from} until {until}  {client} (host {host})"))
}

/// Returns one line, with escapes for the control characters that a client has sent.
pub(super) fn printable(text: &str) -> String {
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

/// Formats members like the value of `--cluster`.
pub(super) fn list_text(slots: &[Slot]) -> String {
    let suffix = |slot: &Slot| if slot.kind == Kind::Witness { "/witness" } else { "" };
    slots.iter().map(|slot| format!("{}={}{}", slot.member, slot.address, suffix(slot))).collect::<Vec<_>>().join(",")
}
