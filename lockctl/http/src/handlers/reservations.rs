//! Handlers for reservation requests.

use std::time::Duration;

use futures::future::join_all;
use hyper::StatusCode;
use lock_client::reservation::{RESERVED_BY, Reservation, ReservationAnswer, ReservationCall, Reserved, Take};
use lock_client::{LockName, QueryError, SessionId, lease_margin};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::Api;
use super::observers::unexpected_response;
use crate::answers::{HttpAnswer, Problem, bad_request, json_answer, ok};
use crate::changes::Change;
use crate::listed::{self, ListedLock, ListedPermit};
use crate::requests::{Input, Page};
use crate::routes::ReservationRoute;
use crate::sessions::Refusal;

/// Timeout for looking up details that are only informational.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of names per response whose reservations the service looks up.
const DETAILS_MAX: usize = 100;

impl Api {
    pub(super) async fn reservation(&self, route: ReservationRoute, input: Input<'_>) -> Result<HttpAnswer, Problem> {
        let cluster = &self.service.cluster;
        let answer = match route {
            ReservationRoute::Take => {
                let (take, wait) = input.take().map_err(bad_request)?;
                match self.service.reserve(&take, wait).await.map_err(Problem::from_change_refusal)? {
                    ReservationAnswer::InUse { .. } => return Ok(self.in_use(&take).await),
                    answer => answer,
                }
            }
            ReservationRoute::Extend => {
                let (id, term) = input.extension().map_err(bad_request)?;
                let call = ReservationCall::Extend { id, term };
                Change::EXTEND.send(cluster, |it| async move { it.reservation_call(call).await }).await?
            }
            ReservationRoute::Free => {
                let id = input.reservation_id().map_err(bad_request)?;
                let call = ReservationCall::Free { id };
                Change::UNRESERVE.send(cluster, |it| async move { it.reservation_call(call).await }).await?
            }
            ReservationRoute::List => return self.reservations(input.reservations_page().map_err(bad_request)?).await,
        };
        match answer {
            ReservationAnswer::Reserved(reserved) => Ok(guarantee_answer(&reserved)),
            // A call that is retried after a failover finds nothing, so the response does not say what was found.
            ReservationAnswer::Found(_) => ok(&json!({})),
            ReservationAnswer::Gone => {
                Err(Problem::new(StatusCode::GONE, "the reservation has ended; stop any work that depends on it"))
            }
            ReservationAnswer::LimitReached(limit) => Err(Refusal::Limit(limit).into()),
            ReservationAnswer::InUse { .. } | ReservationAnswer::Recorded => Err(unexpected_response()),
        }
    }

    async fn reservations(&self, (page, after_id): (Page, SessionId)) -> Result<HttpAnswer, Problem> {
        let Page { names, after, limit } = page;
        let reader = self.service.cluster.reader()?;
        let page = reader.reservations_page(names.prefix(), after.map(|name| (name, after_id))).await?;
        let found: Vec<_> = page.entries.iter().filter(|it| names.admits(&it.name)).collect();
        let more = found.len() > limit || page.more && found.len() == page.entries.len();
        ok(
            &json!({ "reservations": found.into_iter().take(limit).map(listed::reservation).collect::<Vec<_>>(), "more": more }),
        )
    }

    /// Both lists are empty if the service cannot list the name.
    async fn in_use(&self, take: &Take) -> HttpAnswer {
        let name = &take.names[0];
        let (holders, mut found) =
            tokio::join!(timeout(DETAILS_TIMEOUT, self.holders(take)), self.reservations_of(name));
        found.retain(|it| it.permit.is_some() == take.permit.is_some());
        let error = match (found.first(), take.permit) {
            (_, Some(_)) => format!("the semaphore '{name}' does not have enough free permits"),
            (Some(other), None) => format!("'{name}' is {RESERVED_BY}{}", other.holder),
            (None, None) => format!("'{name}' is in use"),
        };
        let holders = holders.ok().and_then(Result::ok).unwrap_or_default();
        let found: Vec<_> = found.iter().map(listed::reservation).collect();
        json_answer(StatusCode::CONFLICT, &json!({ "error": error, "holders": holders, "reservations": found }))
    }

    async fn holders(&self, take: &Take) -> Result<Vec<Value>, QueryError> {
        let cluster = &self.service.cluster;
        let name = &take.names[0];
        if take.permit.is_some() {
            let holders = cluster.reader()?.inspect_semaphore(name.as_str()).await?.holders;
            return Ok(holders.into_iter().map(|permit| json!(ListedPermit::from(permit))).collect());
        }
        let (locks, _) = cluster.reader()?.values_page(name.as_str(), None, 1).await?;
        let locks = locks.into_iter().filter(|lock| lock.name == *name);
        let holders = locks.flat_map(|lock| ListedLock::new(lock, |session| cluster.is_caller(session)).into_holders());
        Ok(holders.map(|holder| json!(holder)).collect())
    }

    /// Adds a `reservation` field to each holder in a chain that is a reservation. Queries the cluster for at most
    /// [`DETAILS_MAX`] names, all concurrently.
    pub(super) async fn with_reservations(&self, mut answer: Value) -> Value {
        let Some(entries) = answer["chain"].as_array_mut() else { return answer };
        let mut lookups = Vec::new();
        for entry in entries {
            let Some(Ok(name)) = entry["name"].as_str().map(LockName::new) else { continue };
            let Some(Value::Array(holders)) = entry.get_mut("holders") else { continue };
            if holders.iter().any(is_named_like_reservation) && lookups.len() < DETAILS_MAX {
                lookups.push(self.add_reservations(name, holders));
            }
        }
        join_all(lookups).await;
        answer
    }

    /// Adds each reservation on this name to its entry in `holders`. Any client can pick a name that looks like a
    /// reservation's, so we match by id.
    async fn add_reservations(&self, name: LockName, holders: &mut [Value]) {
        for reservation in self.reservations_of(&name).await {
            if let Some(holder) = holders.iter_mut().find(|holder| holder["session"] == reservation.id.0) {
                holder["reservation"] = listed::reservation(&reservation);
            }
        }
    }

    /// Returns an empty list on failure.
    async fn reservations_of(&self, name: &LockName) -> Vec<Reservation> {
        let read = async { self.service.cluster.reader()?.reservations_of(name).await };
        timeout(DETAILS_TIMEOUT, read).await.ok().and_then(Result::ok).unwrap_or_default()
    }
}

/// Whether a holder's client name has the form that the cluster uses for reservations.
fn is_named_like_reservation(holder: &Value) -> bool {
    holder["client"].as_str().is_some_and(|name| name.starts_with(RESERVED_BY))
}

/// The status is only 200 if there is a guarantee, so a caller that checks just the status never proceeds without one.
fn guarantee_answer(Reserved { reservation, promise_ms, .. }: &Reserved) -> HttpAnswer {
    let mut answer = listed::reservation(reservation);
    let (Some(token), Some(guarantee)) = (reservation.token, promise_ms.map(Duration::from_millis)) else {
        let cause = if reservation.token.is_none() {
            "'lockctl run --as' is using the lock"
        } else {
            "another client is taking over the lock"
        };
        answer["error"] = json!(format!(
            "the reservation was extended, but {cause}; do not start any work until an extension returns status 200"
        ));
        return json_answer(StatusCode::LOCKED, &answer);
    };
    answer["token"] = json!(token);
    answer["valid_ms"] = json!(guarantee.saturating_sub(lease_margin(guarantee)).as_millis());
    json_answer(StatusCode::OK, &answer)
}
