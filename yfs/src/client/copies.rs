//! Stores and reads extents at all members.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::sync::Mutex;
use tokio::time::timeout;
use wire::{Endpoint, Tls};

use super::member::{Member, Report, context, status_of};
use crate::model::change::{CopyId, ExtentId};
use crate::model::limits::{BLOCK_BYTES, OPERATION_TIMEOUT};
use crate::model::service::Details;

/// Longest wait for a connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest wait for an answer. It doubles each time that too few members store an extent, up to
/// [`OPERATION_TIMEOUT`], because their disks may be slow.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for the other members after a majority has an extent. They copy it later.
const GRACE: Duration = Duration::from_millis(100);
/// Pause before an extent that too few members have is stored again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Connections to all members.
#[derive(Debug)]
pub(crate) struct Copies {
    tls: Option<Tls>,
    members: Vec<Slot>,
    /// The member that has answered the last read.
    reads_from: AtomicUsize,
    /// What the primary has last reported.
    details: parking_lot::Mutex<Details>,
}

#[derive(Debug)]
struct Slot {
    endpoint: Endpoint,
    member: Mutex<Option<Arc<Member>>>,
    /// Free space for extents in bytes, as of the last answer. `None` if the member does not answer.
    free_bytes: parking_lot::Mutex<Option<u64>>,
}

impl Copies {
    pub(crate) fn new(endpoints: &[Endpoint], tls: Option<Tls>) -> Self {
        let slot = |endpoint: &Endpoint| Slot {
            endpoint: endpoint.clone(),
            member: Mutex::default(),
            free_bytes: None.into(),
        };
        Copies {
            tls,
            members: endpoints.iter().map(slot).collect(),
            reads_from: AtomicUsize::new(0),
            details: Default::default(),
        }
    }

    /// What the primary has last reported.
    pub(crate) fn details(&self) -> Details {
        self.details.lock().clone()
    }

    /// Whether the store is known to have a database.
    pub(crate) fn has_database(&self) -> bool {
        self.details.lock().id.is_some()
    }

    /// Free space for extents that a majority of the members has, in bytes. So a full member counts like
    /// a stopped one.
    pub(crate) fn free_bytes(&self) -> u64 {
        let mut free: Vec<u64> = self.members.iter().filter_map(|slot| *slot.free_bytes.lock()).collect();
        free.sort_unstable();
        free.into_iter().rev().take(self.members.len() / 2 + 1).min().unwrap_or(u64::MAX)
    }

    /// Asks all members for their state, and notes their free space. Returns an error if none
    /// answers.
    pub(crate) async fn refresh(&self) -> Result<Vec<Report>, String> {
        let asked = self.members.iter().map(async |slot| {
            let status = status_of(&slot.endpoint, self.tls.as_ref()).await;
            *slot.free_bytes.lock() = status.as_ref().ok().map(|(status, _)| status.free_bytes);
            status.map_err(|problem| format!("{}: {problem}", slot.endpoint))
        });
        let answers = join_all(asked).await;
        if let Some((_, Some(details))) = answers.iter().flatten().find(|(status, _)| status.is_primary) {
            self.details.lock().clone_from(details);
        }
        match answers.iter().find_map(|answer| answer.as_ref().err()) {
            Some(problem) if answers.iter().all(Result::is_err) => {
                Err(format!("no member of the store answers; {problem}"))
            }
            _ => Ok(answers.into_iter().flatten().collect()),
        }
    }

    /// Number of members whose addresses were given.
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    /// Stores an extent at all members, and repeats this until a majority has it. Returns the ids of
    /// the directories that have it.
    pub(crate) async fn put(&self, extent: ExtentId, data: &Bytes) -> Vec<CopyId> {
        let mut limit = ANSWER_TIMEOUT;
        loop {
            let mut answers: FuturesUnordered<_> =
                self.members.iter().map(|slot| self.put_to(slot, extent, data, limit)).collect();
            let (mut copies, mut problem) = (Vec::new(), String::new());
            while let Some(answer) = match copies.len() > self.members.len() / 2 {
                true => timeout(GRACE, answers.next()).await.unwrap_or(None),
                false => answers.next().await,
            } {
                match answer {
                    Ok(copy) => copies.push(copy),
                    Err(error) => problem = error,
                }
            }
            if copies.len() > self.members.len() / 2 {
                return copies;
            }
            tracing::warn!("changes wait: too few members of the store accept file data; {problem}");
            tokio::time::sleep(RETRY_PAUSE).await;
            limit = (limit * 2).min(OPERATION_TIMEOUT);
        }
    }

    async fn put_to(&self, slot: &Slot, extent: ExtentId, data: &Bytes, limit: Duration) -> Result<CopyId, String> {
        let member = self.member(slot).await?;
        let answer = timeout(limit, member.client.put_extent(context(), extent, data.clone())).await;
        let answer = answer.map_err(|_| format!("{}: no answer within {limit:?}", slot.endpoint));
        match answer.and_then(|answer| answer.map_err(|error| format!("{}: {error}", slot.endpoint))) {
            Ok(Ok((copy, free_bytes))) => {
                *slot.free_bytes.lock() = Some(free_bytes);
                Ok(copy)
            }
            Ok(Err(refusal)) => Err(format!("{}: {refusal}", slot.endpoint)),
            Err(problem) => {
                slot.forget(&member).await;
                Err(problem)
            }
        }
    }

    /// Reads blocks of an extent from any member that has them. Returns fewer than `count` blocks if
    /// the extent ends before. Returns `None` if no member has the blocks.
    pub(crate) async fn get(&self, extent: ExtentId, first: u32, count: u32) -> Option<Bytes> {
        let start = self.reads_from.load(Ordering::Relaxed);
        for index in (0..self.members.len()).map(|index| (start + index) % self.members.len()) {
            let slot = &self.members[index];
            let Ok(member) = self.member(slot).await else { continue };
            match timeout(ANSWER_TIMEOUT, member.client.get_extent(context(), extent, first, count)).await {
                Ok(Ok(Some(data))) if !data.is_empty() && data.len().is_multiple_of(BLOCK_BYTES) => {
                    self.reads_from.store(index, Ordering::Relaxed);
                    return Some(data);
                }
                Ok(Ok(_)) => {}
                Ok(Err(_)) | Err(_) => slot.forget(&member).await,
            }
        }
        None
    }

    /// Lets all members read these extents. Returns for each member which of them it has without damage.
    pub(crate) async fn verify(&self, extents: &[ExtentId]) -> Vec<Result<Vec<bool>, String>> {
        let verify = async |slot: &Slot| {
            let member = self.member(slot).await?;
            let answer = member.ask(|client| client.verify(context(), extents.to_vec())).await;
            if answer.is_err() {
                slot.forget(&member).await;
            }
            answer.map_err(|problem| format!("{}: {problem}", slot.endpoint))
        };
        join_all(self.members.iter().map(verify)).await
    }

    async fn member(&self, slot: &Slot) -> Result<Arc<Member>, String> {
        let mut member = slot.member.lock().await;
        if member.is_none() {
            let dialled = Member::dial(&slot.endpoint, self.tls.as_ref(), DIAL_TIMEOUT).await;
            *member = Some(dialled.map_err(|error| format!("{}: {error}", slot.endpoint))?);
        }
        member.clone().ok_or_else(|| "no connection".into())
    }
}

impl Slot {
    /// Closes a broken connection, unless another request has replaced it.
    async fn forget(&self, broken: &Arc<Member>) {
        let mut member = self.member.lock().await;
        if member.as_ref().is_some_and(|member| Arc::ptr_eq(member, broken)) {
            *member = None;
        }
    }
}
