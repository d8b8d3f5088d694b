//! `lockctl usage`: how full the cluster is, and which clients are using it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use clap::builder::styling::Style;
use lock_client::{Amounts, IdentityUse, OwnedSession, QueryError, ResourceUse, SessionId};
use serde::Serialize;

use crate::cluster::session::operator;
use crate::options::arguments::Common;
use crate::output::failure::{Failure, exit};
use crate::output::table::Align::{Left, Right};
use crate::output::table::{BAD, Layout, Table, WARNING};
use crate::output::text::client_on_host;
use crate::output::{layout, print, print_json, say};

/// Number of top processes to list by lock entries, and again by sessions.
const TOP_PROCESSES: usize = 5;
/// Usage at which a row is shown in the warning colour, as a percentage of the limit.
const NEARLY_FULL_PERCENT: u64 = 80;

/// What `usage --json` prints. Scripts rely on these keys being stable.
#[derive(Serialize)]
struct Report<'a> {
    resources: &'a [ResourceUse],
    identities: &'a [IdentityUse],
    processes: Vec<Process<'a>>,
}

/// The sessions of one process.
#[derive(Serialize)]
struct Process<'a> {
    identity: &'a str,
    /// Client name of the largest session.
    client: &'a str,
    host: &'a str,
    pid: u32,
    sessions: usize,
    lock_entries: u64,
    largest_session: SessionId,
}

/// `lockctl usage`.
pub(crate) async fn show(common: &Common) -> Result<u8, Failure> {
    let client = operator(common).await?;
    let usage = client.usage().await?;
    let sessions = match client.owned_sessions().await {
        Err(QueryError::Denied(_)) => {
            say("other identities and individual sessions are not shown, because this client does not have \
                    permission to list them");
            Vec::new()
        }
        sessions => sessions?,
    };
    let report = Report {
        resources: &usage.resources,
        identities: &usage.identities.entries,
        processes: top_processes(&sessions),
    };
    if common.json {
        print_json(&report)?;
    } else {
        // Don't truncate the identities, because the reader needs them for the next command.
        print(&report.text(layout(true)))?;
    }
    Ok(exit::OK)
}

/// The processes with the most lock entries, followed by those with the most sessions.
fn top_processes(sessions: &[OwnedSession]) -> Vec<Process<'_>> {
    let mut by_process: BTreeMap<_, Vec<&OwnedSession>> = BTreeMap::new();
    for session in sessions {
        by_process.entry((&session.identity, &session.entry.host, session.entry.pid)).or_default().push(session);
    }
    let processes = by_process.into_iter().filter_map(|((identity, host, pid), own)| {
        let largest = &own.iter().max_by_key(|session| session.lock_entries)?.entry;
        let sessions = own.len();
        let lock_entries = own.iter().map(|session| session.lock_entries).sum();
        Some(Process {
            identity,
            client: &largest.client,
            host,
            pid,
            sessions,
            lock_entries,
            largest_session: largest.session,
        })
    });
    let mut processes: Vec<_> = processes.collect();
    processes.sort_by_key(|process| Reverse((process.lock_entries, process.sessions)));
    processes.get_mut(TOP_PROCESSES..).unwrap_or_default().sort_by_key(|process| Reverse(process.sessions));
    processes.truncate(2 * TOP_PROCESSES);
    processes
}

impl Report<'_> {
    fn text(&self, layout: Layout) -> String {
        let has_identities = self.identities.iter().any(|user| !user.identity.is_empty());
        let tables = [
            Some(self.resources()),
            has_identities.then(|| self.identities()),
            (!self.processes.is_empty()).then(|| self.processes()),
        ];
        tables.iter().flatten().map(|table| table.render(layout)).collect::<Vec<_>>().join("\n")
    }

    fn resources(&self) -> Table {
        let mut table = Table::new(&[("RESOURCE", Left), ("USED", Right), ("LIMIT", Right), ("FULL", Right)]);
        for ResourceUse { resource, used, limit } in self.resources {
            let full = percent(*used, *limit);
            table.styled_row(style(full), [resource.clone(), used.to_string(), limit.to_string(), format!("{full}%")]);
        }
        table
    }

    fn identities(&self) -> Table {
        let mut table = Table::new(&[
            ("IDENTITY", Left),
            ("SESSIONS", Right),
            ("ENTRIES", Right),
            ("WATCHES", Right),
            ("MARKS", Right),
        ]);
        for IdentityUse { identity, used, quota } in self.identities {
            let pairs = || columns(*used).into_iter().zip(columns(*quota));
            let full = pairs().filter_map(|(used, quota)| Some(percent(used, quota?))).max().unwrap_or(0);
            let cells = pairs().map(|(used, quota)| quota.map_or(used.to_string(), |quota| format!("{used}/{quota}")));
            table.styled_row(style(full), [identity.clone()].into_iter().chain(cells));
        }
        table
    }

    fn processes(&self) -> Table {
        let mut table = Table::new(&[
            ("CLIENT", Left),
            ("PID", Right),
            ("SESSIONS", Right),
            ("ENTRIES", Right),
            ("LARGEST", Right),
        ]);
        for Process { client, host, pid, sessions, lock_entries, largest_session, .. } in &self.processes {
            let client = client_on_host(client, host);
            let largest = format!("session {largest_session}");
            table.row([client, pid.to_string(), sessions.to_string(), lock_entries.to_string(), largest]);
        }
        table
    }
}

fn columns<T>(Amounts { sessions, lock_entries, watches, marks }: Amounts<T>) -> [T; 4] {
    [sessions, lock_entries, watches, marks]
}

/// Rounded down, so that 100 means full.
fn percent(used: u64, limit: u64) -> u64 {
    used.saturating_mul(100) / limit.max(1)
}

fn style(percent: u64) -> Style {
    match percent {
        100.. => BAD,
        NEARLY_FULL_PERCENT.. => WARNING,
        _ => Style::new(),
    }
}

#[cfg(test)]
mod tests {
    use lock_client::SessionEntry;

    use super::*;

    fn session(pid: u32, lock_entries: u64) -> OwnedSession {
        let session = SessionId(lock_entries);
        let client = "web".into();
        let host = "db1".into();
        let entry = SessionEntry {
            session,
            client,
            host,
            pid,
            lease_ms: 1,
            lease_left_ms: None,
            locks: 0,
            permits: 0,
            waits: 0,
        };
        OwnedSession { entry, identity: String::new(), lock_entries, is_evicted: false }
    }

    #[test]
    fn a_process_with_many_empty_sessions_is_listed_beside_those_with_many_locks() {
        let mut sessions: Vec<_> = (1..=20).map(|pid| session(pid, pid.into())).collect();
        sessions.extend([session(99, 0), session(99, 0), session(20, 7)]);
        let found = top_processes(&sessions);
        assert_eq!(found.iter().map(|it| it.pid).collect::<Vec<_>>(), [20, 19, 18, 17, 16, 99, 15, 14, 13, 12]);
        assert_eq!((found[0].sessions, found[0].lock_entries, found[0].largest_session), (2, 27, SessionId(20)));
    }
}
