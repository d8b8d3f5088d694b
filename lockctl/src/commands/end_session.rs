//! `lockctl end-session`: ends sessions of other clients.

use std::collections::BTreeSet;

use futures::{StreamExt, stream};
use lock_client::{Evicted, Operator, OwnedSession, QueryError, SessionId};
use serde::Serialize;

use crate::cluster::session::operator;
use crate::options::arguments::Common;
use crate::options::operating::EndSession;
use crate::output::failure::{Failure, exit};
use crate::output::reservation::sentence;
use crate::output::table::Layout;
use crate::output::text::{age, count, quoted};
use crate::output::{layout, print, print_json, say};

/// Most requests under way. They can share one flush of the log.
const REQUESTS_MAX: usize = 64;
/// Most sessions that have a line of their own. JSON has all.
const LINES_MAX: usize = 20;

/// What `end-session --json` prints. The keys are promised to programs.
#[derive(Default, Serialize)]
struct Report {
    ended: Vec<Ended>,
    not_found: Vec<SessionId>,
    /// Sessions of parked locks, which were skipped.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    parked: Vec<SessionId>,
}

#[derive(Serialize)]
struct Ended {
    session: SessionId,
    /// Time for which its locks and permits stay taken, as for `force-release`.
    withheld_ms: Option<u64>,
}

/// `lockctl end-session`.
pub(crate) async fn end(options: &EndSession, common: &Common) -> Result<u8, Failure> {
    let client = operator(common).await?;
    let mut sessions: BTreeSet<SessionId> = match &options.identity {
        Some(identity) => {
            let is_wanted = |it: &OwnedSession| it.identity == *identity && it.entry.lease_left_ms.is_some();
            client.owned_sessions().await?.into_iter().filter(is_wanted).map(|it| it.entry.session).collect()
        }
        None => options.sessions.iter().copied().map(SessionId).collect(),
    };
    let mut report = Report::default();
    if !options.parked {
        report.parked = parking_sessions(&client).await?.into_iter().filter(|it| sessions.remove(it)).collect();
    }
    let mut reserved =
        if options.identity.is_none() { client.reservations("").await.unwrap_or_default() } else { vec![] };
    let done = report.end_all(&client, sessions, options.now).await;
    let printed = match common.json {
        _ if done.is_err() && report.ended.is_empty() => Ok(()),
        true => print_json(&report),
        false => print(&report.text(layout(false))),
    };
    if options.now && !report.ended.is_empty() {
        say("an old holder may still use its locks until its lease ends: only fencing tokens protect the data");
    }
    reserved.retain(|it| report.ended.iter().any(|ended| ended.session == it.id));
    reserved.iter().for_each(|it| say(&format!("that was the reservation of {}", sentence(it))));
    if report.ended.len() > reserved.len() {
        let identity = options.identity.as_deref().map_or_else(|| "their identity".to_owned(), quoted);
        say(&format!(
            "clients that still run open new sessions, and wait again: stop their processes, or set \
             'quota = {{ sessions = 0 }}' in the access rule of {identity} on all members, and then end the sessions again"
        ));
    }
    done?;
    let skipped = format!("skipped {}; --parked frees them", count(report.parked.len() as u64, "parked lock"));
    let has_only_parked = !report.parked.is_empty() && report.ended.is_empty() && report.not_found.is_empty();
    if !report.parked.is_empty() && !has_only_parked {
        say(&skipped);
    }
    let missing = match (&options.identity, &report.not_found[..]) {
        _ if has_only_parked => skipped,
        (Some(identity), []) if report.ended.is_empty() => {
            format!("{} has no live session; 'lockctl usage' lists the identities, which need TLS", quoted(identity))
        }
        (None, [first, others @ ..]) => {
            let others = if others.is_empty() { "is".to_owned() } else { format!("and {} more are", others.len()) };
            format!("session {first} {others} not live; 'lockctl sessions --all' lists the sessions")
        }
        _ => return printed.map(|()| exit::OK),
    };
    Err(Failure::new(exit::NOT_HELD, missing))
}

async fn parking_sessions(client: &Operator) -> Result<Vec<SessionId>, QueryError> {
    match client.parked_locks("").await {
        Ok(parked) => Ok(parked.into_iter().map(|lock| lock.session).collect()),
        Err(error) if error.is_unsupported() => Ok(Vec::new()),
        // The right to end sessions does not include the right to list them.
        Err(QueryError::Denied(_)) => {
            say("the access rules do not allow list for all names, so parked locks are not skipped");
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

impl Report {
    /// After an error, the report has the answers before it.
    async fn end_all(&mut self, client: &Operator, sessions: BTreeSet<SessionId>, now: bool) -> Result<(), QueryError> {
        let end = |session| async move { (session, client.end_session(session, now).await) };
        let mut answers = stream::iter(sessions).map(end).buffered(REQUESTS_MAX);
        while let Some((session, answer)) = answers.next().await {
            match answer? {
                Evicted::NotFound => self.not_found.push(session),
                Evicted::Ended => self.ended.push(Ended { session, withheld_ms: None }),
                Evicted::Ending { lease_left_ms } => {
                    self.ended.push(Ended { session, withheld_ms: Some(lease_left_ms) })
                }
            }
        }
        Ok(())
    }

    fn text(&self, layout: Layout) -> String {
        let line = |what: String, withheld_ms: Option<u64>| {
            let taken =
                withheld_ms.map(|ms| format!("; locks and permits stay taken until the lease ends in {}", age(ms)));
            layout.wrap(&format!("ended {what}{}", taken.unwrap_or_default()))
        };
        if self.ended.len() > LINES_MAX {
            let longest = self.ended.iter().filter_map(|ended| ended.withheld_ms).max();
            return line(count(self.ended.len() as u64, "session"), longest);
        }
        self.ended.iter().map(|ended| line(format!("session {}", ended.session), ended.withheld_ms)).collect()
    }
}
