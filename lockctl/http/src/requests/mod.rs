//! Parses HTTP requests, and rejects invalid ones.

mod parameters;
mod reservations;

use std::time::Duration;

use lock_client::history::{HistoryFilter, HistoryQuery, Order};
use lock_client::{
    FencingToken, LEASE_MAX, LEASE_MIN, LOCK_SET_MAX, LockName, LockSetError, LockValue, Mode, PermitSize, Resource,
    RunOutcome, Ticket,
};
use wire::readable;

use self::parameters::{Parameters, required};
use crate::events::WatchTarget;
use crate::service::TRY_WAIT;
use crate::sessions::{GrantKind, Item, NewSession, SessionKey, Wanted};
use crate::time_span;

/// Default lease of a session.
const DEFAULT_LEASE: Duration = Duration::from_secs(10);
/// Maximum time that one request may wait. Proxies and HTTP client libraries time out on longer waits.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Maximum length of a session name, request id or permit id.
const NAME_MAX_BYTES: usize = 255;
/// Minimum length of a request id. With short ids, two callers could get the same session by accident.
const REQUEST_ID_MIN_BYTES: usize = 16;
/// Default number of locks per response.
const DEFAULT_PAGE_SIZE: usize = 100;
/// Maximum number of locks per response that a caller can ask for.
const PAGE_SIZE_MAX: usize = 1000;
/// Maximum length of a search string. Enough for a whole row of the web page.
const SEARCH_MAX_BYTES: usize = 2048;

/// A request's query string and body. All errors from its methods are messages for the caller.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Input<'a> {
    pub(crate) query: &'a str,
    pub(crate) body: &'a [u8],
}

/// A request for locks or for a permit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Acquire {
    pub(crate) wanted: Wanted,
    /// `None` if the caller does not wait for locks that are in use.
    pub(crate) wait: Option<Duration>,
}

/// A request to run a job once per period.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Once {
    pub(crate) name: LockName,
    pub(crate) length: Duration,
    pub(crate) offset: Duration,
    pub(crate) retry: bool,
}

/// The names that a request applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NameFilter {
    Prefix(String),
    Exact(LockName),
}

impl NameFilter {
    pub(crate) fn prefix(&self) -> &str {
        match self {
            NameFilter::Prefix(prefix) => prefix,
            NameFilter::Exact(name) => name.as_str(),
        }
    }

    /// Whether a name that starts with the [`Names::prefix`] is included.
    pub(crate) fn admits(&self, name: &LockName) -> bool {
        !matches!(self, NameFilter::Exact(exact) if exact != name)
    }
}

/// A request for one page of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Page {
    pub(crate) names: NameFilter,
    pub(crate) after: Option<LockName>,
    pub(crate) limit: usize,
}

/// A request for history records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HistoryRequest {
    pub(crate) query: HistoryQuery,
    pub(crate) filter: HistoryFilter,
    /// Whether the page starts at the next wait, instead of the next record of any kind.
    pub(crate) skips_to_wait: bool,
}

/// One of the lists on the web page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum List {
    /// Locks and semaphores.
    Locks,
    Sessions,
    Marks,
    Jobs,
}

/// The sort order of search results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sort {
    /// Most waiters or waits first or, for jobs, those that need attention first.
    Waiting,
    Name,
    Holder,
    /// Longest hold, shortest remaining lease or latest run first.
    Time,
}

/// A search in one of the web page's lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Search {
    pub(crate) list: List,
    pub(crate) text: String,
    pub(crate) sort: Sort,
    pub(crate) reverse: bool,
    pub(crate) offset: usize,
    pub(crate) limit: usize,
}

impl Input<'_> {
    fn parse_parameters(self, known: &[&str]) -> Result<Parameters, String> {
        Parameters::new(self.query, self.body, known)
    }

    /// Parses a request that takes no parameters.
    pub(crate) fn no_parameters(self) -> Result<(), String> {
        self.parse_parameters(&[]).map(drop)
    }

    pub(crate) fn new_session(self) -> Result<NewSession, String> {
        let given = self.parse_parameters(&["name", "lease_ms", "request_id"])?;
        let ms = |lease: Duration| u64::try_from(lease.as_millis()).unwrap_or(u64::MAX);
        let lease =
            given.number("lease_ms", ms(LEASE_MIN)..=ms(LEASE_MAX))?.map_or(DEFAULT_LEASE, Duration::from_millis);
        let name = given.text("name")?.unwrap_or("http").to_owned();
        if name.is_empty() || name.len() > NAME_MAX_BYTES {
            return Err(format!("'name' must be 1 to {NAME_MAX_BYTES} bytes long, not {}", name.len()));
        }
        Ok(NewSession { name, lease, request_id: request_id(&given)? })
    }

    pub(crate) fn acquire(self) -> Result<Acquire, String> {
        let given = self.parse_parameters(&["name", "mode", "wait", "value"])?;
        let mode = choice(&given, "mode", &[("exclusive", Mode::Exclusive), ("shared", Mode::Shared)])?;
        let kind = GrantKind::Lock { mode, value: value(&given)? };
        Ok(Acquire { wanted: Wanted { items: locks(&given)?, kind }, wait: wait(&given)? })
    }

    pub(crate) fn release(self) -> Result<Vec<Item>, String> {
        locks(&self.parse_parameters(&["name"])?)
    }

    pub(crate) fn publish(self) -> Result<(LockName, LockValue), String> {
        let given = self.parse_parameters(&["name", "value"])?;
        Ok((name(&given)?, required("value", value(&given)?)?))
    }

    pub(crate) fn transfer(self) -> Result<(LockName, Duration), String> {
        let given = self.parse_parameters(&["name", "within"])?;
        Ok((name(&given)?, required("within", given.duration("within")?)?))
    }

    /// A claim without a `request_id` is given the fresh `random_id`, so that no other request shares its lock.
    pub(crate) fn claim(self, random_id: u128) -> Result<Acquire, String> {
        if !self.query.is_empty() {
            return Err(
                r#"a query string could leak the transfer ticket to logs; send the body {"ticket": TICKET}"#.to_owned()
            );
        }
        let given = self.parse_parameters(&["ticket", "request_id"])?;
        // The usual error would quote the value.
        let text = required("ticket", given.text("ticket").map_err(|_| "'ticket' must be a string")?)?;
        let ticket = text.parse::<Ticket>().map_err(|error| error.to_string())?;
        let items = vec![Item::Lock(ticket.name().clone())];
        let id = request_id(&given)?;
        // Setting a wait keeps the grant around for a retry.
        let wait = id.is_some().then_some(TRY_WAIT);
        let kind =
            GrantKind::Claim { ticket: Box::new(ticket), request_id: id.unwrap_or_else(|| random_id.to_string()) };
        Ok(Acquire { wanted: Wanted { items, kind }, wait })
    }

    pub(crate) fn acquire_permit(self) -> Result<Acquire, String> {
        let given = self.parse_parameters(&["name", "limit", "weight", "wait", "id"])?;
        let kind = GrantKind::Permit(required("limit", permit_size(&given)?)?);
        Ok(Acquire { wanted: Wanted { items: vec![permit(&given)?], kind }, wait: wait(&given)? })
    }

    pub(crate) fn release_permit(self) -> Result<Vec<Item>, String> {
        Ok(vec![permit(&self.parse_parameters(&["name", "id"])?)?])
    }

    pub(crate) fn once(self) -> Result<Once, String> {
        let given = self.parse_parameters(&["name", "period", "offset", "retry"])?;
        Ok(Once {
            name: name(&given)?,
            length: required("period", given.period("period")?)?,
            offset: given.duration("offset")?.unwrap_or_default(),
            retry: given.flag("retry")?.unwrap_or(false),
        })
    }

    /// A report without parameters means success.
    pub(crate) fn end_of_run(self) -> Result<(LockName, RunOutcome), String> {
        let given = self.parse_parameters(&["name", "failed", "status"])?;
        let status = given.number("status", 0..=i32::MAX.unsigned_abs().into())?.and_then(|it| i32::try_from(it).ok());
        let outcome = match (given.flag("failed")?, status) {
            (None | Some(false), None | Some(0)) => RunOutcome::Succeeded,
            (Some(true), Some(0)) | (Some(false), _) => {
                return Err(
                    "'failed' and 'status' contradict each other (status 0 means success); send only one".to_owned()
                );
            }
            _ => RunOutcome::Failed { status },
        };
        Ok((name(&given)?, outcome))
    }

    pub(crate) fn history(self) -> Result<HistoryRequest, String> {
        let given = self.parse_parameters(&[
            "prefix",
            "name",
            "kind",
            "since",
            "until",
            "order",
            "after",
            "skip_to_wait",
            "limit",
        ])?;
        let (since_ms, until_ms) =
            time_span(given.non_empty_text("since")?, given.non_empty_text("until")?, &jiff::ZonedDateTime::now())?;
        let names = names(&given)?;
        let orders = [("latest", Some(Order::Latest)), ("longest_waits", Some(Order::LongestWaits)), ("number", None)];
        let order = choice(&given, "order", &orders)?;
        let mut filter = HistoryFilter::default();
        filter.of_semaphores = given.non_empty_text("kind")?.map(|_| is_semaphore(&given)).transpose()?;
        filter.within_rights = names.prefix().is_empty();
        filter.by_position = order.is_none();
        if let Some(after) = given.non_empty_text("after")? {
            let below = if filter.by_position { after.parse().ok() } else { None };
            filter.below = Some(
                below.ok_or("'after' requires order=number, and must be the 'next' value of the previous response")?,
            );
        }
        let skips_to_wait = given.flag("skip_to_wait")?.unwrap_or(false);
        if skips_to_wait && !filter.by_position {
            return Err("'skip_to_wait' requires order=number".to_owned());
        }
        let query = HistoryQuery {
            prefix: names.prefix().to_owned(),
            exact: matches!(names, NameFilter::Exact(_)),
            since_ms,
            until_ms,
            order: order.unwrap_or(Order::Latest),
            limit: u32::try_from(limit(&given)?).unwrap_or(u32::MAX),
        };
        Ok(HistoryRequest { query, filter, skips_to_wait })
    }

    /// Parses a request that takes only a name.
    pub(crate) fn name(self) -> Result<LockName, String> {
        name(&self.parse_parameters(&["name"])?)
    }

    /// Parses a request about one lock or semaphore.
    pub(crate) fn resource(self) -> Result<Resource, String> {
        resource(&self.parse_parameters(&["name", "kind"])?)
    }

    pub(crate) fn force(self) -> Result<(Resource, FencingToken), String> {
        let given = self.parse_parameters(&["name", "token", "kind"])?;
        Ok((resource(&given)?, FencingToken(required("token", given.id_or_token("token")?)?)))
    }

    pub(crate) fn page(self) -> Result<Page, String> {
        page(&self.parse_parameters(&["prefix", "name", "after", "limit"])?)
    }

    pub(crate) fn events(self) -> Result<WatchTarget, String> {
        let given = self.parse_parameters(&["prefix", "name", "kind", "waiters"])?;
        Ok(WatchTarget {
            names: names(&given)?,
            of_semaphores: is_semaphore(&given)?,
            has_waiters: given.flag("waiters")?.unwrap_or(true),
        })
    }

    pub(crate) fn search(self) -> Result<Search, String> {
        let given = self.parse_parameters(&["list", "text", "sort", "reverse", "offset", "limit"])?;
        let lists =
            [("locks", List::Locks), ("sessions", List::Sessions), ("marks", List::Marks), ("jobs", List::Jobs)];
        let sorts = [("waiting", Sort::Waiting), ("name", Sort::Name), ("holder", Sort::Holder), ("time", Sort::Time)];
        let text = given.text("text")?.unwrap_or_default().to_owned();
        if text.len() > SEARCH_MAX_BYTES {
            return Err(format!("'text' must be at most {SEARCH_MAX_BYTES} bytes long, not {}", text.len()));
        }
        Ok(Search {
            list: choice(&given, "list", &lists)?,
            text,
            sort: choice(&given, "sort", &sorts)?,
            reverse: given.flag("reverse")?.unwrap_or(false),
            offset: given.number("offset", 0..=u32::MAX.into())?.map_or(0, |offset| offset as usize),
            limit: limit(&given)?,
        })
    }
}

/// Parses one of several keywords. The first is the default.
fn choice<T: Copy>(given: &Parameters, key: &str, choices: &[(&str, T)]) -> Result<T, String> {
    let word = given.non_empty_text(key)?.unwrap_or(choices[0].0);
    choices.iter().find(|(known, _)| known.eq_ignore_ascii_case(word)).map(|(_, value)| *value).ok_or_else(|| {
        let known: Vec<String> = choices.iter().map(|(known, _)| format!("'{known}'")).collect();
        format!("'{key}' must be {}, not '{word}'", known.join(" or "))
    })
}

fn request_id(given: &Parameters) -> Result<Option<String>, String> {
    let request_id = given.text("request_id")?.map(str::to_owned);
    if request_id.as_ref().is_some_and(|id| !(REQUEST_ID_MIN_BYTES..=NAME_MAX_BYTES).contains(&id.len())) {
        return Err(format!(
            "'request_id' must be {REQUEST_ID_MIN_BYTES} to {NAME_MAX_BYTES} bytes long; use a random value, such as \
             a UUID"
        ));
    }
    Ok(request_id)
}

fn lock_name(text: &str) -> Result<LockName, String> {
    LockName::new(text).map_err(|error| error.to_string())
}

fn name(given: &Parameters) -> Result<LockName, String> {
    lock_name(required("name", given.text("name")?)?)
}

/// All locks in a request, in ascending order. There is at least one.
fn locks(given: &Parameters) -> Result<Vec<Item>, String> {
    let names = given.texts("name")?.into_iter().map(|name| lock_name(name).map(Item::Lock));
    let mut names = names.collect::<Result<Vec<_>, _>>()?;
    names.sort();
    names.dedup();
    match names.len() {
        0 => required("name", None),
        1..=LOCK_SET_MAX => Ok(names),
        count => Err(LockSetError::TooMany(count).to_string()),
    }
}

fn permit(given: &Parameters) -> Result<Item, String> {
    match given.text("id")?.unwrap_or_default() {
        id if id.len() > NAME_MAX_BYTES => {
            Err(format!("'id' must be at most {NAME_MAX_BYTES} bytes long, not {}", id.len()))
        }
        id => Ok(Item::Permit { name: name(given)?, id: id.to_owned() }),
    }
}

/// Returns `None` if neither a limit nor a weight is given.
fn permit_size(given: &Parameters) -> Result<Option<PermitSize>, String> {
    let units = |key| Ok::<_, String>(given.number(key, 1..=u32::MAX.into())?.and_then(|it| it.try_into().ok()));
    match (units("limit")?, units("weight")?) {
        (None, None) => Ok(None),
        (limit, weight) => {
            PermitSize::new(required("limit", limit)?, weight.unwrap_or(1)).map(Some).map_err(|error| error.to_string())
        }
    }
}

fn page(given: &Parameters) -> Result<Page, String> {
    let after = given.non_empty_text("after")?.map(lock_name).transpose()?;
    Ok(Page { names: names(given)?, after, limit: limit(given)? })
}

fn is_semaphore(given: &Parameters) -> Result<bool, String> {
    choice(given, "kind", &[("lock", false), ("semaphore", true)])
}

fn resource(given: &Parameters) -> Result<Resource, String> {
    name(given).map(if is_semaphore(given)? { Resource::Semaphore } else { Resource::Lock })
}

fn names(given: &Parameters) -> Result<NameFilter, String> {
    match (given.text("name")?, given.non_empty_text("prefix")?) {
        (Some(_), Some(_)) => Err("pass either 'name' or 'prefix', not both".to_owned()),
        (Some(name), None) => lock_name(name).map(NameFilter::Exact),
        (None, prefix) => Ok(NameFilter::Prefix(prefix.unwrap_or_default().to_owned())),
    }
}

fn value(given: &Parameters) -> Result<Option<LockValue>, String> {
    given.text("value")?.map(LockValue::new).transpose().map_err(|error| error.to_string())
}

fn wait(given: &Parameters) -> Result<Option<Duration>, String> {
    match given.duration("wait")? {
        Some(wait) if wait > WAIT_MAX => Err(format!(
            "'wait' must be at most {}, not {}; repeat the request to wait longer",
            readable(WAIT_MAX),
            readable(wait)
        )),
        wait => Ok(wait.filter(|wait| !wait.is_zero())),
    }
}

fn limit(given: &Parameters) -> Result<usize, String> {
    Ok(given.number("limit", 1..=PAGE_SIZE_MAX as u64)?.map_or(DEFAULT_PAGE_SIZE, |limit| limit as usize))
}

/// Parses the `Lock-Sequence` header.
pub(crate) fn sequence(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("the Lock-Sequence header must be a whole number from 0 to {}", u64::MAX))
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
        key.map(SessionKey).ok_or_else(|| {
            "the Lock-Session header does not contain a session id; send the one that POST /v1/session returned"
                .to_owned()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input<'a>(query: &'a str, body: &'a str) -> Input<'a> {
        Input { query, body: body.as_bytes() }
    }

    fn acquire(query: &str) -> Result<Acquire, String> {
        input(query, "").acquire()
    }

    fn page(query: &str) -> Result<Page, String> {
        input(query, "").page()
    }

    #[test]
    fn parameters_mean_the_same_in_the_query_and_in_the_body() {
        let expected = acquire("name=a&name=b&mode=shared&wait=1s");
        assert_eq!(input("name=a", r#"{"name": ["b"], "mode": "shared", "wait": "1s"}"#).acquire(), expected);
        let expected = input("", r#"{"name": "job", "lease_ms": 2500.0, "request_id": null}"#).new_session();
        assert_eq!(input("name=job&lease_ms=2500", " ").new_session(), Ok(expected.expect("valid")));
        assert_eq!(page("after=&prefix=&limit="), page(""));
        assert!(input("mode=shared", r#"{"mode": "shared"}"#).acquire().expect_err("twice").contains("twice"));
        assert!(input("", r#"{"lease_ms": 900}"#).no_parameters().expect_err("unknown").contains("'lease_ms'"));
    }

    #[test]
    fn the_locks_of_a_request_are_deduplicated_and_sorted() {
        let request = acquire("name=b%2F1&name=a&name=b/1&wait=30s&mode=shared").expect("valid");
        let names: Vec<&str> = request.wanted.items.iter().map(|item| item.name().as_str()).collect();
        assert_eq!(names, ["a", "b/1"]);
        assert_eq!(request.wanted.kind, GrantKind::Lock { mode: Mode::Shared, value: None });
        assert_eq!(request.wait, Some(Duration::from_secs(30)));
        assert_eq!(acquire("name=%3Cb%3E%26%22").expect("valid").wanted.items[0].name().as_str(), "<b>&\"");
    }

    #[test]
    fn an_invalid_request_is_rejected_with_the_reason() {
        for (query, expected) in [
            ("", "'name' is missing"),
            ("name=", "empty"),
            ("name=%FC", "not UTF-8"),
            ("name=a&wait=5", "such as 500ms"),
            ("name=a&wait=2m", "at most 1 min, not 2 min"),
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
            (r#"{"lease": 1}"#, "unknown parameter 'lease'"),
            (r#"{"name": 7}"#, "'name' must be a string"),
            ("[]", "must be a JSON object"),
            ("{", "not valid JSON"),
        ] {
            let error = input("", body).new_session().expect_err(body);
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
