//! `lockctl force-release`: takes a lock or a permit away from its holder.

use std::time::Duration;

use futures::TryFutureExt;
use lock_client::reservation::Reservation;
use lock_client::{FencingToken, ForceRelease, ForcedGrant, LockName, Operator, QueryError};
use serde::Serialize;
use wire::readable;

use crate::cluster::change::Change;
use crate::cluster::session::operator;
use crate::options::arguments::{self, Common};
use crate::output::failure::{Failure, exit};
use crate::output::table::Layout;
use crate::output::text::{lock_name, quoted, shell_argument};
use crate::output::{layout, print, print_json, say};

/// What `force-release --json` prints.
#[derive(Serialize)]
struct Report<'a> {
    name: &'a LockName,
    token: FencingToken,
    ended: &'a [ForcedGrant],
}

/// `lockctl force-release`: ends the grants with the given name and token, and prints them. Fails if there are none.
pub(crate) async fn release(options: &arguments::ForceRelease, common: &Common) -> Result<u8, Failure> {
    let arguments::ForceRelease { name, token, now, without_recovery } = options;
    let token = FencingToken(*token);
    let now = *now;
    let client = operator(common).await?;
    // The release can end a reservation, so read the reservations first. They are only needed for notes, so ignore
    // errors.
    let reservations = client.reservations_of(name).await.unwrap_or_default();

    let change = Change::of_lock("forced release", name);
    let ended = if *without_recovery {
        // This frees a lock that a dead session is retaining until its recovery or lock delay is over.
        change.make(client.force_kept(name.as_str(), token)).await?
    } else {
        change.make(force(&client, ForceRelease { name: name.clone(), token, now }).map_err(failure)).await?
    };

    // Return an output error last, so that it cannot hide a failure or a warning.
    let printed = if common.json {
        print_json(&Report { name, token, ended: &ended })
    } else {
        print(&text(name, &ended, layout(false)))
    };
    if ended.is_empty() {
        let who = if *without_recovery { "no dead session holds" } else { "no session holds" };
        let argument = shell_argument(name.as_str());
        let name = quoted(name.as_str());
        let line = format!(
            "{who} {name} with token {token}; run 'lockctl inspect {argument}' to see the current holder and token"
        );
        return Err(change.not_found(&line));
    }
    explain_consequences(options, &ended, &reservations);
    printed.map(|()| exit::OK)
}

/// Explains the consequences of the `ended` grants on standard error. There must be at least one.
///
/// A reservation holds a lock without a process, in a session that has the reservation's id. It can lend the lock to
/// another session, its borrower.
fn explain_consequences(options: &arguments::ForceRelease, ended: &[ForcedGrant], reservations: &[Reservation]) {
    // Several grants only end together for a shared lock, and a reservation never holds its lock in shared mode.
    let first = ended[0];
    if let Some(lender) = reservations.iter().find(|reservation| reservation.borrower == Some(first.session)) {
        say(&format!(
            "the lock was borrowed from a reservation, so it remains reserved; to end the reservation too, run \
             'lockctl end-session {}'",
            lender.id
        ));
    }

    let was_reservation = reservations.iter().any(|reservation| reservation.id == first.session);
    if was_reservation {
        // The HTTP service guarantees a reservation's holder that it may keep working for `valid_ms`. `withheld_ms` is
        // set if the lock stays blocked until that guarantee expires.
        let wait = if first.withheld_ms.is_some() {
            ", so the lock stays blocked until the time guaranteed to that holder runs out; --now frees it \
             immediately, but the holder may still be using it"
        } else {
            ""
        };
        say(&format!("the reservation's holder is not notified of the release{wait}"));
    } else if options.without_recovery {
        say("the lock was freed without recovery, so any work that the dead session left unfinished may be lost");
    } else if ended.iter().any(|grant| may_overlap_next_holder(grant, options.token)) {
        say("the previous holder may keep using the lock until its lease expires; until then, only fencing tokens \
                protect your data");
    }
}

/// Whether the lock is freed immediately, even though a process may still be using the ended grant.
fn may_overlap_next_holder(grant: &ForcedGrant, token: u64) -> bool {
    // No process uses a parked lock, whose session id is the same as its token.
    let was_parked = grant.session.0 == token;
    grant.withheld_ms.is_none() && !was_parked
}

/// Ends the lock grants with this token or, failing that, the permit.
///
/// A token is an op number, and no op both grants a lock and requests a permit, so at most one of the two has this
/// token.
async fn force(client: &Operator, force: ForceRelease) -> Result<Vec<ForcedGrant>, QueryError> {
    let ended = client.force_release(force.clone()).await?;
    if !ended.is_empty() {
        return Ok(ended);
    }
    client.force_permit(force).await
}

/// Leaves the usual advice to run `lockctl status` out of a rejection, which is about the holder and includes its own
/// remedy.
fn failure(error: QueryError) -> Failure {
    match error {
        QueryError::Refused(_) => Failure::new(exit::UNAVAILABLE, error),
        _ => error.into(),
    }
}

/// A line for each session that lost the lock.
fn text(name: &LockName, ended: &[ForcedGrant], layout: Layout) -> String {
    let line = |ended: &ForcedGrant| {
        let free = match ended.withheld_ms {
            Some(ms) => {
                format!(
                    "it will be free once that session acknowledges the release, or in {} at the latest",
                    readable(Duration::from_millis(ms))
                )
            }
            None => "it is now free".to_owned(),
        };
        layout.wrap(&format!("{}: revoked from session {}; {free}", lock_name(name.as_str()), ended.session))
    };
    ended.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use lock_client::SessionId;

    use super::*;

    #[test]
    fn a_rejection_ends_with_its_own_remedy() {
        let refusal = failure(QueryError::Refused("run 'lockctl end-session 3' instead".into()));
        assert!(refusal.exit_status == 69 && refusal.line.ends_with("instead"), "{refusal:?}");
        assert!(failure(QueryError::Closed).line.contains("'lockctl status'"));
    }

    #[test]
    fn each_session_that_lost_the_lock_has_a_line_that_says_when_the_lock_is_free() {
        let name = LockName::new("a").expect("a name");
        let ended = |withheld_ms| ForcedGrant { session: SessionId(3), withheld_ms };
        assert_eq!(
            text(&name, &[ended(Some(2_200)), ended(None)], Layout::default()),
            "a: revoked from session 3; it will be free once that session acknowledges the release, or in 2.2 s at \
             the latest\na: revoked from session 3; it is now free\n"
        );
        let report = Report { name: &name, token: FencingToken(7), ended: &[ended(Some(1))] };
        let json = serde_json::to_string(&report).expect("plain data");
        assert_eq!(json, r#"{"name":"a","token":7,"ended":[{"session":3,"withheld_ms":1}]}"#);
    }
}
