//! Stores and reads extents at all members, or in the bucket.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::sync::Mutex;
use tokio::time::timeout;
use wire::{Endpoint, Tls};

use super::bucket::Bucket;
use super::credentials::Credentials;
use super::member::{Member, Report, context, status_of};
use super::primary::{StoreClient, StoreError};
use crate::model::change::{BucketUse, Command, CopyId, ExtentId};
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
/// Longest pause before a request to the bucket is repeated.
const BUCKET_PAUSE_MAX: Duration = Duration::from_secs(4);
/// Stands for the bucket among the copies of an extent.
const IN_BUCKET: CopyId = 0;

/// Connections to all members.
#[derive(Debug)]
pub(crate) struct Copies {
    tls: Option<Tls>,
    members: Vec<Slot>,
    /// The member that has answered the last read.
    reads_from: AtomicUsize,
    /// What the primary has last reported.
    details: parking_lot::Mutex<Details>,
    bucket: parking_lot::Mutex<Option<(BucketUse, Arc<Bucket>)>>,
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
            bucket: None.into(),
        }
    }

    /// What the primary has last reported.
    pub(crate) fn details(&self) -> Details {
        self.details.lock().clone()
    }

    /// Waits until a primary serves, and returns what it reports.
    pub(crate) async fn wait_for_details(&self, store: &StoreClient) -> Result<Details, String> {
        let began = Instant::now();
        loop {
            store.execute(&Command::NOTHING).await.map_err(|error| error.to_string())?;
            match self.refresh().await?.into_iter().find(|(status, _)| status.is_primary) {
                Some((_, details)) => return details.ok_or_else(|| StoreError::OldRelease.to_string()),
                None if began.elapsed() >= OPERATION_TIMEOUT => return Err("no primary of the store answered".into()),
                None => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Begins to use the bucket that the primary has last reported. Returns whether there is one.
    pub(crate) fn use_bucket(&self, credentials: Option<&Credentials>) -> Result<bool, String> {
        let Details { id: Some(id), bucket: Some(used), .. } = self.details() else { return Ok(false) };
        let bucket = Arc::new(Bucket::new(&used.address, id, credentials)?);
        *self.bucket.lock() = Some((used, bucket));
        Ok(true)
    }

    pub(crate) fn bucket(&self) -> Option<Arc<Bucket>> {
        self.bucket.lock().as_ref().map(|(_, bucket)| Arc::clone(bucket))
    }

    /// The bucket, if the extent belongs into it.
    pub(crate) fn bucket_of(&self, extent: ExtentId) -> Option<Arc<Bucket>> {
        self.bucket.lock().as_ref().filter(|(used, _)| used.has(extent)).map(|(_, bucket)| Arc::clone(bucket))
    }

    /// Checks that the bucket answers, if there is one.
    pub(crate) async fn check_bucket(&self) -> Result<(), String> {
        match self.bucket() {
            Some(bucket) => bucket.check().await,
            None => Ok(()),
        }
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
    /// the directories that have it. An extent of the bucket goes there instead.
    pub(crate) async fn put(&self, extent: ExtentId, data: &Bytes) -> Vec<CopyId> {
        if let Some(bucket) = self.bucket_of(extent) {
            let mut pause = RETRY_PAUSE;
            while let Err(problem) = bucket.put(extent, data).await {
                bucket.warn(&format!("changes wait: {problem}"));
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(BUCKET_PAUSE_MAX);
            }
            return vec![IN_BUCKET];
        }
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

    /// Reads blocks of an extent from the bucket or any member. Returns fewer than `count` blocks if
    /// the extent ends before. Returns `None` if the blocks are not available.
    pub(crate) async fn get(&self, extent: ExtentId, first: u32, count: u32) -> Option<Bytes> {
        if let Some(bucket) = self.bucket_of(extent) {
            return bucket.get(extent, first, count).await.inspect_err(|error| bucket.warn(&error.to_string())).ok();
        }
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
