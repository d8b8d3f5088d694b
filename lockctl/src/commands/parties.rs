//! Holders and waiters in the output of `lockctl why` and `lockctl deadlocks`.

use lock_client::reservation::Reservation;
use lock_client::{LockName, LockValue, Mode, ParkedLock, Party, Resource, SessionId, Share, WaitGraph};
use serde::Serialize;

use crate::output::reservation::ReservationJson;
use crate::output::text::{lock_name, one_line, readable_ms};

/// A lock or semaphore in JSON output. Scripts rely on these keys being stable.
#[derive(Debug, Serialize)]
pub(super) struct ResourceJson<'a> {
    kind: &'static str,
    name: &'a LockName,
}

impl<'a> From<&'a Resource> for ResourceJson<'a> {
    fn from(resource: &'a Resource) -> Self {
        ResourceJson { kind: resource.kind(), name: resource.name() }
    }
}

/// A holder or waiter in JSON output. Scripts rely on these keys being stable.
#[derive(Debug, Serialize)]
pub(super) struct PartyJson<'a> {
    session: SessionId,
    client: &'a str,
    host: &'a str,
    pid: u32,
    #[serde(flatten)]
    share: ShareJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<u64>,
    since_ms: u64,
    /// Null if the session is dead.
    lease_left_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    blocked_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a LockValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    parked: Option<&'a ParkedLock>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reservation: Option<ReservationJson<'a>>,
    /// The sessions of the runs that enclose a waiter, innermost first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    inside: Vec<SessionId>,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum ShareJson {
    Lock {
        mode: Mode,
    },
    Permit {
        limit: u32,
        weight: u32,
        #[serde(skip_serializing_if = "Option::is_none")]
        slot: Option<u32>,
    },
}

impl<'a> PartyJson<'a> {
    pub(super) fn waiter(party: &'a Party) -> Self {
        let &Party { session, ref client, ref host, pid, share, since_ms, lease_left_ms, blocked_ms, .. } = party;
        let share = match share {
            Share::Lock(mode) => ShareJson::Lock { mode },
            Share::Permit { size, slot } => ShareJson::Permit { limit: size.limit(), weight: size.weight(), slot },
        };
        PartyJson {
            session,
            client,
            host,
            pid,
            share,
            token: None,
            since_ms,
            lease_left_ms,
            blocked_ms,
            value: None,
            parked: None,
            reservation: None,
            inside: Vec::new(),
        }
    }

    pub(super) fn with_value(self, value: Option<&'a LockValue>) -> Self {
        PartyJson { value, ..self }
    }

    pub(super) fn with_parked(self, parked: Option<&'a ParkedLock>) -> Self {
        PartyJson { parked, ..self }
    }

    pub(super) fn with_reservation(self, reservation: Option<&'a Reservation>) -> Self {
        PartyJson { reservation: reservation.map(ReservationJson::from), ..self }
    }

    pub(super) fn with_outer_runs(self, graph: &WaitGraph) -> Self {
        PartyJson { inside: graph.outer_sessions(self.session).collect(), ..self }
    }

    pub(super) fn holder(party: &'a Party) -> Self {
        PartyJson { token: Some(party.number), ..PartyJson::waiter(party) }
    }
}

/// "lock deploy/web".
pub(super) fn resource(resource: &Resource) -> String {
    format!("{} {}", resource.kind(), lock_name(resource.name().as_str()))
}

/// "indexer-7 (host db1, pid 42, session 3)".
pub(super) fn describe_party(party: &Party) -> String {
    one_line(&format!("{} (host {}, pid {}, session {})", party.client, party.host, party.pid, party.session))
}

/// "exclusive", or "2 of 3" for a permit.
pub(super) fn share(party: &Party) -> String {
    match party.share {
        Share::Lock(mode) => mode.to_string(),
        Share::Permit { size, .. } => format!("{} of {}", size.weight(), size.limit()),
    }
}

/// "web (...) has waited 1.5 s for lock a".
pub(super) fn wait(waiter: &Party, wanted: &Resource) -> String {
    format!("{} has waited {} for {}", describe_party(waiter), readable_ms(waiter.since_ms), resource(wanted))
}

/// "will be released in 9 min 58 s unless its transfer ticket is claimed".
pub(super) fn deadline(parked: &ParkedLock) -> String {
    format!("will be released in {} unless its transfer ticket is claimed", readable_ms(parked.left_ms))
}

/// Example waits for tests.
#[cfg(test)]
pub(super) mod examples {
    use lock_client::WaitQueue;

    use super::*;

    /// For example, session 3 has the client name "job-3", and has held or waited for 3 s.
    pub(crate) fn party(session: u32) -> Party {
        Party {
            session: SessionId(session.into()),
            client: format!("job-{session}"),
            host: "db1".into(),
            pid: 100 + session,
            share: Share::Lock(Mode::Exclusive),
            number: u64::from(session) + 10,
            since_ms: u64::from(session) * 1000,
            lease_left_ms: Some(9000),
            blocked_ms: None,
        }
    }

    pub(crate) fn lock(name: &str, holders: &[u32], waiters: &[u32]) -> WaitQueue {
        let [holders, waiters] = [holders, waiters].map(|sessions| sessions.iter().copied().map(party).collect());
        WaitQueue { resource: Resource::Lock(LockName::new(name).expect("a name")), holders, waiters }
    }
}
