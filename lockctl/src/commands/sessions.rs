//! `lockctl sessions`: the sessions that hold or wait for locks.
//!
//! The servers do not list sessions. So this command collects the sessions from the holders and
//! waiters of all locks.

use std::collections::BTreeMap;

use lock_client::{LockClient, SessionId, WatchedLock};
use serde::Serialize;

use crate::cluster::lock_pages::{LockPages, WAITERS_MAX};
use crate::cluster::session::{close, connect_to_ask};
use crate::commands::dead_sessions;
use crate::options::arguments::Common;
use crate::output::failure::{Failure, exit};
use crate::output::table::{Align, Table};
use crate::output::text::lock_name;
use crate::output::{layout, print, print_json, say};

/// A session and its number of locks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Session {
    session: SessionId,
    client: String,
    host: String,
    pid: u32,
    /// Locks that it holds, including cached ones.
    held: u64,
    /// Locks that it waits for.
    waiting: u64,
}

#[derive(Debug, Default)]
struct Sessions(BTreeMap<SessionId, Session>);

impl Sessions {
    fn count(&mut self, entry: &WatchedLock) {
        for it in entry.holders.iter().map(|held| &held.holder) {
            self.of(it.session, &it.client, &it.host, it.pid).held += 1;
        }
        for it in &entry.waiters {
            self.of(it.session, &it.client, &it.host, it.pid).waiting += 1;
        }
    }

    fn of(&mut self, session: SessionId, client: &str, host: &str, pid: u32) -> &mut Session {
        let new = || Session { session, client: client.to_owned(), host: host.to_owned(), pid, held: 0, waiting: 0 };
        self.0.entry(session).or_insert_with(new)
    }

    fn table(&self) -> Table {
        use Align::{Left, Right};
        let columns =
            [("SESSION", Right), ("CLIENT", Left), ("HOST", Left), ("PID", Right), ("HELD", Right), ("WAITING", Right)];
        let mut table = Table::new(&columns);
        for Session { session, client, host, pid, held, waiting } in self.0.values() {
            let numbers = [pid.to_string(), held.to_string(), waiting.to_string()];
            table.row([session.to_string(), client.clone(), host.clone()].into_iter().chain(numbers));
        }
        table
    }
}

/// `lockctl sessions`.
pub(crate) async fn list(common: &Common) -> Result<u8, Failure> {
    let client = connect_to_ask(common).await?;
    let gathered = gather(&client).await;
    let dead = dead_sessions::all(&client).await;
    close(&client).await;
    let (sessions, dead) = (gathered?, dead?);
    if common.json {
        print_json(&sessions.0.values().collect::<Vec<_>>())?;
    } else {
        let layout = layout(false);
        print(&(sessions.table().render(layout) + &dead_sessions::text(&dead, layout)))?;
    }
    Ok(exit::OK)
}

async fn gather(client: &LockClient) -> Result<Sessions, Failure> {
    let mut sessions = Sessions::default();
    let mut pages = LockPages::new(client, "");
    while let Some(page) = pages.next().await? {
        page.iter().for_each(|entry| sessions.count(entry));
        for entry in page.iter().filter(|entry| entry.waiters.len() >= WAITERS_MAX) {
            let name = lock_name(entry.name.as_str());
            say(&format!("only the first {WAITERS_MAX} sessions that wait for {name} are counted"));
        }
    }
    Ok(sessions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::lock_pages::examples::{entry, holder, waiter};
    use crate::output::table::Layout;

    #[test]
    fn a_session_is_counted_over_all_its_locks() {
        let mut sessions = Sessions::default();
        sessions.count(&entry("a", &[holder(3)], &[waiter(4)]).into());
        sessions.count(&entry("b", &[holder(3)], &[waiter(4)]).into());
        sessions.count(&entry("c", &[holder(4)], &[]).into());
        let text = sessions.table().render(Layout::default());
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines[1], ["3", "indexer-7", "db1", "42", "2", "0"]);
        assert_eq!(lines[2], ["4", "web", "db2", "9", "1", "2"]);
        let json = serde_json::to_string(&sessions.0[&SessionId(3)]).expect("plain data");
        assert_eq!(json, r#"{"session":3,"client":"indexer-7","host":"db1","pid":42,"held":2,"waiting":0}"#);
    }
}
