//! Lists dead sessions that retain exclusive locks, and why.

use lock_client::{Operator, QueryError, RetainedLocks, SessionId};

use crate::output::table::Layout;
use crate::output::text::{count, one_line, readable_ms};

/// Maximum number of lines to show. If there are more dead sessions than this, they usually share a cause.
const LINES_MAX: usize = 20;

/// All dead sessions with retained locks, by session. Empty if this client is not allowed to list them.
pub(crate) async fn all(client: &Operator) -> Result<Vec<RetainedLocks>, QueryError> {
    let mut all: Vec<RetainedLocks> = Vec::new();
    loop {
        let last = all.last().map(|last| last.session);
        let (page, has_more) = match client.kept_page(last).await {
            Err(QueryError::Denied(_)) => return Ok(Vec::new()),
            page => page?,
        };
        let is_new = page.first().is_some_and(|first| last.is_none_or(|last| first.session > last));
        all.extend(page);
        if !has_more || !is_new {
            return Ok(all);
        }
    }
}

/// The entries of `all` whose session is in `sessions`.
pub(crate) fn filter_by_session(
    mut all: Vec<RetainedLocks>,
    mut sessions: impl FnMut(SessionId) -> bool,
) -> Vec<RetainedLocks> {
    all.retain(|dead| sessions(dead.session));
    all
}

/// A line for each session, up to a limit.
pub(crate) fn text(dead: &[RetainedLocks], layout: Layout) -> String {
    let mut text: String = dead.iter().take(LINES_MAX).map(|dead| layout.wrap(&line(dead))).collect();
    if dead.len() > LINES_MAX {
        text += &format!("... and {} more dead sessions that still hold locks\n", dead.len() - LINES_MAX);
    }
    text
}

fn line(dead: &RetainedLocks) -> String {
    let RetainedLocks { session, client, host, pid, locks, .. } = dead;
    let who = one_line(&format!("{client} on {host}, pid {pid}"));
    format!("dead session {session} ({who}) still holds {}; {}", count(*locks, "lock"), reason(dead))
}

fn reason(dead: &RetainedLocks) -> String {
    let Some(recovery) = &dead.recovery else {
        return format!("waiting for its lock delay to expire in {}", readable_ms(dead.delay_left_ms));
    };
    match &recovery.by {
        Some(by) => {
            format!(
                "session {} of group '{}' is recovering its work (recovery token {})",
                by.session, recovery.group, by.token
            )
        }
        None => format!("waiting for a client in recovery group '{}' to connect and recover its work", recovery.group),
    }
}

#[cfg(test)]
mod tests {
    use lock_client::{GroupName, PendingRecovery, Recoverer, RecoveryToken};

    use super::*;

    fn dead(delay_left_ms: u64) -> RetainedLocks {
        RetainedLocks {
            session: SessionId(3),
            client: "indexer-7\u{1b}[31m".into(),
            host: "db1".into(),
            pid: 42,
            locks: 12,
            delay_left_ms,
            recovery: None,
        }
    }

    #[test]
    fn each_dead_session_has_a_line_with_the_reason_why_its_locks_are_not_free() {
        let line = "dead session 3 (indexer-7 [31m on db1, pid 42) still holds 12 locks; waiting for its lock delay \
             to expire in 1.5 s\n";
        assert_eq!(text(&[dead(1_500)], Layout::default()), line);
        let group = GroupName::new("volume-7").expect("a name");
        let by = Recoverer { session: SessionId(5), token: RecoveryToken(77), patience_ms: 1 };
        let recovering =
            |by| reason(&RetainedLocks { recovery: Some(PendingRecovery { group: group.clone(), by }), ..dead(0) });
        assert_eq!(recovering(Some(by)), "session 5 of group 'volume-7' is recovering its work (recovery token 77)");
        assert_eq!(
            recovering(None),
            "waiting for a client in recovery group 'volume-7' to connect and recover its work"
        );
        assert!(text(&[RetainedLocks { locks: 1, ..dead(0) }], Layout::default()).contains("still holds 1 lock;"));
        assert_eq!(filter_by_session(vec![dead(1)], |session| session == SessionId(4)), []);
    }

    #[test]
    fn many_dead_sessions_are_counted_instead_of_listed() {
        let text = text(&vec![dead(1); 25], Layout::default());
        assert_eq!(
            (text.lines().count(), text.lines().last()),
            (21, Some("... and 5 more dead sessions that still hold locks"))
        );
    }
}
