//! Warnings about a reservation that may fail to block the clients it is meant to block.

use lock_client::Operator;
use lock_client::reservation::Reservation;

use crate::cluster::users;
use crate::output::reservation::summary_line;
use crate::output::text::{process, quoted};

/// Returns a warning if the name may be meant as a pattern. This is not an error, because names derived from URLs
/// contain `?` too.
pub(super) fn wildcard_warning(reservation: &Reservation) -> Option<String> {
    let name = reservation.name.as_str();
    if !name.contains('?') {
        return None;
    }
    Some(format!(
        "lock names do not support wildcards, so this reservation blocks only the exact name {}; reserve each name \
         separately",
        quoted(name)
    ))
}

/// Returns a warning if the reservation is for a lock but a client uses the semaphore of the same name, or vice versa.
/// The reservation already exists, so a failed listing just omits the warning.
pub(super) async fn kind_mismatch_warning(operator: &Operator, reservation: &Reservation) -> Option<String> {
    let name = &reservation.name;
    let users = match reservation.permit {
        Some(_) => users::of_lock(operator, name).await,
        None => users::semaphore_users(operator, name).await,
    };
    let user = users.ok()?.into_iter().next()?;

    let reserved = operator.reservations_of(name).await.unwrap_or_default();
    if let Some(other) = reserved.iter().find(|other| other.id == user.session) {
        return Some(format!(
            "reservations with and without --limit do not exclude each other; {}",
            summary_line(other)
        ));
    }
    let (how, remedy) = match user.permit.map(|size| size.limit()) {
        Some(limit) => (format!("with --limit {limit}"), format!("with --limit {limit} --weight {limit}")),
        None => ("without --limit".to_owned(), "without --limit".to_owned()),
    };
    Some(format!(
        "this reservation does not block {}, which uses {} {how}, because locks and semaphores do not exclude each \
         other; to block that client, reserve the name {remedy}",
        process(&user.client, &user.host, user.pid),
        quoted(name.as_str())
    ))
}
