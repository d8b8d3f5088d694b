//! `lockctl reserve`, `unreserve` and `reservations`.
//!
//! A reservation holds a lock or permit for a named *holder*, without a process. A *take* is a reservation request,
//! which can wait in the lock's queue.
//!
//! `unreserve` finds a holder's waiting requests by their sessions in the queue. It therefore counts a killed process's
//! request until its lease expires, and may count another identity's request with the same holder name. It treats any
//! client with the holder's name and a short lease as an HTTP request. Ending such a session does not cancel the
//! request, because its caller opens a new one.

use std::time::Duration;

use lock_client::reservation::{Reservation, ReservationAnswer, ReservationCall, Reserved, Take, TakeOver, Term};
use lock_client::{LOCK_SET_MAX, LockSetError, Operator, QueryError};

use crate::cluster::change::Change;
use crate::cluster::lock_request::LockRequest;
use crate::cluster::session::{ask, operator};
use crate::cluster::users::User;
use crate::cluster::{reservation_request, waiting_takes};
use crate::options::arguments::Common;
use crate::options::locking::LockOptions;
use crate::options::reservations::{Reserve, Unreserve};
use crate::options::usage::wildcard_hint_for;
use crate::output::failure::{Failure, exit};
use crate::output::reservation::{ReservationJson, subject, summary, summary_line};
use crate::output::table::{Align, Table};
use crate::output::text::{age, count, lock_name, one_line, process, quoted};
use crate::output::{ignore_closed_pipe, layout, print, print_json, say};
use crate::process::signals::{self, Signals, with_signals};

/// Lease of the session in which `reserve` waits.
const LEASE: Duration = Duration::from_secs(15);

/// `lockctl reserve`.
pub(crate) fn reserve(options: &Reserve, common: &Common) -> Result<u8, Failure> {
    let Reserve { wait, try_only, limit, weight, .. } = *options;
    let names: Vec<_> = options.name.iter().chain(&options.any).cloned().collect();
    if names.len() > LOCK_SET_MAX {
        return Err(Failure::usage(LockSetError::TooMany(names.len())));
    }
    let how = LockOptions { wait, try_only, limit, weight, lease: LEASE, ..LockOptions::default() };
    let request = LockRequest { takes_any: !options.any.is_empty(), ..LockRequest::new(&names, &how)? };
    let take = Take {
        permit: request.permit,
        note: options.note.clone().unwrap_or_default(),
        take_over: match (options.take_over, options.now) {
            (false, _) => TakeOver::Never,
            (true, false) => TakeOver::AfterPromise,
            (true, true) => TakeOver::Now,
        },
        host: rustix::system::uname().nodename().to_string_lossy().into_owned(),
        pid: std::process::id(),
        ..Take::new(names.clone(), &options.holder, options.term.unwrap_or(Term::Forever))
    };
    take.check().map_err(Failure::usage)?;
    let change = match &names[..] {
        [name] => Change::of_lock("reservation", name),
        _ => Change::new("the reservation", "lockctl reservations"),
    };
    signals::block()?;
    with_signals(async |signals: &mut Signals| {
        let reserved = reservation_request::reserve(&take, &request, common, async || signals.interruption().await);
        let Reserved { reservation, replaced, .. } = *Box::pin(change.make(reserved)).await?;
        if let Some(old) = &replaced {
            say(&format!(
                "took over the reservation of {}; the previous holder will not get it back automatically",
                summary(old)
            ));
        }
        if options.note.as_ref().is_some_and(|note| *note != reservation.note) {
            say("--note was ignored, because the holder already had this reservation; the original note is kept");
        }
        if common.json {
            print_json(&ReservationJson::from(&reservation))?;
        } else {
            print(&layout(false).wrap(&summary_line(&reservation)))?;
        }
        Ok(exit::OK)
    })
}

/// `lockctl unreserve`: frees the holder's reservations on one name. It then fails if that holder still has a
/// reservation request waiting, because that request would reserve the name again.
pub(crate) async fn unreserve(options: &Unreserve, common: &Common) -> Result<u8, Failure> {
    let Unreserve { name, holder } = options;
    let client = operator(common).await?;
    // Read the waiting requests first, so that one that turns into a reservation in the meantime appears in at least
    // one of the results. An error must not prevent the release, which needs no permission.
    let takes = waiting_takes::find(&client, name, holder).await;

    // Free by id, so that a delayed call cannot end a later reservation (L41).
    let own = query_reservations(&client, ReservationCall::Find { name: name.clone(), holder: holder.clone() }).await?;
    let change = Change::of_lock("release of the reservation", name);
    let mut freed = Vec::new();
    for reservation in &own {
        freed.extend(change.make(query_reservations(&client, ReservationCall::Free { id: reservation.id })).await?);
    }
    if own.is_empty() {
        report_no_reservation(&client, options, common).await?;
    }
    ignore_closed_pipe(print_ended(&own, common))?;

    let mut takes = match takes {
        Ok(takes) => takes,
        Err(QueryError::Denied(_)) => {
            if own.is_empty() {
                say("cannot check whether the holder is still waiting for a reservation, because this client does \
                        not have the 'list' permission");
            }
            Vec::new()
        }
        Err(error) => {
            say("the holder no longer has a reservation, but lockctl could not check whether it is still waiting for \
                 one; run this command again");
            return Err(error.into());
        }
    };
    takes.retain(|take| !freed.iter().any(|reservation| is_cancelled_with(take, reservation)));
    if takes.is_empty() { Ok(exit::OK) } else { Err(still_waiting_failure(options, &takes)) }
}

/// Prints the reservations that `unreserve` has ended.
fn print_ended(ended: &[Reservation], common: &Common) -> Result<(), Failure> {
    if common.json {
        return print_json(&ended.iter().map(ReservationJson::from).collect::<Vec<_>>());
    }
    let mut text = String::new();
    for reservation in ended {
        let mut line = format!("{}: the reservation has ended", subject(reservation));
        if let Some(session) = reservation.borrower {
            line += &format!("; session {session} keeps the lock until its command exits");
        }
        text += &layout(false).wrap(&line);
    }
    print(&text)
}

/// Makes a call that returns a list of reservations.
async fn query_reservations(client: &Operator, call: ReservationCall) -> Result<Vec<Reservation>, Failure> {
    match client.reservation_call(call).await? {
        ReservationAnswer::Found(reservations) => Ok(reservations),
        _ => Err(Failure::new(
            exit::UNAVAILABLE,
            "the cluster sent an unexpected response; check that lockctl and the members run compatible versions",
        )),
    }
}

/// Reports that the holder has no reservation. Fails if another identity has one under the same holder name.
async fn report_no_reservation(client: &Operator, options: &Unreserve, common: &Common) -> Result<(), Failure> {
    let Unreserve { name, holder } = options;
    let others = client.reservations_of(name).await.unwrap_or_default();
    if let Some(other) = others.iter().find(|other| other.holder == *holder) {
        let remedy =
            format!("use that identity's certificate, or end the reservation with 'lockctl end-session {}'", other.id);
        return Err(Failure::new(
            exit::DENIED,
            format!("another identity made the reservation of {}; {remedy}", summary(other)),
        ));
    }
    let other = others.first().map(|other| format!("; {}", summary_line(other))).unwrap_or_default();
    let identity = if common.tls.is_some() { " under your TLS identity" } else { "" };
    say(&format!(
        "nothing to release: {} has no reservation for {}{identity}{other}",
        quoted(holder),
        quoted(name.as_str())
    ));
    Ok(())
}

/// Whether the cluster ended the waiting request along with the freed reservation. It treats the holder's requests for
/// the same lock or semaphore as retries, unless an operator had ended that reservation (L41).
fn is_cancelled_with(take: &User, freed: &Reservation) -> bool {
    !freed.is_forced && take.permit.is_some() == freed.permit.is_some()
}

/// No call can cancel such a request. Even after `end-session`, its caller would open a new session and wait again.
fn still_waiting_failure(Unreserve { name, holder }: &Unreserve, takes: &[User]) -> Failure {
    let mut callers = Vec::new();
    for take in takes {
        if take.client == *holder {
            // The session's process is the HTTP service, which other callers still need.
            callers.push(format!("the HTTP service on {}", one_line(&take.host)));
        } else {
            callers.push(process(&take.client, &take.host, take.pid));
        }
    }
    let line = format!(
        "{} is still waiting to reserve {}, with {} from {}; cancel each waiting 'lockctl reserve' or HTTP request, \
         then run this command again",
        quoted(holder),
        quoted(name.as_str()),
        count(takes.len() as u64, "pending request"),
        callers.join(", ")
    );
    Failure::new(exit::NOT_ACQUIRED, line)
}

/// `lockctl reservations`.
pub(crate) async fn list(prefix: &str, common: &Common) -> Result<u8, Failure> {
    let all = ask(common, async |client| client.reservations(prefix).await).await?;
    if all.is_empty()
        && let Some(hint) = wildcard_hint_for("reservation", prefix)
    {
        say(&hint);
    }
    if common.json {
        print_json(&all.iter().map(ReservationJson::from).collect::<Vec<_>>())?;
    } else {
        print(&table(&all).render(layout(false)))?;
    }
    Ok(exit::OK)
}

fn table(all: &[Reservation]) -> Table {
    use Align::{Left, Right};
    let columns = [
        ("NAME", Left),
        ("HOLDER", Left),
        ("STATE", Left),
        ("AGE", Right),
        ("LEFT", Right),
        ("ID", Right),
        ("NOTE", Left),
    ];
    let mut table = Table::new(&columns);
    for reservation in all {
        let state = match (reservation.permit, reservation.borrower) {
            _ if reservation.is_forced => "forced".to_owned(),
            (Some(size), _) => format!("{} of {}", size.weight(), size.limit()),
            (None, borrower) => borrower.map_or("held", |_| "borrowed").to_owned(),
        };
        table.row([
            lock_name(reservation.name.as_str()),
            lock_name(&reservation.holder),
            state,
            age(reservation.since_ms),
            reservation.left_ms.map_or_else(|| "forever".to_owned(), age),
            reservation.id.to_string(),
            one_line(&reservation.note),
        ]);
    }
    table
}
