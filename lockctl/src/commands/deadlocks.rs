//! `lockctl deadlocks`: finds cycles of sessions that are waiting for each other.
//!
//! A cycle through a semaphore is listed only if the other holders cannot make enough room. If a daemon calls `lockctl`
//! before the run that started it has finished, the call counts as nested. A cycle through that call resolves itself,
//! because runs do not wait for daemons.

use lock_client::{Deadlock, SessionId, WaitLink};
use serde::Serialize;

use crate::cluster::session::ask;
use crate::commands::parties::{PartyJson, ResourceJson, describe_party, wait};
use crate::options::arguments::Common;
use crate::output::failure::{Failure, exit};
use crate::output::table::Layout;
use crate::output::text::readable_ms;
use crate::output::{layout, print, print_json};

const ADVICE: &str = "A cycle is a deadlock only if none of its clients releases a lock while waiting. To break a \
    deadlock, stop one of its processes.";

/// A cycle in JSON output. Scripts rely on these keys being stable.
#[derive(Serialize)]
struct DeadlockJson<'a> {
    links: Vec<LinkJson<'a>>,
}

#[derive(Serialize)]
struct LinkJson<'a> {
    #[serde(flatten)]
    resource: ResourceJson<'a>,
    waiter: PartyJson<'a>,
    blocker: PartyJson<'a>,
    /// False if the blocker is an earlier waiter.
    blocker_holds: bool,
    /// The next waiter, if it is a run nested inside the blocker's run.
    #[serde(skip_serializing_if = "Option::is_none")]
    inner_session: Option<SessionId>,
}

impl<'a> From<(&'a WaitLink, Option<SessionId>)> for LinkJson<'a> {
    fn from((link, inner_session): (&'a WaitLink, Option<SessionId>)) -> Self {
        let &WaitLink { ref resource, ref waiter, ref blocker, blocker_holds } = link;
        let blocker = if blocker_holds { PartyJson::holder(blocker) } else { PartyJson::waiter(blocker) };
        LinkJson { resource: resource.into(), waiter: PartyJson::waiter(waiter), blocker, blocker_holds, inner_session }
    }
}

/// `lockctl deadlocks`.
pub(crate) async fn list(prefix: &str, common: &Common) -> Result<u8, Failure> {
    let cycles = ask(common, async |client| client.deadlocks(prefix).await).await?;
    if common.json {
        let json = cycles.iter().map(|cycle| DeadlockJson { links: links(cycle).map(LinkJson::from).collect() });
        print_json(&json.collect::<Vec<_>>())?;
    } else {
        print(&text(&cycles, layout(false)))?;
    }
    Ok(exit::OK)
}

/// Each link, paired with the next waiter if that is a run nested inside the blocker rather than the blocker itself.
fn links(cycle: &Deadlock) -> impl Iterator<Item = (&WaitLink, Option<SessionId>)> {
    let next = cycle.links.iter().cycle().skip(1).map(|next| next.waiter.session);
    cycle.links.iter().zip(next).map(|(link, next)| (link, Some(next).filter(|next| *next != link.blocker.session)))
}

fn text(cycles: &[Deadlock], layout: Layout) -> String {
    if cycles.is_empty() {
        return "no deadlocks found\n".to_owned();
    }
    let mut text = String::new();
    for (cycle, number) in cycles.iter().zip(1..) {
        text += &format!("possible deadlock {number} of {}:\n", cycles.len());
        for (link, inner) in links(cycle) {
            let blocker = describe_party(&link.blocker);
            let since = readable_ms(link.blocker.since_ms);
            text += &layout.wrap_indented(2, &wait(&link.waiter, &link.resource));
            text += &layout.wrap_indented(
                6,
                &if link.blocker_holds {
                    format!("held by {blocker} for {since}")
                } else {
                    format!("queued behind {blocker}, which has waited {since}")
                },
            );
            if let Some(inner) = inner {
                text += &layout
                    .wrap_indented(6, &format!("that client is waiting for a nested 'lockctl run' (session {inner})"));
            }
        }
        text.push('\n');
    }
    text + &layout.wrap(ADVICE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parties::examples::{lock, party};

    #[test]
    fn a_link_says_whether_the_blocker_holds_the_lock_or_is_ahead_in_the_queue() {
        let link = |name, waiter, blocker, blocker_holds| WaitLink {
            resource: lock(name, &[], &[]).resource,
            waiter: party(waiter),
            blocker: party(blocker),
            blocker_holds,
        };
        let cycle = Deadlock { links: vec![link("a", 1, 2, true), link("b c", 2, 1, false)] };
        let json = serde_json::to_value(links(&cycle).map(LinkJson::from).collect::<Vec<_>>()).expect("plain data");
        assert!(json[0]["blocker"]["token"] == 12 && json[1]["blocker"].get("token").is_none(), "{json}");
        let text = text(&[cycle], Layout::default());
        assert_eq!(
            text.lines().take(5).collect::<Vec<_>>(),
            [
                "possible deadlock 1 of 1:",
                "  job-1 (host db1, pid 101, session 1) has waited 1 s for lock a",
                "      held by job-2 (host db1, pid 102, session 2) for 2 s",
                "  job-2 (host db1, pid 102, session 2) has waited 2 s for lock 'b c'",
                "      queued behind job-1 (host db1, pid 101, session 1), which has waited 1 s",
            ]
        );
    }
}
