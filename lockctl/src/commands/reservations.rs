//! `lockctl reserve`, `unreserve` and `reservations`.

use std::time::Duration;

use lock_client::reservation::{Reservation, ReservationAnswer, ReservationCall, Reserved, Take, TakeOver, Term};
use lock_client::{LOCK_SET_MAX, LockSetError};

use crate::cluster::lock_request::LockRequest;
use crate::cluster::reservation_request;
use crate::cluster::session::{ask, operator};
use crate::options::arguments::Common;
use crate::options::locking::LockOptions;
use crate::options::reservations::{Reserve, Unreserve};
use crate::options::usage::wildcard_hint_for;
use crate::output::failure::{Failure, exit};
use crate::output::reservation::{ReservationJson, sentence, subject};
use crate::output::table::{Align, Table};
use crate::output::text::{age, lock_name, one_line};
use crate::output::{layout, print, print_json, say};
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
    signals::block()?;
    with_signals(async |signals: &mut Signals| {
        let reserved = reservation_request::reserve(&take, &request, common, async || signals.interruption().await);
        let Reserved { reservation, replaced, .. } = *reserved.await?;
        replaced
            .iter()
            .for_each(|old| say(&format!("this reservation has ended, and does not return: {}", sentence(old))));
        if options.note.as_ref().is_some_and(|note| *note != reservation.note) {
            say("the holder already had this reservation, so it keeps its first note");
        }
        match common.json {
            true => print_json(&ReservationJson::from(&reservation))?,
            false => print(&layout(false).wrap(&sentence(&reservation)))?,
        }
        Ok(exit::OK)
    })
}

/// `lockctl unreserve`. It frees by id, so that a delayed call cannot end a later reservation (L41).
pub(crate) async fn unreserve(Unreserve { name, holder }: &Unreserve, common: &Common) -> Result<u8, Failure> {
    let client = operator(common).await?;
    let find = ReservationCall::Find { name: name.clone(), holder: holder.clone() };
    let ReservationAnswer::Found(own) = client.reservation_call(find).await? else {
        return Err(Failure::new(exit::UNAVAILABLE, "the server sent an answer of the wrong kind"));
    };
    for reservation in &own {
        client.reservation_call(ReservationCall::Free { id: reservation.id }).await?;
    }
    if own.is_empty() {
        let others = client.reservations_of(name).await.unwrap_or_default();
        if let Some(other) = others.iter().find(|other| other.holder == *holder) {
            let remedy = format!("use that certificate, or run 'lockctl end-session {}'", other.id);
            return Err(Failure::new(exit::DENIED, format!("another identity has {}; {remedy}", sentence(other))));
        }
        let other = others.first().map(|other| format!("; {}", sentence(other))).unwrap_or_default();
        let identity = if common.tls.is_some() { " with the identity of this certificate" } else { "" };
        say(&format!("{} has no reservation of {}{identity}{other}", lock_name(holder), lock_name(name.as_str())));
    }
    let line = |freed: &Reservation| {
        let borrower = freed.borrower.map(|session| format!("; session {session} keeps the lock until its run ends"));
        layout(false).wrap(&format!("{}: the reservation has ended{}", subject(freed), borrower.unwrap_or_default()))
    };
    match common.json {
        true => print_json(&own.iter().map(ReservationJson::from).collect::<Vec<_>>())?,
        false => print(&own.iter().map(line).collect::<String>())?,
    }
    Ok(exit::OK)
}

/// `lockctl reservations`.
pub(crate) async fn list(prefix: &str, common: &Common) -> Result<u8, Failure> {
    let all = ask(common, async |client| client.reservations(prefix).await).await?;
    wildcard_hint_for("reservation", prefix).filter(|_| all.is_empty()).iter().for_each(|hint| say(hint));
    match common.json {
        true => print_json(&all.iter().map(ReservationJson::from).collect::<Vec<_>>())?,
        false => print(&table(&all).render(layout(false)))?,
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
