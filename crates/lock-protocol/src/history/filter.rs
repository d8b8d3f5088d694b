//! Additional query filters, and the position that marks the end of a page of records.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{Kind, Record};
use crate::{LockName, Resource, SessionId};

/// Filters that are applied before a [`super::HistoryQuery`]'s limit. The default filters nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HistoryFilter {
    /// `Some(true)` selects only semaphores, and `Some(false)` only locks.
    pub of_semaphores: Option<bool>,
    /// Whether to omit names that the client may not list, instead of rejecting the query.
    pub within_rights: bool,
    /// Whether to sort the records by [`Position`], highest first.
    pub by_position: bool,
    /// Selects only the records with a lower position.
    pub below: Option<Position>,
}

impl HistoryFilter {
    /// Whether the record matches the filter's kind and position.
    pub fn admits(&self, record: &Record) -> bool {
        self.of_semaphores.is_none_or(|wanted| wanted == matches!(record.resource, Resource::Semaphore(_)))
            && self.below.as_ref().is_none_or(|below| Position::of(record) < *below)
    }
}

/// Identifies a record, and orders records by number.
///
/// Timestamps are unsuitable for paging, because many records can start in the same millisecond and each member has
/// its own clock. A position is unique, and the same on all members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub(super) number: u64,
    session: SessionId,
    kind: Kind,
    resource: Resource,
}

impl Position {
    /// The position of this record.
    pub fn of(record: &Record) -> Self {
        Position {
            number: record.number,
            session: record.session,
            kind: record.kind,
            resource: record.resource.clone(),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(5, '.');
        let number = parts.next()?.parse().ok()?;
        let session = SessionId(parts.next()?.parse().ok()?);
        let kind = *[Kind::Wait, Kind::Hold, Kind::Run].get(parts.next()?.parse::<usize>().ok()?)?;
        let resource = match (parts.next()?, LockName::new(parts.next()?).ok()?) {
            ("lock", name) => Resource::Lock(name),
            ("semaphore", name) => Resource::Semaphore(name),
            _ => return None,
        };
        Some(Position { number, session, kind, resource })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Position { number, session, kind, resource } = self;
        write!(f, "{number}.{}.{}.{}.{}", session.0, *kind as u8, resource.kind(), resource.name().as_str())
    }
}

impl FromStr for Position {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Position::parse(text).ok_or("this is not a valid position in the history")
    }
}
