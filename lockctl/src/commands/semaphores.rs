//! `lockctl semaphores`, and the permits in the output of other commands.
//!
//! A permit's *weight* is how much of the semaphore's limit it uses. Its *slot* is the lowest number that no other
//! permit of the semaphore had when it was granted.

use lock_client::{FencingToken, LockName, PermitEntry, SemaphoreEntry, SessionId};
use serde::Serialize;

use crate::cluster::session::ask;
use crate::options::arguments::Common;
use crate::options::usage::wildcard_hint_for;
use crate::output::failure::{Failure, exit};
use crate::output::table::{Align, Layout, Table};
use crate::output::text::{age, client_on_host, lock_name, readable_ms};
use crate::output::{layout, print, print_json, say};

/// A semaphore in JSON output. Scripts rely on these keys being stable.
#[derive(Debug, Serialize)]
pub(super) struct SemaphoreJson<'a> {
    name: &'a LockName,
    used: u64,
    holders: Vec<PermitJson<'a>>,
    waiters: Vec<PermitJson<'a>>,
}

/// A permit in JSON output.
#[derive(Debug, Serialize)]
pub(super) struct PermitJson<'a> {
    session: SessionId,
    client: &'a str,
    host: &'a str,
    pid: u32,
    limit: u32,
    weight: u32,
    /// For a waiter, this is the token that it will get.
    token: FencingToken,
    #[serde(skip_serializing_if = "Option::is_none")]
    slot: Option<u32>,
    since_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    blocked_ms: Option<u64>,
}

impl<'a> From<&'a SemaphoreEntry> for SemaphoreJson<'a> {
    fn from(entry: &'a SemaphoreEntry) -> Self {
        let [holders, waiters] = [&entry.holders, &entry.waiters].map(|all| all.iter().map(PermitJson::from).collect());
        SemaphoreJson { name: &entry.name, used: entry.used(), holders, waiters }
    }
}

impl<'a> From<&'a PermitEntry> for PermitJson<'a> {
    fn from(permit: &'a PermitEntry) -> Self {
        let &PermitEntry { session, ref client, ref host, pid, size, token, slot, since_ms, blocked_ms, .. } = permit;
        let limit = size.limit();
        let weight = size.weight();
        PermitJson { session, client, host, pid, limit, weight, token, slot, since_ms, blocked_ms }
    }
}

/// `lockctl semaphores`.
pub(crate) async fn list(prefix: &str, common: &Common) -> Result<u8, Failure> {
    let entries = ask(common, async |client| client.semaphores(prefix).await).await?;
    if entries.is_empty()
        && let Some(hint) = wildcard_hint_for("semaphore", prefix)
    {
        say(&hint);
    }
    if common.json {
        print_json(&entries.iter().map(SemaphoreJson::from).collect::<Vec<_>>())?;
    } else {
        print(&table(&entries).render(layout(false)))?;
    }
    Ok(exit::OK)
}

fn table(entries: &[SemaphoreEntry]) -> Table {
    use Align::{Left, Right};
    let mut table =
        Table::new(&[("NAME", Left), ("USED", Right), ("LIMIT", Right), ("HOLDER", Left), ("WAITING", Right)]);
    for entry in entries {
        let holder = match entry.holders.as_slice() {
            [] => String::new(),
            [one] => client_on_host(&one.client, &one.host),
            [first, rest @ ..] => format!("{} +{} more", client_on_host(&first.client, &first.host), rest.len()),
        };
        let used = entry.used().to_string();
        let waiting = entry.waiters.len().to_string();
        table.row([lock_name(entry.name.as_str()), used, limits(entry), holder, waiting]);
    }
    table
}

/// "3", or "3-5" if the requests have different limits.
fn limits(entry: &SemaphoreEntry) -> String {
    let limits = entry.holders.iter().chain(&entry.waiters).map(|permit| permit.size.limit());
    match (limits.clone().min(), limits.max()) {
        (Some(least), Some(most)) if least < most => format!("{least}-{most}"),
        (limit, _) => limit.unwrap_or_default().to_string(),
    }
}

/// A line for each holder, then for each waiter in queue order.
pub(super) fn details(entry: &SemaphoreEntry, layout: Layout) -> String {
    use Align::{Left, Right};
    let mut table = Table::new(&[
        ("STATE", Left),
        ("SLOT", Right),
        ("WEIGHT", Right),
        ("CLIENT", Left),
        ("PID", Right),
        ("SESSION", Right),
        ("TOKEN", Right),
        ("FOR", Right),
    ]);
    // `blocked_ms` is set for a permit that an operator has force-released, but that still counts as in use.
    let holders =
        entry.holders.iter().map(|it| (if it.blocked_ms.is_some() { "forced" } else { "holds" }.to_owned(), it));
    let waiters = entry.waiters.iter().zip(1..).map(|(it, place)| (format!("waits, {place}"), it));
    for (state, it) in holders.chain(waiters) {
        table.row([
            state,
            it.slot.map(|slot| slot.to_string()).unwrap_or_default(),
            it.size.weight().to_string(),
            client_on_host(&it.client, &it.host),
            it.pid.to_string(),
            it.session.to_string(),
            // A waiter has no slot, and its token is not valid yet.
            if it.slot.is_some() { it.token.to_string() } else { String::new() },
            age(it.since_ms),
        ]);
    }

    let title = format!("semaphore {}: {} of {} in use", lock_name(entry.name.as_str()), entry.used(), limits(entry));
    let mut text = layout.wrap(&title) + &table.render(layout);
    for holder in &entry.holders {
        let Some(blocked_ms) = holder.blocked_ms else { continue };
        let session = holder.session;
        let left = readable_ms(blocked_ms);
        text += &layout.wrap(&format!(
            "blocked: a permit was force-released, but session {session} has not acknowledged that yet; it will be \
             free in {left} at the latest"
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use lock_client::PermitSize;

    use super::*;
    use crate::cluster::lock_pages::examples::permit;

    fn entry() -> SemaphoreEntry {
        let holder = permit("a", 3, Some(0));
        let waiter = PermitEntry { size: PermitSize::new(5, 4).expect("a valid size"), ..permit("a", 4, None) };
        SemaphoreEntry { name: holder.name.clone(), holders: vec![holder], waiters: vec![waiter] }
    }

    #[test]
    fn limits_that_differ_are_shown_as_a_range_and_a_forced_permit_is_explained() {
        let mut entry = entry();
        let text = table(std::slice::from_ref(&entry)).render(Layout::default());
        assert_eq!(text.lines().nth(1), Some("a        2    3-5  encoder on gpu1        1"));
        entry.holders[0].blocked_ms = Some(1500);
        let text = details(&entry, Layout::default());
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "semaphore a: 2 of 3-5 in use");
        assert!(lines[2].starts_with("forced ") && lines[3].starts_with("waits, 1 "), "{text}");
        assert!(lines[4].ends_with("free in 1.5 s at the latest"), "{text}");
    }

    #[test]
    fn the_json_has_exactly_the_promised_keys() {
        assert_eq!(
            serde_json::to_string(&SemaphoreJson::from(&entry())).expect("plain data"),
            concat!(
                r#"{"name":"a","used":2,"holders":[{"session":3,"client":"encoder","host":"gpu1","pid":42,"limit":3,"#,
                r#""weight":2,"token":13,"slot":0,"since_ms":61000}],"waiters":[{"session":4,"client":"encoder","#,
                r#""host":"gpu1","pid":42,"limit":5,"weight":4,"token":14,"since_ms":61000}]}"#
            )
        );
    }
}
