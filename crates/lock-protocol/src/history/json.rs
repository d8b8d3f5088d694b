//! How a record appears in files and JSON output. The keys are a stable interface for scripts.

use serde::{Deserialize, Serialize};

use super::{Blocker, Ended, Kind, Record};
use crate::{ClientIdentity, FencingToken, LockName, LockValue, Mode, Resource, SessionId};

/// A [`Record`] with flat keys, for JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecordJson {
    kind: Kind,
    name: LockName,
    resource: ResourceKind,
    start_ms: u64,
    end_ms: u64,
    #[serde(default)]
    start_estimated: bool,
    outcome: Ended,
    status: Option<i32>,
    mode: Option<Mode>,
    session: SessionId,
    client: String,
    host: String,
    pid: u32,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    identity: String,
    number: u64,
    value: Option<LockValue>,
    #[serde(default)]
    blockers: Vec<BlockerJson>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ResourceKind {
    Lock,
    Semaphore,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct BlockerJson {
    session: SessionId,
    client: String,
    host: String,
    pid: u32,
    token: FencingToken,
}

impl RecordJson {
    /// Combines a record with the name in its session's certificate, which is empty without TLS.
    #[doc(hidden)]
    pub fn with_identity(record: Record, identity: String) -> Self {
        RecordJson { identity, ..record.into() }
    }

    /// The inverse of [`RecordJson::with_identity`].
    #[doc(hidden)]
    pub fn into_parts(mut self) -> (Record, String) {
        let identity = std::mem::take(&mut self.identity);
        (self.into(), identity)
    }
}

impl From<Record> for RecordJson {
    fn from(record: Record) -> Self {
        let (resource, name) = match record.resource {
            Resource::Lock(name) => (ResourceKind::Lock, name),
            Resource::Semaphore(name) => (ResourceKind::Semaphore, name),
        };
        let blocker = |Blocker { session, identity: ClientIdentity { client, host, pid }, token }| BlockerJson {
            session,
            client,
            host,
            pid,
            token,
        };
        RecordJson {
            kind: record.kind,
            name,
            resource,
            start_ms: record.start_ms,
            end_ms: record.end_ms,
            start_estimated: record.is_start_estimated,
            outcome: record.outcome,
            status: record.status,
            mode: record.mode,
            session: record.session,
            client: record.identity.client,
            host: record.identity.host,
            pid: record.identity.pid,
            identity: String::new(),
            number: record.number,
            value: record.value,
            blockers: record.blockers.into_iter().map(blocker).collect(),
        }
    }
}

impl From<RecordJson> for Record {
    fn from(json: RecordJson) -> Self {
        let blocker = |BlockerJson { session, client, host, pid, token }| Blocker {
            session,
            identity: ClientIdentity { client, host, pid },
            token,
        };
        Record {
            resource: match json.resource {
                ResourceKind::Lock => Resource::Lock(json.name),
                ResourceKind::Semaphore => Resource::Semaphore(json.name),
            },
            kind: json.kind,
            session: json.session,
            identity: ClientIdentity { client: json.client, host: json.host, pid: json.pid },
            number: json.number,
            mode: json.mode,
            value: json.value,
            start_ms: json.start_ms,
            is_start_estimated: json.start_estimated,
            end_ms: json.end_ms,
            outcome: json.outcome,
            status: json.status,
            blockers: json.blockers.into_iter().map(blocker).collect(),
        }
    }
}
