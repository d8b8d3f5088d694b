//! `lockctl end-session`: ends other clients' sessions.
//!
//! Two kinds of session have no process behind them. A *reservation* holds a lock or permit for a named holder, and
//! shares its id with its session. A *parked* lock has its own session between being transferred and being claimed.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::future::ready;

use futures::{StreamExt, stream};
use lock_client::reservation::Reservation;
use lock_client::{Evicted, Operator, OwnedSession, QueryError, SessionId};
use serde::Serialize;

use crate::cluster::change::Change;
use crate::cluster::session::operator;
use crate::options::arguments::Common;
use crate::options::operating::EndSession;
use crate::output::failure::{Failure, exit};
use crate::output::reservation::summary;
use crate::output::table::Layout;
use crate::output::text::{count, quoted, readable_ms};
use crate::output::{layout, print, print_json, say};

/// Maximum number of requests in flight. They can share one log flush.
const REQUESTS_MAX: usize = 64;
/// Maximum number of sessions that get their own line. JSON output includes all of them.
const LINES_MAX: usize = 20;

/// What `end-session --json` prints. Scripts rely on these keys being stable.
#[derive(Default, Serialize)]
struct Report {
    ended: Vec<Ended>,
    not_found: Vec<SessionId>,
    /// Sessions of parked locks, which were skipped.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    parked: Vec<SessionId>,
    /// Sessions whose request got no response, and may still take effect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unknown: Vec<SessionId>,
}

#[derive(Serialize)]
struct Ended {
    session: SessionId,
    /// How long its locks and permits stay blocked, as for `force-release`.
    withheld_ms: Option<u64>,
}

/// Ends the selected sessions, and prints which ones have ended. If a request fails, the earlier ones are still
/// reported.
pub(crate) async fn end(options: &EndSession, common: &Common) -> Result<u8, Failure> {
    let client = operator(common).await?;
    let mut sessions = selected_sessions(&client, options).await?;
    let mut report = Report::default();

    // A parked lock has been transferred, and waits in a session until its recipient claims it. Ending that session
    // would free the lock before the claim, so it requires `--parked`.
    if !options.parked {
        for session in parked_lock_sessions(&client).await? {
            let was_selected = sessions.remove(&session);
            if was_selected {
                report.parked.push(session);
            }
        }
    }

    // A session id on the command line can be that of a reservation, whereas `--identity` never selects one. We read
    // all reservations (the empty prefix) before ending any. They are only needed for a note to the operator, so ignore
    // errors.
    let reservations =
        if options.identity.is_none() { client.reservations("").await.unwrap_or_default() } else { vec![] };

    let what = match sessions.first() {
        Some(only) if sessions.len() == 1 => format!("the request to end session {only}"),
        _ => format!("the request to end {}", count(sessions.len() as u64, "session")),
    };
    let change = Change::new(what, "lockctl sessions --all");
    let requests = report.end_all(&client, &change, sessions, options.now).await;
    // If we fail before any session has ended, print only the error and not an empty report.
    let printed = if requests.is_err() && report.ended.is_empty() && report.unknown.is_empty() {
        Ok(())
    } else if common.json {
        print_json(&report)
    } else {
        print(&report.text(layout(false)))
    };
    report.explain_consequences(options, reservations);

    // Check for an output error last, because a closed pipe has exit status 0 and would hide the other errors.
    requests?;
    report.check_skipped()?;
    report.check_found(options, &change)?;
    printed?;
    Ok(exit::OK)
}

/// Returns the live sessions of `--identity`, or else the sessions whose ids the operator gave.
async fn selected_sessions(client: &Operator, options: &EndSession) -> Result<BTreeSet<SessionId>, QueryError> {
    let Some(identity) = &options.identity else {
        return Ok(options.sessions.iter().copied().map(SessionId).collect());
    };
    let mut sessions = BTreeSet::new();
    for OwnedSession { identity: owner, entry, .. } in client.owned_sessions().await? {
        let is_live = entry.lease_left_ms.is_some();
        if owner == *identity && is_live {
            sessions.insert(entry.session);
        }
    }
    Ok(sessions)
}

/// Returns the sessions of all parked locks.
async fn parked_lock_sessions(client: &Operator) -> Result<Vec<SessionId>, Failure> {
    match client.parked_locks("").await {
        Ok(parked) => Ok(parked.into_iter().map(|lock| lock.session).collect()),
        // Permission to end sessions does not include permission to list them.
        Err(QueryError::Denied(_)) => Err(Failure::new(
            exit::DENIED,
            "no session was ended, because checking for pending lock transfers requires the 'list' permission on all \
             locks. Grant that permission, or pass --parked to skip the check, at the risk of cancelling a transfer \
             and freeing its lock",
        )),
        Err(error) => Err(error.into()),
    }
}

impl Report {
    /// Ends the sessions, and records the responses. After an error, it sends no more requests but waits for those in
    /// flight. With `now`, their locks and permits are freed without waiting for the lease to expire.
    async fn end_all(
        &mut self,
        client: &Operator,
        change: &Change,
        sessions: BTreeSet<SessionId>,
        now: bool,
    ) -> Result<(), Failure> {
        let has_failed = Cell::new(false);
        let end = |session| async move { (session, change.make(client.end_session(session, now)).await) };
        let sessions = stream::iter(sessions).take_while(|_| ready(!has_failed.get()));
        let mut answers = sessions.map(end).buffered(REQUESTS_MAX);
        let mut result = Ok(());
        while let Some((session, answer)) = answers.next().await {
            match answer {
                Ok(Evicted::NotFound) => self.not_found.push(session),
                Ok(Evicted::Ended) => self.ended.push(Ended { session, withheld_ms: None }),
                Ok(Evicted::Ending { lease_left_ms }) => {
                    self.ended.push(Ended { session, withheld_ms: Some(lease_left_ms) });
                }
                // A definite failure of another request must not hide this one.
                Err(unknown) if unknown.check_command.is_some() => {
                    self.unknown.push(session);
                    result = Err(unknown);
                }
                Err(failure) => result = result.and(Err(failure)),
            }
            has_failed.set(result.is_err());
        }
        result
    }

    /// Explains the consequences of ending the sessions on standard error. `reservations` were read beforehand.
    fn explain_consequences(&self, options: &EndSession, mut reservations: Vec<Reservation>) {
        if options.now && !self.ended.is_empty() {
            say("a previous holder may keep using its locks until its lease expires; until then, only fencing \
                    tokens protect your data");
        }

        reservations.retain(|reservation| self.ended.iter().any(|ended| ended.session == reservation.id));
        for reservation in &reservations {
            say(&format!("this also ended the reservation of {}", summary(reservation)));
        }

        // A reservation has no process that could open a new session.
        let has_ended_clients = self.ended.len() > reservations.len();
        if has_ended_clients {
            let identity = options.identity.as_deref().map_or_else(|| "their identity".to_owned(), quoted);
            say(&format!(
                "clients that are still running will reconnect and can acquire locks again. To keep them out, stop \
                 them, or set 'quota = {{ sessions = 0 }}' in the access rule for {identity} on all members and then \
                 end their new sessions"
            ));
        }
    }

    /// Reports the parked locks' sessions that were skipped. Fails if no other session was selected.
    fn check_skipped(&self) -> Result<(), Failure> {
        if self.parked.is_empty() {
            return Ok(());
        }
        let line = format!(
            "skipped {} (being transferred to another process); pass --parked to cancel pending transfers and free \
             their locks",
            count(self.parked.len() as u64, "parked lock")
        );
        if self.ended.is_empty() && self.not_found.is_empty() {
            return Err(Failure::new(exit::NOT_HELD, line));
        }
        say(&line);
        Ok(())
    }

    /// Fails if the identity had no live session, or if a session given on the command line was not live.
    fn check_found(&self, options: &EndSession, change: &Change) -> Result<(), Failure> {
        let line = if let Some(identity) = &options.identity {
            // A session in `not_found` was live in the listing, but has ended since.
            if !self.ended.is_empty() || !self.not_found.is_empty() {
                return Ok(());
            }
            format!(
                "identity {} has no active sessions; run 'lockctl usage' to list the identities (only clients that use \
                 TLS have one)",
                quoted(identity)
            )
        } else {
            let [first, others @ ..] = &self.not_found[..] else { return Ok(()) };
            let others = if others.is_empty() { "is".to_owned() } else { format!("and {} more are", others.len()) };
            format!("session {first} {others} not active; run 'lockctl sessions --all' to list all sessions")
        };
        Err(change.not_found(&line))
    }

    /// Returns a line for each ended session, or one line for all if there are more than [`LINES_MAX`].
    fn text(&self, layout: Layout) -> String {
        let line = |what: String, withheld_ms: Option<u64>| {
            let taken = withheld_ms
                .map(|ms| format!("; locks and permits stay held until the lease expires in {}", readable_ms(ms)));
            layout.wrap(&format!("ended {what}{}", taken.unwrap_or_default()))
        };
        if self.ended.len() > LINES_MAX {
            let longest = self.ended.iter().filter_map(|ended| ended.withheld_ms).max();
            return line(count(self.ended.len() as u64, "session"), longest);
        }
        self.ended.iter().map(|ended| line(format!("session {}", ended.session), ended.withheld_ms)).collect()
    }
}
