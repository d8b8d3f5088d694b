//! Parses the requests of HTTP callers, and refuses invalid ones.

use std::time::Duration;

use lock_client::{LEASE_MAX, LEASE_MIN, LOCK_SET_MAX, LockName, LockSetError, LockValue, Mode};
use serde::Deserialize;

use crate::sessions::{NewSession, SessionKey, Wanted};

/// Lease of a session that asks for none.
const LEASE: Duration = Duration::from_secs(10);
/// Longest wait of one request. Proxies and client libraries end longer ones.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);
/// Longest name of a session.
const NAME_MAX_BYTES: usize = 255;
/// Shortest id of a request. With a short one, two callers could get the same session by accident.
const REQUEST_ID_MIN_BYTES: usize = 16;
/// Most locks in one answer, unless the caller sets another limit.
const PAGE: usize = 100;
/// Highest limit that a caller can set for the locks in one answer.
const PAGE_MAX: usize = 1000;

/// The body of a request for a session.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct NewSessionBody {
    name: Option<String>,
    lease_ms: Option<u64>,
    request_id: Option<String>,
}

/// The body of a forced release.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ForceBody {
    pub(crate) name: String,
    pub(crate) token: u64,
}

/// A request for locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Acquire {
    pub(crate) wanted: Wanted,
    /// `None` if the caller does not wait for locks that are in use.
    pub(crate) wait: Option<Duration>,
}

/// A request for a part of the list of locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Page {
    pub(crate) prefix: String,
    pub(crate) after: Option<LockName>,
    pub(crate) limit: usize,
}

/// Parses a JSON body. The error is for the caller.
pub(crate) fn json<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, String> {
    serde_json::from_slice(body).map_err(|error| format!("the body is not the expected JSON: {error}"))
}

pub(crate) fn new_session(body: &[u8]) -> Result<NewSession, String> {
    let NewSessionBody { name, lease_ms, request_id } = match body {
        [] => NewSessionBody::default(),
        body => json(body)?,
    };
    let lease = lease_ms.map_or(LEASE, Duration::from_millis);
    if !(LEASE_MIN..=LEASE_MAX).contains(&lease) {
        return Err(format!("lease_ms must be from {} to {}", LEASE_MIN.as_millis(), LEASE_MAX.as_millis()));
    }
    let name = name.unwrap_or_else(|| "http".to_owned());
    if name.is_empty() || name.len() > NAME_MAX_BYTES {
        return Err(format!("name must have 1 to {NAME_MAX_BYTES} bytes"));
    }
    if request_id.as_ref().is_some_and(|id| !(REQUEST_ID_MIN_BYTES..=NAME_MAX_BYTES).contains(&id.len())) {
        return Err(format!(
            "request_id must have {REQUEST_ID_MIN_BYTES} to {NAME_MAX_BYTES} bytes; use a random one, such as a UUID"
        ));
    }
    Ok(NewSession { name, lease, request_id })
}

/// The parameters of a query, each at most once, except for `name`.
struct Parameters(Vec<(String, String)>);

impl Parameters {
    fn new(query: &str, known: &[&str]) -> Result<Self, String> {
        let all: Vec<(String, String)> = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        for (place, (key, _)) in all.iter().enumerate() {
            if !known.contains(&key.as_str()) {
                return Err(format!("unknown parameter '{key}'; known are {}", known.join(", ")));
            }
            if key != "name" && all[..place].iter().any(|(other, _)| other == key) {
                return Err(format!("the parameter '{key}' is given twice"));
            }
        }
        Ok(Parameters(all))
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == key).map(|(_, value)| value.as_str())
    }

    /// All lock names, ascending, at least one.
    fn names(&self) -> Result<Vec<LockName>, String> {
        let names = self.0.iter().filter(|(key, _)| key == "name").map(|(_, name)| lock_name(name));
        let mut names = names.collect::<Result<Vec<_>, _>>()?;
        names.sort();
        names.dedup();
        match names.len() {
            0 => Err("the parameter 'name' is missing".to_owned()),
            1..=LOCK_SET_MAX => Ok(names),
            count => Err(LockSetError::TooMany(count).to_string()),
        }
    }
}

fn lock_name(text: &str) -> Result<LockName, String> {
    LockName::new(text).map_err(|error| error.to_string())
}

fn duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text.trim()).map_err(|error| format!("{error}; write 500ms or 30s"))
}

pub(crate) fn acquire(query: &str) -> Result<Acquire, String> {
    let parameters = Parameters::new(query, &["name", "mode", "wait", "value"])?;
    let mode = match parameters.get("mode") {
        None | Some("exclusive") => Mode::Exclusive,
        Some("shared") => Mode::Shared,
        Some(other) => return Err(format!("mode must be 'exclusive' or 'shared', not '{other}'")),
    };
    let wait = parameters.get("wait").map(duration).transpose().map_err(|error| format!("wait: {error}"))?;
    if wait.is_some_and(|wait| wait > WAIT_MAX) {
        return Err(format!("wait is at most {}; ask again to wait longer", humantime::format_duration(WAIT_MAX)));
    }
    let wait = wait.filter(|wait| !wait.is_zero());
    let value = parameters.get("value").map(LockValue::new).transpose().map_err(|error| error.to_string())?;
    Ok(Acquire { wanted: Wanted { names: parameters.names()?, mode, value }, wait })
}

pub(crate) fn release(query: &str) -> Result<Vec<LockName>, String> {
    Parameters::new(query, &["name"])?.names()
}

pub(crate) fn page(query: &str) -> Result<Page, String> {
    let parameters = Parameters::new(query, &["prefix", "after", "limit"])?;
    let limit = parameters.get("limit").map_or(Ok(PAGE), str::parse);
    let limit = limit.ok().filter(|limit| (1..=PAGE_MAX).contains(limit));
    Ok(Page {
        prefix: parameters.get("prefix").unwrap_or_default().to_owned(),
        after: parameters.get("after").map(lock_name).transpose()?,
        limit: limit.ok_or_else(|| format!("limit must be from 1 to {PAGE_MAX}"))?,
    })
}

/// The prefix of a request for events.
pub(crate) fn prefix(query: &str) -> Result<String, String> {
    Ok(Parameters::new(query, &["prefix"])?.get("prefix").unwrap_or_default().to_owned())
}

/// The value of the header `Lock-Sequence`.
pub(crate) fn sequence(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("the header Lock-Sequence must be a whole number from 0 to {}", u64::MAX))
}

impl std::fmt::Display for SessionKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl std::str::FromStr for SessionKey {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_id = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let key = is_id.then(|| u128::from_str_radix(text, 16).ok()).flatten();
        key.map(SessionKey).ok_or_else(|| "the header Lock-Session does not contain a session id".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_for_locks_names_each_lock_once_in_a_fixed_order() {
        let request = acquire("name=b%2F1&name=a&name=b/1&wait=30s&mode=shared").expect("valid");
        let names: Vec<&str> = request.wanted.names.iter().map(LockName::as_str).collect();
        assert_eq!((names.as_slice(), request.wanted.mode), (["a", "b/1"].as_slice(), Mode::Shared));
        assert_eq!(request.wait, Some(Duration::from_secs(30)));
        assert_eq!(acquire("name=%3Cb%3E%26%22").expect("valid").wanted.names[0].as_str(), "<b>&\"");
    }

    #[test]
    fn a_wrong_request_is_refused_with_the_reason() {
        for (query, expected) in [
            ("", "'name' is missing"),
            ("name=", "empty"),
            ("name=a&wait=5", "write 500ms"),
            ("name=a&wait=2m", "at most 1m"),
            ("name=a&mode=x", "'exclusive' or 'shared'"),
            ("name=a&wiat=5s", "unknown parameter 'wiat'"),
            ("name=a&wait=1s&wait=2s", "given twice"),
        ] {
            let error = acquire(query).expect_err(query);
            assert!(error.contains(expected), "{query}: {error}");
        }
        for (body, expected) in [
            (r#"{"lease_ms": 1}"#, "from 500 to"),
            (r#"{"request_id": "1"}"#, "random"),
            (r#"{"name": ""}"#, "1 to 255 bytes"),
            (r#"{"lease": 1}"#, "unknown field"),
            ("{", "not the expected JSON"),
        ] {
            let error = new_session(body.as_bytes()).expect_err(body);
            assert!(error.contains(expected), "{body}: {error}");
        }
        assert!(page("limit=0").is_err() && page("limit=x").is_err() && page("limit=7").is_ok());
    }

    #[test]
    fn a_session_id_is_32_hexadecimal_digits() {
        let key = SessionKey(0xab);
        assert_eq!(key.to_string().parse::<SessionKey>().ok().map(|key| key.0), Some(0xab));
        for text in ["", "ab", "+0000000000000000000000000000000", "g0000000000000000000000000000000"] {
            assert!(text.parse::<SessionKey>().is_err(), "{text}");
        }
    }
}
