//! A cluster's history: long holds, long waits, lost locks, forced releases and job runs.
//!
//! Each member keeps its own history. [`read`] queries all members and merges their responses, and needs neither a
//! session nor a primary.
//!
//! A *view* lists the cluster's members and their addresses. Newer views have higher IDs.

mod merge;

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
pub use lock_protocol::history::{
    BLOCKERS_MAX, Blocker, Ended, Gap, GapCause, HistoryFilter, HistoryPage, HistoryQuery, Kind, Order, Position,
    RECORDS_MAX, Record, RecordJson,
};
pub use lock_protocol::history::{Impact, Outage};
use lock_protocol::{AuxiliaryAnswer, AuxiliaryCall, Refusal, SessionId, ViewSummary};
use serde::ser::{Serialize, SerializeStruct, Serializer};
use wire::{Endpoint, Tls};

use crate::api::members::{answer_of, dial_member};
use crate::error::QueryError;
use crate::shell::connection::dial::{Connected, context};

/// Maximum number of addresses taken from views. A view comes from a member, which could list anything.
const ADDRESSES_MAX: usize = 64;

/// The members' records for a time range. Serializes to the same JSON as `lockctl history`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct History {
    /// Start of the range, in ms since the Unix epoch.
    pub since_ms: u64,
    /// End of the range, or the time of the response if that is earlier.
    pub until_ms: u64,
    /// The highest threshold of any member. Shorter holds and waits may be missing.
    pub threshold_ms: u64,
    /// Whether more records match.
    pub more: bool,
    /// The [`Position`] below which the next page starts, as text. Only set with [`HistoryFilter::by_position`].
    pub next: Option<String>,
    /// The records, in the requested order.
    pub records: Vec<Record>,
    /// The intervals that no responding member covers, oldest first.
    pub gaps: Vec<Gap>,
    /// The latest 100 outages in the span, oldest first. Each is known to the member that ended it as primary.
    pub outages: Vec<Outage>,
    /// Each member that returned no history, with its address and the reason.
    pub unanswered: Vec<String>,
    /// The name in the certificate of each session that has one.
    pub identities: BTreeMap<SessionId, String>,
}

impl Serialize for History {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let flat = |record: &Record| {
            RecordJson::with_identity(record.clone(), self.identities.get(&record.session).cloned().unwrap_or_default())
        };
        let mut fields = serializer.serialize_struct("History", 8 + usize::from(self.next.is_some()))?;
        fields.serialize_field("since_ms", &self.since_ms)?;
        fields.serialize_field("until_ms", &self.until_ms)?;
        fields.serialize_field("threshold_ms", &self.threshold_ms)?;
        fields.serialize_field("more", &self.more)?;
        if self.next.is_some() {
            fields.serialize_field("next", &self.next)?;
        }
        fields.serialize_field("records", &self.records.iter().map(flat).collect::<Vec<_>>())?;
        fields.serialize_field("gaps", &self.gaps)?;
        fields.serialize_field("outages", &self.outages)?;
        fields.serialize_field("unanswered", &self.unanswered)?;
        fields.end()
    }
}

/// Why no member returned its history.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HistoryError {
    /// The access rules do not allow the client to list these names.
    #[error("{0}")]
    Denied(String),
    /// The members have history disabled.
    #[error("{0}")]
    Unsupported(String),
    /// The members could not be reached, or were too busy.
    #[error("{0}")]
    Unavailable(String),
}

/// Reads the history from these endpoints, and from the other members of their cluster. Requires a tokio runtime.
///
/// # Errors
/// See [`HistoryError`].
pub async fn read(endpoints: &[Endpoint], tls: Option<&Tls>, query: &HistoryQuery) -> Result<History, HistoryError> {
    read_filtered(endpoints, tls, query, &HistoryFilter::default()).await
}

/// Like [`read`], but with a filter.
///
/// # Errors
/// See [`HistoryError`].
pub async fn read_filtered(
    endpoints: &[Endpoint],
    tls: Option<&Tls>,
    query: &HistoryQuery,
    filter: &HistoryFilter,
) -> Result<History, HistoryError> {
    let (members, mut unanswered) = find_members(endpoints, tls).await;
    check_same_cluster(&members)?;

    let mut pages = Vec::new();
    let mut outages = Vec::new();
    let mut identities = BTreeMap::new();
    let mut errors = Vec::new();
    for answer in join_all(members.iter().map(|member| member.query_history(query, filter))).await {
        match answer {
            // A member with history disabled contributes nothing, but has not failed either.
            Ok((page, ..)) if page.gaps.iter().any(|gap| gap.cause == GapCause::Off) => {}
            Ok((page, its_outages, its_identities)) => {
                identities.extend(its_identities);
                pages.push(page);
                outages.extend(its_outages);
            }
            Err(error) => {
                unanswered.push(error.to_string());
                errors.push(error);
            }
        }
    }
    // One page is enough for a result, which then lists the missing members.
    if pages.is_empty() {
        return Err(why_no_history(&errors, &unanswered, !members.is_empty()));
    }

    Ok(History { unanswered, identities, outages: merge::merge_outages(outages), ..merge::merge(query, filter, pages) })
}

/// Returns an error if the members belong to different clusters. A member without a cluster has cluster id 0.
fn check_same_cluster(members: &[Member]) -> Result<(), HistoryError> {
    let clusters: BTreeSet<u128> =
        members.iter().map(|member| member.connected.cluster).filter(|id| *id != 0).collect();
    if clusters.len() > 1 {
        return Err(HistoryError::Unavailable(
            "the endpoints belong to different clusters; use only one cluster's addresses".into(),
        ));
    }
    Ok(())
}

/// Chooses the error when no member returned a page. `errors` come from the members that were queried. `unanswered` has
/// a line for each of those errors, and for each member that could not be reached.
fn why_no_history(errors: &[HistoryError], unanswered: &[String], has_members: bool) -> HistoryError {
    if let Some(denial) = errors.iter().find(|error| matches!(error, HistoryError::Denied(_))) {
        return denial.clone();
    }

    if has_members && unanswered.is_empty() {
        return HistoryError::Unsupported(
            "history recording is disabled; to enable it, set history-mib above 0 on the members".into(),
        );
    }
    // A member that is unreachable or busy may have history, so a retry can succeed.
    HistoryError::Unavailable(format!("no member returned its history ({})", unanswered.join("; ")))
}

/// A member's page, outages and identities.
type Answer = (HistoryPage, Vec<Outage>, BTreeMap<SessionId, String>);

struct Member {
    id: u64,
    address: String,
    connected: Connected,
}

impl Member {
    async fn query_history(&self, query: &HistoryQuery, filter: &HistoryFilter) -> Result<Answer, HistoryError> {
        let address = &self.address;
        let call = AuxiliaryCall::HistoryWithIdentities(Box::new((query.clone(), filter.clone())));
        match answer_of(address, self.connected.server.service.auxiliary(context(), call)).await {
            Ok(Ok(AuxiliaryAnswer::HistoryWithIdentities(page, outages, identities))) => {
                Ok((page, outages, identities))
            }
            Ok(Ok(_)) => Err(HistoryError::Unavailable(format!(
                "{address}: the member sent an unexpected response; this is a bug, so please report it"
            ))),
            Ok(Err(Refusal::Denied(reason))) => Err(HistoryError::Denied(format!("{address}: {reason}"))),
            Ok(Err(refusal)) => Err(HistoryError::Unavailable(format!("{address}: {refusal}"))),
            Err(error) => Err(HistoryError::Unavailable(error.to_string())),
        }
    }
}

/// Connects to the endpoints, and then to any other members of the newest view. Returns the members sorted by id, and a
/// line for each address that did not respond.
async fn find_members(endpoints: &[Endpoint], tls: Option<&Tls>) -> (Vec<Member>, Vec<String>) {
    let given: BTreeSet<String> = endpoints.iter().map(ToString::to_string).collect();
    let mut answers = join_all(given.iter().cloned().map(|address| connect(address, tls))).await;
    let (addresses, hidden) = missing_members(&given, &answers);
    answers.extend(join_all(addresses.into_iter().map(|address| connect(address, tls))).await);

    let mut members = Vec::new();
    let mut unanswered = Vec::new();
    for answer in answers {
        match answer {
            Ok((member, _)) => members.push(member),
            Err(error) => unanswered.push(error.to_string()),
        }
    }
    if !hidden.is_empty() {
        let ids = hidden.join(" and member ");
        unanswered.push(format!("member {ids}: unreachable, because this address leads only to one member"));
    }

    // Two addresses can lead to the same member. Members of different clusters are kept, so that the caller notices
    // them.
    members.sort_by_key(|member| member.id);
    members.dedup_by_key(|member| (member.id, member.connected.cluster));
    (members, unanswered)
}

/// A connected member and the view it knows, or the reason it could not be reached.
type DialResult = Result<(Member, Option<ViewSummary>), QueryError>;

async fn connect(address: String, tls: Option<&Tls>) -> DialResult {
    let connected = dial_member(&address, tls).await?;
    let status = answer_of(&address, connected.server.service.status(context())).await?;
    Ok((Member { id: status.id, address, connected }, status.view))
}

/// Finds the members of the newest view that the client has neither dialled nor reached under another address.
/// Returns their addresses, and the ids of those whose address is hidden.
fn missing_members(given: &BTreeSet<String>, answers: &[DialResult]) -> (Vec<String>, Vec<String>) {
    let mut addresses = Vec::new();
    let mut hidden = Vec::new();
    let views = answers.iter().flatten().filter_map(|(_, view)| view.as_ref());
    let Some(newest) = views.max_by_key(|view| view.id) else { return (addresses, hidden) };

    for listed in newest.members.iter().take(ADDRESSES_MAX) {
        let is_reached = answers.iter().flatten().any(|(member, _)| member.id == listed.id);
        if is_reached || given.contains(&listed.address) {
            continue;
        }
        // If one member forwards the client's connection to another, the reported view has no addresses.
        if listed.address.is_empty() {
            hidden.push(listed.id.to_string());
        } else {
            addresses.push(listed.address.clone());
        }
    }
    (addresses, hidden)
}
