//! Waits for a lock or permit in an ordinary session, and turns its grant into a reservation.

use lock_client::LockClient;
use lock_client::reservation::{ReservationAnswer, Reserved, Take};

use crate::cluster::lock_request::{LockRequest, acquire_holds, in_session};
use crate::cluster::session::{NotAcquired, client_name, close};
use crate::cluster::waiting::WaitProgress;
use crate::cluster::{reservation_warnings, waiting_takes};
use crate::options::arguments::Common;
use crate::output::failure::{Failure, exit};
use crate::output::say;

/// `request` must ask for the same locks or permit as `take`.
pub(crate) async fn reserve(
    take: &Take,
    request: &LockRequest<'_>,
    common: &Common,
    interrupted: impl AsyncFnMut() -> Failure,
) -> Result<Box<Reserved>, Failure> {
    // `unreserve` finds the waiting request by this name.
    let session_name = waiting_takes::name_prefix(&take.holder) + &client_name(common);
    let common = &Common { client_name: Some(session_name), ..common.clone() };
    let attempt = async |client: &LockClient, waiting: &WaitProgress<'_>| {
        let failure = match client.reserve_after(take, acquire_holds(client, request, common, waiting)).await?.0 {
            ReservationAnswer::Reserved(reserved) => return Ok(reserved),
            ReservationAnswer::LimitReached(limit) => Failure::new(exit::UNAVAILABLE, limit),
            ReservationAnswer::Gone => Failure::new(
                exit::LOST,
                "while this request was waiting, another request for the same holder made the reservation, which has \
                 since been released; try again if you still need it",
            ),
            _ => {
                // An operator has taken the grant away, but the client may still have it cached.
                close(client).await;
                return Err(NotAcquired::SessionEnded);
            }
        };
        Err(NotAcquired::Failed(failure))
    };
    let (client, reserved, _) = in_session(request, common, interrupted, attempt).await?;
    if let Some(warning) = reservation_warnings::wildcard_warning(&reserved.reservation) {
        say(&warning);
    }
    if let Some(warning) = reservation_warnings::kind_mismatch_warning(&client.operator(), &reserved.reservation).await
    {
        say(&warning);
    }
    close(&client).await;
    Ok(reserved)
}
