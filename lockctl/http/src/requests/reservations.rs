//! Parses the parameters of reservation requests.

use std::time::Duration;

use lock_client::SessionId;
use lock_client::reservation::{Take, Term};

use super::parameters::{Parameters, required};
use super::{Input, Page, name, page, permit_size, wait};

impl Input<'_> {
    /// A reservation request for exactly one name, and how long the caller is willing to wait.
    pub(crate) fn take(self) -> Result<(Take, Option<Duration>), String> {
        let given = self.parse_parameters(&["name", "holder", "for", "note", "limit", "weight", "wait"])?;
        let take = Take {
            permit: permit_size(&given)?,
            note: given.text("note")?.unwrap_or_default().to_owned(),
            wants_promise: true,
            host: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            pid: std::process::id(),
            ..Take::new(vec![name(&given)?], required("holder", given.text("holder")?)?, term(&given)?)
        };
        take.check()?;
        Ok((take, wait(&given)?))
    }

    pub(crate) fn extension(self) -> Result<(SessionId, Term), String> {
        let given = self.parse_parameters(&["id", "for"])?;
        Ok((required("id", id(&given, "id")?)?, term(&given)?))
    }

    pub(crate) fn reservation_id(self) -> Result<SessionId, String> {
        required("id", id(&self.parse_parameters(&["id"])?, "id")?)
    }

    /// A page, and the id after which it starts among the reservations named [`Page::after`].
    pub(crate) fn reservations_page(self) -> Result<(Page, SessionId), String> {
        let given = self.parse_parameters(&["prefix", "name", "after", "after_id", "limit"])?;
        match (page(&given)?, id(&given, "after_id")?) {
            (Page { after: None, .. }, Some(_)) => required("after", None),
            (page, id) => Ok((page, id.unwrap_or(SessionId(u64::MAX)))),
        }
    }
}

fn id(given: &Parameters, key: &str) -> Result<Option<SessionId>, String> {
    Ok(given.id_or_token(key)?.map(SessionId))
}

fn term(given: &Parameters) -> Result<Term, String> {
    match given.text("for") {
        Ok(Some(word)) if word.eq_ignore_ascii_case("forever") => Ok(Term::Forever),
        _ => Term::new(required("for", given.duration("for")?)?),
    }
}
