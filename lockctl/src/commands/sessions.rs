//! `lockctl sessions`: lists the sessions that hold or are waiting for locks or permits.

use std::collections::BTreeMap;

use lock_client::{Operator, OwnedSession, SessionEntry, SessionId};
use serde::Serialize;

use crate::cluster::session::ask;
use crate::commands::dead_sessions;
use crate::options::arguments::Common;
use crate::output::failure::{Failure, exit};
use crate::output::table::{Align, Table};
use crate::output::text::age;
use crate::output::{layout, print, print_json};

/// A session and its lock counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Session {
    session: SessionId,
    client: String,
    host: String,
    pid: u32,
    /// Locks that it holds, including cached ones.
    held: u64,
    /// Locks and permits that it is waiting for.
    waiting: u64,
    permits: u64,
    lease_ms: u64,
    /// Null if the session is dead.
    lease_left_ms: Option<u64>,
    /// Empty without TLS.
    identity: String,
    lock_entries: u64,
    /// Whether an operator has ended the session, which is now waiting for its lease to expire.
    ending: bool,
}

impl Session {
    /// Returns the cells of the session's table row. The identity comes last.
    fn cells(&self) -> [String; 10] {
        [
            self.session.to_string(),
            self.client.clone(),
            self.host.clone(),
            self.pid.to_string(),
            self.held.to_string(),
            self.waiting.to_string(),
            self.permits.to_string(),
            self.lease_left(),
            self.lock_entries.to_string(),
            self.identity.clone(),
        ]
    }

    fn lease_left(&self) -> String {
        let Some(left_ms) = self.lease_left_ms else { return "dead".to_owned() };
        if self.ending { format!("ends {}", age(left_ms)) } else { age(left_ms) }
    }

    /// Whether it holds or is waiting for a lock or permit.
    fn is_busy(&self) -> bool {
        self.held + self.waiting + self.permits > 0
    }
}

impl From<OwnedSession> for Session {
    fn from(OwnedSession { entry, identity, lock_entries, is_evicted }: OwnedSession) -> Self {
        let SessionEntry { session, client, host, pid, lease_ms, lease_left_ms, locks, permits, waits } = entry;
        Session {
            session,
            client,
            host,
            pid,
            held: locks,
            waiting: waits,
            permits,
            lease_ms,
            lease_left_ms,
            identity,
            lock_entries,
            ending: is_evicted,
        }
    }
}

#[derive(Debug, Default)]
struct Sessions(BTreeMap<SessionId, Session>);

impl Sessions {
    /// Returns a table with a row for each session.
    fn table(&self) -> Table {
        use Align::{Left, Right};
        let mut columns = vec![
            ("SESSION", Right),
            ("CLIENT", Left),
            ("HOST", Left),
            ("PID", Right),
            ("HELD", Right),
            ("WAITING", Right),
            ("PERMITS", Right),
            ("LEASE-LEFT", Right),
            ("ENTRIES", Right),
        ];
        // Sessions only have identities with TLS.
        let has_identities = self.0.values().any(|session| !session.identity.is_empty());
        if has_identities {
            columns.push(("IDENTITY", Left));
        }

        let mut table = Table::new(&columns);
        for session in self.0.values() {
            table.row(session.cells().into_iter().take(columns.len()));
        }
        table
    }
}

/// `lockctl sessions`.
pub(crate) async fn list(with_idle: bool, common: &Common) -> Result<u8, Failure> {
    let read =
        async |client: &Operator| Ok::<_, Failure>((read(client, with_idle).await?, dead_sessions::all(client).await?));
    let (sessions, dead) = ask(common, read).await?;
    if common.json {
        print_json(&sessions.0.values().collect::<Vec<_>>())?;
    } else {
        let layout = layout(false);
        print(&(sessions.table().render(layout) + &dead_sessions::text(&dead, layout)))?;
    }
    Ok(exit::OK)
}

async fn read(client: &Operator, with_idle: bool) -> Result<Sessions, Failure> {
    let all = client.owned_sessions().await?;
    let shown = all.into_iter().map(Session::from).filter(|session| with_idle || session.is_busy());
    Ok(Sessions(shown.map(|session| (session.session, session)).collect()))
}
