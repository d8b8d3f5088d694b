//! Formats a reservation as text and as JSON.

use lock_client::reservation::Reservation;
use lock_client::{FencingToken, LockName, SessionId};
use serde::Serialize;

use crate::output::text::{lock_name, quoted, readable_ms};

/// A reservation in JSON output. Scripts rely on these keys being stable.
#[derive(Debug, Serialize)]
pub(crate) struct ReservationJson<'a> {
    id: SessionId,
    kind: &'static str,
    name: &'a LockName,
    holder: &'a str,
    identity: &'a str,
    note: &'a str,
    token: Option<FencingToken>,
    borrower: Option<SessionId>,
    since_ms: u64,
    left_ms: Option<u64>,
    forced: bool,
    #[serde(flatten)]
    permit: Option<PermitJson>,
}

#[derive(Debug, Serialize)]
struct PermitJson {
    limit: u32,
    weight: u32,
    slot: Option<u32>,
}

impl<'a> From<&'a Reservation> for ReservationJson<'a> {
    fn from(reservation: &'a Reservation) -> Self {
        let Reservation { name, holder, identity, note, .. } = reservation;
        let Reservation { id, permit, slot, token, borrower, since_ms, left_ms, is_forced: forced, .. } = *reservation;
        let kind = if permit.is_some() { "semaphore" } else { "lock" };
        let permit = permit.map(|size| PermitJson { limit: size.limit(), weight: size.weight(), slot });
        ReservationJson { id, kind, name, holder, identity, note, token, borrower, since_ms, left_ms, forced, permit }
    }
}

/// "staging", or "a permit of reboot".
pub(crate) fn subject(reservation: &Reservation) -> String {
    format!("{}{}", reservation.permit.map_or("", |_| "a permit of "), lock_name(reservation.name.as_str()))
}

/// "2 days 23 h left", or "never expires".
fn remaining(reservation: &Reservation) -> String {
    reservation.left_ms.map_or_else(|| "never expires".to_owned(), |ms| format!("{} left", readable_ms(ms)))
}

/// "reserved by alice 5 min 3 s ago, 2 days 23 h left, note 'release test'".
pub(crate) fn describe(reservation: &Reservation) -> String {
    let Reservation { holder, identity, note, borrower, since_ms, promised_ms, is_forced, .. } = reservation;
    let parts = [
        Some(format!("reserved by {} {} ago", lock_name(holder), readable_ms(*since_ms))),
        Some(remaining(reservation)),
        (!note.is_empty()).then(|| format!("note {}", quoted(note))),
        (!identity.is_empty()).then(|| format!("identity {}", lock_name(identity))),
        borrower.map(|session| format!("borrowed by session {session}")),
        (*promised_ms > 0).then(|| format!("guaranteed for another {}", readable_ms(*promised_ms))),
        is_forced.then(|| "ended by an operator".to_owned()),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// "'staging' (reserved by alice ..., id 7)", for use inside a message.
pub(crate) fn summary(reservation: &Reservation) -> String {
    let permit = reservation.permit.map_or("", |_| "a permit of ");
    format!("{permit}{} ({}, id {})", quoted(reservation.name.as_str()), describe(reservation), reservation.id)
}

/// "staging: reserved by alice ... (id 7)".
pub(crate) fn summary_line(reservation: &Reservation) -> String {
    format!("{}: {} (id {})", subject(reservation), describe(reservation), reservation.id)
}
