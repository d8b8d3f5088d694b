//! `lockctl locks` and `lockctl inspect`: which sessions hold or are waiting for which locks.
//!
//! A *value* is a string that a lock's holder publishes, such as its address. A dead session can *retain* its locks,
//! which then stay held until its recovery or lock delay is over.

use std::collections::BTreeSet;

use lock_client::reservation::Reservation;
use lock_client::{
    ForcedGrant, LockName, Mode, Operator, ParkedLock, Query, QueryAnswer, RetainedLocks, SemaphoreEntry, SessionId,
    WatchedHolder, WatchedLock,
};
use serde::Serialize;

use crate::cluster::listings::{first_permits, lock_with_values};
use crate::cluster::lock_pages::{LockPages, WAITERS_MAX};
use crate::cluster::session::{ask, operator};
use crate::commands::dead_sessions;
use crate::commands::lock_json::LockJson;
use crate::commands::marks::{JobJson, JobState, MarkJson};
use crate::commands::parties::deadline;
use crate::commands::screen;
use crate::commands::semaphores::{self, SemaphoreJson};
use crate::options::arguments::{Common, Locks};
use crate::options::usage::wildcard_hint;
use crate::output::failure::{Failure, exit};
use crate::output::reservation::{ReservationJson, summary_line};
use crate::output::table::{Align, Layout, Table};
use crate::output::text::{age, client_on_host, lock_name, process, quoted, readable_ms};
use crate::output::{json, layout, print, print_json, say};

/// `lockctl locks`. Prints each page as it arrives, so a list of any length takes little memory.
pub(crate) async fn list(options: &Locks, common: &Common) -> Result<u8, Failure> {
    if options.watch.watch {
        return watch(options, common).await;
    }
    let client = operator(common).await?;
    if common.json {
        print_as_json(options, &client).await?;
    } else {
        print_as_table(options, &client).await?;
    }
    Ok(exit::OK)
}

/// Prints the locks as one JSON array, page by page.
async fn print_as_json(options: &Locks, client: &Operator) -> Result<(), Failure> {
    let mut pages = LockPages::new(client, &options.prefix);
    let mut has_locks = false;
    while let Some(page) = pages.next().await? {
        let mut text = String::new();
        for entry in &page {
            text += if has_locks { "," } else { "[" };
            text += &json(&LockJson::from(entry))?;
            has_locks = true;
        }
        print(&text)?;
    }

    if has_locks {
        return print("]\n");
    }
    if let Some(hint) = wildcard_hint(&options.prefix) {
        say(&hint);
    }
    print("[]\n")
}

/// Prints the locks as a table, page by page, followed by notes about what the table does not show.
async fn print_as_table(options: &Locks, client: &Operator) -> Result<(), Failure> {
    let layout = layout(options.wide);
    let mut pages = LockPages::new(client, &options.prefix);
    let mut locks = LockTable::new(options.wide);
    let mut holders = BTreeSet::new();
    let mut has_locks = false;
    let mut is_first_page = true;
    while let Some(page) = pages.next().await? {
        for entry in &page {
            locks.row(entry);
            holders.extend(entry.holders.iter().map(|held| held.holder.session));
            has_locks = true;
        }
        // Render the header after adding the first rows, because they determine the column widths.
        let header = if is_first_page { locks.table.header(layout) } else { String::new() };
        print(&(header + &locks.table.take_rows(layout)))?;
        is_first_page = false;
    }
    if !has_locks && let Some(hint) = wildcard_hint(&options.prefix) {
        say(&hint);
    }

    // In the table, a dead session that retains a lock looks like any other holder.
    let (dead, permits) = tokio::join!(dead_sessions::all(client), first_permits(client, &options.prefix));
    let dead = dead_sessions::filter_by_session(dead?, |session| holders.contains(&session));
    print(&dead_sessions::text(&dead, layout))?;

    // The permits are only needed for the hint below, so ignore errors.
    let (permits, _) = permits.unwrap_or_default();
    if !permits.is_empty() {
        say("semaphores are also in use; run 'lockctl semaphores' to list them");
    }
    Ok(())
}

/// `lockctl locks --watch`: repeatedly shows the first page.
async fn watch(options: &Locks, common: &Common) -> Result<u8, Failure> {
    let mut client: Option<Operator> = None;
    let look = async || {
        // Connect inside `look`, so that if the cluster is down at startup, the watch shows the outage and retries
        // instead of failing.
        let connected = match client.clone() {
            Some(connected) => connected,
            None => operator(common).await?,
        };
        client = Some(connected.clone());

        let (page, has_more) = connected.values_page(&options.prefix, None, usize::MAX).await?;
        if common.json {
            return json(&page.iter().map(LockJson::from).collect::<Vec<_>>());
        }

        let mut locks = LockTable::new(options.wide);
        for entry in &page {
            locks.row(entry);
        }
        let more = if has_more { "more locks are not shown; pass a prefix to narrow the list\n" } else { "" };
        let layout = layout(options.wide);
        let hint = if page.is_empty() { wildcard_hint(&options.prefix) } else { None };
        Ok(locks.table.render(layout) + more + &layout.wrap(&hint.unwrap_or_default()))
    };
    screen::watch(options.watch.interval, common, look).await
}

/// One row per lock, with its first holder and the number of others that share it.
struct LockTable {
    table: Table,
    is_wide: bool,
}

impl LockTable {
    fn new(is_wide: bool) -> Self {
        use Align::{Left, Right};
        let mut columns =
            vec![("NAME", Left), ("MODE", Left), ("HOLDER", Left), ("HELD-FOR", Right), ("WAITING", Right)];
        if is_wide {
            columns.extend([("HOST", Left), ("PID", Right), ("SESSION", Right), ("TOKEN", Right)]);
        }
        LockTable { table: Table::new(&columns), is_wide }
    }

    fn row(&mut self, entry: &WatchedLock) {
        let first = entry.holders.first().map(|held| &held.holder);
        let more = match entry.holders.len() {
            0 | 1 => String::new(),
            holders => format!(" +{} more", holders - 1),
        };
        let text = |text: &dyn Fn(&lock_client::Holder) -> String| first.map(text).unwrap_or_default();
        let short = [
            lock_name(entry.name.as_str()),
            text(&|first| first.mode.to_string()),
            text(&|first| client_on_host(&first.client, &first.host) + &more),
            text(&|first| age(first.since_ms)),
            waiters(entry),
        ];
        if !self.is_wide {
            return self.table.row(short);
        }
        let rest = [
            text(&|first| first.host.clone()),
            text(&|first| first.pid.to_string()),
            text(&|first| first.session.to_string()),
            text(&|first| first.token.to_string()),
        ];
        self.table.row(short.into_iter().chain(rest));
    }
}

/// "3", or "1000+" if there may be more than the cluster lists.
fn waiters(entry: &WatchedLock) -> String {
    let more = if entry.waiters.len() >= WAITERS_MAX { "+" } else { "" };
    format!("{}{more}", entry.waiters.len())
}

/// `lockctl inspect`.
pub(crate) async fn inspect(name: &LockName, common: &Common) -> Result<u8, Failure> {
    let found = ask(common, async |client| NameDetails::read(name, client).await).await?;
    if common.json {
        print_json(&found.json())?;
    } else {
        print(&found.text(layout(false)))?;
    }
    Ok(exit::OK)
}

/// Everything that the cluster has under one name.
pub(super) struct NameDetails {
    lock: WatchedLock,
    parked: Option<ParkedLock>,
    reservations: Vec<Reservation>,
    forced: Vec<ForcedGrant>,
    dead: Vec<RetainedLocks>,
    semaphore: Option<SemaphoreEntry>,
    job: Option<JobState>,
}

impl NameDetails {
    pub(super) async fn read(name: &LockName, client: &Operator) -> Result<Self, Failure> {
        // Each read is a commit, but reads that arrive together share one.
        let (lock, forced, dead, entry, jobs, reservations) = tokio::try_join!(
            lock_with_values(client, name),
            client.query(Query::Forced { name: name.clone() }),
            dead_sessions::all(client),
            client.inspect_semaphore(name.as_str()),
            JobState::page(client, name.as_str(), None),
            client.reservations_of(name),
        )?;
        let QueryAnswer::Forced(forced) = forced else {
            return Err(Failure::new(
                exit::UNAVAILABLE,
                "the cluster sent an unexpected response; check that lockctl and the members run compatible versions",
            ));
        };
        let is_holder = |session: SessionId| lock.holders.iter().any(|held| held.holder.session == session);
        let dead = dead_sessions::filter_by_session(dead, is_holder);
        let semaphore = if entry.holders.is_empty() && entry.waiters.is_empty() { None } else { Some(entry) };
        let job = jobs.entries.into_iter().find(|state| state.job.run.name == *name);
        Ok(NameDetails { parked: client.parked(&lock).await?, reservations, lock, forced, dead, semaphore, job })
    }

    fn has_lock(&self) -> bool {
        !self.lock.holders.is_empty() || !self.lock.waiters.is_empty() || !self.forced.is_empty()
    }

    pub(super) fn is_unused(&self) -> bool {
        !self.has_lock() && self.semaphore.is_none() && self.job.is_none()
    }

    /// Returns a paragraph each for the lock, the semaphore, the reservations and the job with this name.
    pub(super) fn text(&self, layout: Layout) -> String {
        let mut paragraphs = Vec::new();
        // A free lock is left out if the name belongs to a semaphore.
        if self.has_lock() || self.semaphore.is_none() {
            let mut lock = details(&self.lock, layout);
            if let Some(parked) = &self.parked {
                let sender = process(&parked.sender.client, &parked.sender.host, parked.sender.pid);
                lock += &layout.wrap(&format!("parked by {sender}; {}", deadline(parked)));
            }
            lock += &forced_holder_lines(&self.forced, layout);
            lock += &dead_sessions::text(&self.dead, layout);
            paragraphs.push(lock);
        }
        if let Some(semaphore) = &self.semaphore {
            paragraphs.push(semaphores::details(semaphore, layout));
        }
        if !self.reservations.is_empty() {
            paragraphs
                .push(self.reservations.iter().map(|reservation| layout.wrap(&summary_line(reservation))).collect());
        }
        if let Some(job) = &self.job {
            paragraphs.push(job.text(layout));
        }
        paragraphs.join("\n")
    }

    fn json(&self) -> Inspected<'_> {
        Inspected {
            entry: LockJson::from(&self.lock),
            parked: self.parked.as_ref(),
            reservations: self.reservations.iter().map(ReservationJson::from).collect(),
            forced: &self.forced,
            kept: &self.dead,
            semaphore: self.semaphore.as_ref().map(SemaphoreJson::from),
            mark: self.job.as_ref().and_then(|state| state.mark.as_ref()).map(MarkJson::from),
            job: self.job.as_ref().map(JobState::json),
        }
    }
}

/// What `inspect --json` prints: the entry, plus any other keys that are not empty.
#[derive(Serialize)]
struct Inspected<'a> {
    #[serde(flatten)]
    entry: LockJson<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    parked: Option<&'a ParkedLock>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    reservations: Vec<ReservationJson<'a>>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    forced: &'a [ForcedGrant],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    kept: &'a [RetainedLocks],
    #[serde(skip_serializing_if = "Option::is_none")]
    semaphore: Option<SemaphoreJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mark: Option<MarkJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<JobJson<'a>>,
}

/// A line for each former holder that was forced to release the lock and has not confirmed it yet. The lock is blocked
/// until it does.
fn forced_holder_lines(forced: &[ForcedGrant], layout: Layout) -> String {
    let line = |forced: &ForcedGrant| {
        let left = readable_ms(forced.withheld_ms.unwrap_or(0));
        layout.wrap(&format!(
            "blocked: the lock was force-released, but session {} has not acknowledged that yet; it will be free in \
             {left} at the latest",
            forced.session
        ))
    };
    forced.iter().map(line).collect()
}

/// Returns a line for each holder, then for each waiter in queue order, and then for each holder's value.
fn details(entry: &WatchedLock, layout: Layout) -> String {
    if entry.holders.is_empty() && entry.waiters.is_empty() {
        return format!("{} is free\n", lock_name(entry.name.as_str()));
    }
    use Align::{Left, Right};
    let mut table = Table::new(&[
        ("STATE", Left),
        ("MODE", Left),
        ("CLIENT", Left),
        ("PID", Right),
        ("SESSION", Right),
        ("TOKEN", Right),
        ("FOR", Right),
    ]);
    let mut row = |state: String, mode: Mode, who: (&str, &str, u32, SessionId), token: String, since_ms: u64| {
        let (client, host, pid, session) = who;
        let numbers = [pid.to_string(), session.to_string(), token, age(since_ms)];
        table.row([state, mode.to_string(), client_on_host(client, host)].into_iter().chain(numbers));
    };
    for it in entry.holders.iter().map(|held| &held.holder) {
        row("holds".to_owned(), it.mode, (&it.client, &it.host, it.pid, it.session), it.token.to_string(), it.since_ms);
    }
    for (index, it) in entry.waiters.iter().enumerate() {
        let state = format!("waits, {}", index + 1);
        row(state, it.mode, (&it.client, &it.host, it.pid, it.session), String::new(), it.since_ms);
    }

    let mut text = table.render(layout);
    // The cluster lists at most this many waiters.
    if entry.waiters.len() >= WAITERS_MAX {
        text += "and possibly more waiters\n";
    }
    for WatchedHolder { holder, value } in &entry.holders {
        if let Some(value) = value {
            text += &layout.wrap(&format!("value published by session {}: {}", holder.session, quoted(value.as_str())));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use lock_client::LockValue;

    use super::*;
    use crate::cluster::lock_pages::examples::{self, holder, waiter};

    fn entry(name: &str) -> WatchedLock {
        examples::entry(name, &[holder(3), holder(5)], &[waiter(4)]).into()
    }

    fn free(name: &str) -> WatchedLock {
        examples::entry(name, &[], &[]).into()
    }

    fn table(entries: &[WatchedLock], is_wide: bool) -> String {
        let mut table = LockTable::new(is_wide);
        for entry in entries {
            table.row(entry);
        }
        table.table.render(Layout::default())
    }

    fn cells(line: &str) -> Vec<&str> {
        line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect()
    }

    #[test]
    fn a_lock_is_one_line_with_its_first_holder() {
        let text = table(&[entry("a")], false);
        let line = text.lines().nth(1).expect("below the header");
        assert_eq!(cells(line), ["a", "shared", "indexer-7 on db1 +1 more", "1m 1s", "1"]);
        let text = table(&[entry("a")], true);
        let line = text.lines().nth(1).expect("below the header");
        assert_eq!(cells(line)[5..], ["db1", "42", "3", "17"]);
        assert_eq!(client_on_host("me@db1/lockctl", "db1"), "me@db1/lockctl");
    }

    #[test]
    fn names_that_differ_only_in_whitespace_look_different() {
        let text = table(&[entry("a b"), entry("a  b"), entry("注文")], false);
        assert!(text.contains("'a b' ") && text.contains("'a  b' ") && text.contains("注文 "), "{text}");
        assert_eq!(details(&free("a  b"), Layout::default()), "'a  b' is free\n");
    }

    #[test]
    fn the_details_have_a_line_for_each_holder_and_waiter() {
        let lines: Vec<String> = details(&entry("a"), Layout::default()).lines().map(str::to_owned).collect();
        assert_eq!(lines.len(), 4);
        assert!(lines[1].starts_with("holds") && lines[1].ends_with("17  1m 1s"), "{lines:?}");
        assert!(lines[3].starts_with("waits, 1  exclusive  web") && lines[3].ends_with("-  1.5 s"), "{lines:?}");
        assert_eq!(details(&free("x"), Layout::default()), "x is free\n");
    }

    #[test]
    fn a_queue_that_is_longer_than_the_list_is_marked() {
        let mut entry = entry("a");
        entry.waiters = vec![entry.waiters[0].clone(); WAITERS_MAX];
        assert_eq!(waiters(&entry), "1000+");
        assert!(details(&entry, Layout::default()).ends_with("\nand possibly more waiters\n"));
    }

    #[test]
    fn a_blocked_lock_is_explained_and_otherwise_the_json_matches_the_entry() {
        let forced = [ForcedGrant { session: SessionId(3), withheld_ms: Some(1_500) }];
        let line = "blocked: the lock was force-released, but session 3 has not acknowledged that yet; it will be \
                    free in 1.5 s at the latest\n";
        assert_eq!(
            (forced_holder_lines(&forced, Layout::default()).as_str(), forced_holder_lines(&[], Layout::default())),
            (line, "".into())
        );
        let json = |forced| {
            serde_json::to_string(&Inspected {
                entry: (&entry("a")).into(),
                forced,
                parked: None,
                reservations: Vec::new(),
                kept: &[],
                semaphore: None,
                mark: None,
                job: None,
            })
            .expect("plain data")
        };
        assert_eq!(json(&[]), serde_json::to_string(&LockJson::from(&entry("a"))).expect("plain data"));
        assert!(json(&forced).ends_with(r#","forced":[{"session":3,"withheld_ms":1500}]}"#));
    }

    #[test]
    fn the_json_has_exactly_the_promised_keys() {
        let json = serde_json::to_string(&LockJson::from(&entry("a"))).expect("plain data");
        assert!(json.starts_with(concat!(
            r#"{"name":"a","holders":[{"session":3,"client":"indexer-7","host":"db1","pid":42,"mode":"shared","token":17,"#,
            r#""since_ms":61000},"#
        )));
        let waiters =
            r#""waiters":[{"session":4,"client":"web","host":"db2","pid":9,"mode":"exclusive","since_ms":1500}]}"#;
        assert!(json.ends_with(waiters));
        let mut entry = entry("a");
        entry.holders[0].value = Some(LockValue::new("10.0.0.7:80\n").expect("a value"));
        let json = serde_json::to_string(&LockJson::from(&entry)).expect("plain data");
        assert!(json.contains(r#""since_ms":61000,"value":"10.0.0.7:80\n"},{"session":5"#), "{json}");
        let text = details(&entry, Layout::default());
        assert!(text.ends_with("\nvalue published by session 3: $'10.0.0.7:80\\x0a'\n"), "{text}");
    }
}
