//! Locks, as the service lists them.

use lock_client::{Holder, LockName, LockValue, SessionId, Waiter, WatchedLock};
use serde::Serialize;

/// Whether a program uses a lock that its session holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Usage {
    /// A caller of this service uses the lock, or a value is published with it.
    InUse,
    /// The service has the lock cached.
    Cached,
    /// Only the holder knows.
    Unknown,
}

/// A session that holds a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ListedHolder {
    #[serde(flatten)]
    holder: Holder,
    #[serde(rename = "use")]
    usage: Usage,
    value: Option<LockValue>,
}

/// A lock with its holders and waiters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ListedLock {
    name: LockName,
    holders: Vec<ListedHolder>,
    waiters: Vec<Waiter>,
}

/// A holder with the name of its lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct HolderOf {
    lock: LockName,
    #[serde(flatten)]
    holder: ListedHolder,
}

impl ListedLock {
    /// `own` is the cluster session of this service. `callers` are the names of the HTTP sessions
    /// that hold the lock. They are listed as the holder instead of the service.
    pub(crate) fn new(lock: WatchedLock, own: SessionId, callers: &[String]) -> Self {
        let list = |held: lock_client::WatchedHolder| {
            let mut holder = held.holder;
            let usage = match (holder.session == own, callers.is_empty()) {
                (true, true) => Usage::Cached,
                (true, false) => {
                    holder.client = callers.join(", ");
                    Usage::InUse
                }
                // A lock with a value is never cached.
                (false, _) if held.value.is_some() => Usage::InUse,
                (false, _) => Usage::Unknown,
            };
            ListedHolder { holder, usage, value: held.value }
        };
        ListedLock { name: lock.name, holders: lock.holders.into_iter().map(list).collect(), waiters: lock.waiters }
    }

    /// The holders that another session may have to wait for. The service itself is left out if it
    /// only has the lock cached, because it then releases the lock on request.
    pub(crate) fn into_holders(self) -> impl Iterator<Item = HolderOf> {
        let used = self.holders.into_iter().filter(|holder| holder.usage != Usage::Cached);
        used.map(move |holder| HolderOf { lock: self.name.clone(), holder })
    }
}

#[cfg(test)]
mod tests {
    use lock_client::{FencingToken, Mode, WatchedHolder};

    use super::*;

    fn holder(session: u64) -> Holder {
        let (client, host) = ("indexer-7".into(), "db1".into());
        Holder {
            session: SessionId(session),
            client,
            host,
            pid: 42,
            mode: Mode::Shared,
            token: FencingToken(17),
            since_ms: 0,
        }
    }

    fn listed(callers: &[&str], value: Option<&str>) -> String {
        let value = value.map(|text| LockValue::new(text).expect("short"));
        let holders =
            vec![WatchedHolder { holder: holder(3), value: None }, WatchedHolder { holder: holder(5), value }];
        let lock = WatchedLock { name: LockName::new("a").expect("a name"), holders, waiters: vec![] };
        let callers: Vec<String> = callers.iter().map(|text| (*text).to_owned()).collect();
        let listed = ListedLock::new(lock, SessionId(3), &callers);
        assert_eq!(listed.clone().into_holders().count(), 1 + usize::from(!callers.is_empty()));
        serde_json::to_string(&listed).expect("plain data")
    }

    #[test]
    fn a_lock_of_this_service_has_the_names_of_its_callers() {
        let json = listed(&["job-1", "job-2"], None);
        assert!(json.contains(r#""session":3,"client":"job-1, job-2","host":"db1""#), "{json}");
        assert!(json.contains(r#""use":"in_use","value":null"#) && json.contains(r#""use":"unknown""#), "{json}");
    }

    #[test]
    fn a_lock_without_callers_is_cached_and_one_with_a_value_is_in_use() {
        let json = listed(&[], Some("10.0.0.7"));
        assert!(json.contains(r#""use":"cached","value":null"#), "{json}");
        assert!(json.contains(r#""use":"in_use","value":"10.0.0.7""#), "{json}");
    }
}
