//! Stores and reads extents on the members, or in the bucket.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryFutureExt};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;
use wire::{Endpoint, Tls};

use super::bucket::{Bucket, ReadError};
use super::credentials::Credentials;
use super::member::{Member, Report, context, describe, no_response, status_of};
use super::primary::StoreClient;
use super::slow_traffic::SlowTraffic;
use crate::model::change::{BucketUse, Command, CopyId, ExtentId};
use crate::model::limits::{BLOCK_BYTES, OPERATION_TIMEOUT};
use crate::model::service::Details;

/// Timeout for establishing a connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait without progress. This doubles each time too few members store an extent, up to
/// [`OPERATION_TIMEOUT`], because their disks may be slow.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the other members once a majority has an extent. Those that miss it copy it later.
const STRAGGLER_WAIT: Duration = Duration::from_millis(100);
/// Delay before retrying an extent that too few members have stored.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of concurrent reads. A member accepts 256 calls per connection, and some are needed for writes.
const READS_MAX: usize = 64;

/// Connections to all members.
#[derive(Debug)]
pub(crate) struct Copies {
    tls: Option<Tls>,
    link: SlowTraffic,
    members: parking_lot::Mutex<Vec<Arc<Slot>>>,
    /// The member that served the last read.
    reads_from: AtomicUsize,
    read_permits: Semaphore,
    /// The details most recently reported by the primary.
    details: parking_lot::Mutex<Details>,
    bucket: parking_lot::Mutex<Option<(BucketUse, Arc<Bucket>)>>,
}

/// One address of a member, and its connection. Two addresses can lead to the same member.
#[derive(Debug)]
struct Slot {
    endpoint: Endpoint,
    /// Id of the member that last responded at this address.
    id: parking_lot::Mutex<Option<u64>>,
    member: Mutex<Option<Arc<Member>>>,
    /// Free space for extents in bytes, as of the last response. `None` if the member is not responding.
    free_bytes: parking_lot::Mutex<Option<u64>>,
}

impl Copies {
    pub(crate) fn new(endpoints: &[Endpoint], tls: Option<Tls>) -> Self {
        Copies {
            tls,
            link: SlowTraffic::default(),
            members: endpoints.iter().map(Slot::new).collect::<Vec<_>>().into(),
            reads_from: AtomicUsize::new(0),
            read_permits: Semaphore::new(READS_MAX),
            details: Default::default(),
            bucket: None.into(),
        }
    }

    /// Treats these connections and those of `store` as sharing one link.
    pub(crate) fn sharing_link_with(self, store: &StoreClient) -> Self {
        Copies { link: store.link.clone(), ..self }
    }

    /// The details most recently reported by the primary.
    pub(crate) fn details(&self) -> Details {
        self.details.lock().clone()
    }

    /// Waits for an active primary, and returns the details that it reports.
    pub(crate) async fn wait_for_details(&self, store: &StoreClient) -> Result<Details, String> {
        let began = Instant::now();
        loop {
            store.execute(&Command::NOTHING).await.map_err(|error| error.to_string())?;
            match self.refresh().await?.into_iter().find(|(status, _)| status.is_primary) {
                Some((_, Some(details))) => return Ok(details),
                _ if began.elapsed() >= OPERATION_TIMEOUT => {
                    return Err("the store has no active primary; run 'yfs status', and make sure that a majority of \
                                the members are running"
                        .into());
                }
                _ => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Starts using the bucket that the primary last reported. Returns whether there is one.
    pub(crate) fn use_bucket(&self, credentials: Option<&Credentials>) -> Result<bool, String> {
        let Details { id: Some(id), bucket: Some(used), .. } = self.details() else { return Ok(false) };
        let bucket = Arc::new(Bucket::new(&used.address, id, credentials)?);
        *self.bucket.lock() = Some((used, bucket));
        Ok(true)
    }

    pub(crate) fn bucket(&self) -> Option<Arc<Bucket>> {
        self.bucket.lock().as_ref().map(|(_, bucket)| Arc::clone(bucket))
    }

    /// The bucket, if this extent belongs in it.
    pub(crate) fn bucket_of(&self, extent: ExtentId) -> Option<Arc<Bucket>> {
        self.bucket.lock().as_ref().filter(|(used, _)| used.contains(extent)).map(|(_, bucket)| Arc::clone(bucket))
    }

    /// Checks that the bucket responds, if there is one.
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

    /// Whether the store is known to use patches.
    pub(crate) fn has_patches(&self) -> bool {
        self.details.lock().has_patches
    }

    /// Free space for extents that is available on a majority of the members, in bytes. A full member therefore counts
    /// as a stopped one.
    pub(crate) fn free_bytes(&self) -> u64 {
        let mut free: Vec<u64> = self.slots().iter().filter_map(|slot| *slot.free_bytes.lock()).collect();
        free.sort_unstable();
        free.into_iter().rev().take(self.majority()).min().unwrap_or(u64::MAX)
    }

    /// Queries all members for their status, and records their free space. Returns an error if none responds.
    pub(crate) async fn refresh(&self) -> Result<Vec<Report>, String> {
        let answers = self.reports().await;
        match answers.first() {
            Some((endpoint, Err(problem))) if answers.iter().all(|(_, answer)| answer.is_err()) => Err(format!(
                "cannot reach any member of the store ({endpoint}: {problem}); check that the members are running and \
                 that their addresses are correct"
            )),
            _ => Ok(answers.into_iter().flat_map(|(_, answer)| answer).collect()),
        }
    }

    /// Queries all members for their status, including members that we only learn about from the others.
    pub(crate) async fn reports(&self) -> Vec<(Endpoint, Result<Report, String>)> {
        let before = self.members();
        let reports = self.query_all().await;
        if self.members().iter().all(|member| before.contains(member)) { reports } else { self.query_all().await }
    }

    /// Queries all known addresses for their status, records what they report, and returns the responses.
    async fn query_all(&self) -> Vec<(Endpoint, Result<Report, String>)> {
        let asked = self.slots().into_iter().map(async |slot| {
            let status = status_of(&slot.endpoint, self.tls.as_ref()).await;
            *slot.free_bytes.lock() = status.as_ref().ok().map(|(status, _)| status.free_bytes);
            if let Ok((status, _)) = &status {
                *slot.id.lock() = Some(status.member);
            }
            (slot.endpoint.clone(), status)
        });
        let answers = join_all(asked).await;
        self.adopt_details(&answers);
        answers
    }

    /// Records the details reported by the primary, and adopts the member list reported by an active member.
    fn adopt_details(&self, answers: &[(Endpoint, Result<Report, String>)]) {
        let reports = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
        let primary = reports.clone().find(|(status, _)| status.is_primary);
        if let Some((_, Some(details))) = primary {
            let mut known = self.details.lock();
            // An operation relies on patches from start to finish, so this flag is never cleared.
            let has_patches = details.has_patches || known.has_patches;
            *known = Details { has_patches, ..details.clone() };
        }

        // The primary has the most recent list. Failing that, use an active backup.
        let serving = reports.filter(|(status, _)| status.is_serving);
        let Some((_, Some(newest))) = serving.max_by_key(|(status, _)| status.is_primary) else { return };
        // A store without a database has a fixed membership.
        let has_database = newest.id.is_some();
        if has_database {
            self.adopt_member_list(&newest.members);
        }
    }

    /// Switches to the members that the store lists. An address stays in use as long as a member responds there,
    /// because this host may reach it at a different address than the other members do.
    fn adopt_member_list(&self, listed: &[(u64, String)]) {
        let slots = self.slots();
        let mut members = Vec::new();
        for slot in &slots {
            if slot.stays_in_use(listed, &slots) {
                members.push(slot.endpoint.clone());
            }
        }

        // The listed address is only needed if the member responds at none of the known ones.
        for (id, address) in listed {
            if !is_reachable(&slots, *id)
                && let Ok(address) = address.parse::<Endpoint>()
                && !members.contains(&address)
            {
                members.push(address);
            }
        }
        self.set_members(&members);
    }

    /// Replaces the members' addresses.
    pub(crate) fn set_members(&self, members: &[Endpoint]) {
        let mut slots = self.members.lock();
        let slot = |endpoint: &Endpoint| {
            slots.iter().find(|slot| slot.endpoint == *endpoint).map_or_else(|| Slot::new(endpoint), Arc::clone)
        };
        *slots = members.iter().map(slot).collect();
    }

    /// The addresses in use.
    pub(crate) fn members(&self) -> Vec<Endpoint> {
        self.members.lock().iter().map(|slot| slot.endpoint.clone()).collect()
    }

    fn slots(&self) -> Vec<Arc<Slot>> {
        self.members.lock().clone()
    }

    /// Number of members that must store an extent.
    fn majority(&self) -> usize {
        let reported = self.details.lock().majority as usize;
        if reported > 0 { reported } else { self.members.lock().len() / 2 + 1 }
    }

    /// Stores an extent (an immutable piece of file data) on all members, retrying until a majority has it.
    ///
    /// Each member keeps its extents in one directory. Returns the ids of the directories that have this extent, which
    /// the store uses to check for a majority.
    pub(crate) async fn put(&self, extent: ExtentId, data: &Bytes) -> Vec<CopyId> {
        let mut attempt_timeout = ANSWER_TIMEOUT;
        let mut copies = Vec::new();
        let mut confirmed_at = Vec::new();
        loop {
            let slots = self.slots();
            let majority = self.majority();
            // Uploading again to an address that already has the extent would waste bandwidth. It could also hide an
            // outage, because file operations extend their timeout while a slow upload is making progress.
            let unconfirmed = slots.iter().filter(|slot| !confirmed_at.contains(&slot.endpoint));
            let mut answers: FuturesUnordered<_> = unconfirmed
                .map(|slot| {
                    self.put_to(slot, extent, data, attempt_timeout).map_ok(|copy| (slot.endpoint.clone(), copy))
                })
                .collect();

            let mut problem = String::new();
            loop {
                // Once a majority has the extent, a slow member must not delay the write. It will copy the extent
                // later.
                let next = if copies.len() >= majority {
                    timeout(STRAGGLER_WAIT, answers.next()).await.unwrap_or(None)
                } else {
                    answers.next().await
                };
                let Some(answer) = next else { break };
                match answer {
                    Ok((endpoint, copy)) => {
                        confirmed_at.push(endpoint);
                        // Two addresses may lead to the same member.
                        if !copies.contains(&copy) {
                            copies.push(copy);
                        }
                    }
                    Err(error) => problem = error,
                }
            }
            if copies.len() >= majority {
                return copies;
            }

            tracing::warn!(
                "cannot save changes yet, because too few store members are accepting file data ({problem}); retrying"
            );
            tokio::time::sleep(RETRY_PAUSE).await;
            attempt_timeout = (attempt_timeout * 2).min(OPERATION_TIMEOUT);
        }
    }

    async fn put_to(&self, slot: &Slot, extent: ExtentId, data: &Bytes, limit: Duration) -> Result<CopyId, String> {
        let member = self.member(slot).await?;
        let answer = member.await_response(limit, member.client.put_extent(context(), extent, data.clone())).await;
        member.rejects_extents.store(matches!(answer, Some(Ok(Err(_)))), Ordering::Relaxed);
        let answer = answer.ok_or_else(|| format!("{}: {}", slot.endpoint, no_response(limit)));
        match answer.and_then(|answer| answer.map_err(|error| format!("{}: {}", slot.endpoint, describe(&error)))) {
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

    /// Reads blocks of an extent from the bucket or any member. Returns fewer than `count` blocks if the extent ends
    /// first, and `None` if the blocks are not available.
    pub(crate) async fn get(&self, extent: ExtentId, first: u32, count: u32) -> Option<Bytes> {
        let _permit = self.read_permits.acquire().await;
        if let Some(bucket) = self.bucket_of(extent) {
            return bucket.get(extent, first, count).await.inspect_err(|error| bucket.warn(&error.to_string())).ok();
        }

        // Start with the member that responded last, so that an unresponsive member does not delay every read.
        let start = self.reads_from.load(Ordering::Relaxed);
        let slots = self.slots();
        for index in (0..slots.len()).map(|index| (start + index) % slots.len()) {
            let slot = &slots[index];
            let Ok(member) = self.member(slot).await else { continue };
            match member.await_response(ANSWER_TIMEOUT, member.client.get_extent(context(), extent, first, count)).await
            {
                Some(Ok(Some(data))) if !data.is_empty() && data.len().is_multiple_of(BLOCK_BYTES) => {
                    self.reads_from.store(index, Ordering::Relaxed);
                    return Some(data);
                }
                // The member lacks the blocks, but its connection works.
                Some(Ok(_)) => {}
                Some(Err(_)) | None => slot.forget(&member).await,
            }
        }
        None
    }

    /// Reads individual blocks of a damaged extent, each from any copy in which it is intact. Blocks with no intact
    /// copy are omitted.
    pub(crate) async fn salvage(&self, extent: ExtentId, wanted: &[u32]) -> BTreeMap<u32, Bytes> {
        if let Some(bucket) = self.bucket_of(extent) {
            return salvage_from_bucket(&bucket, extent, wanted).await;
        }

        let mut found = BTreeMap::new();
        for slot in self.slots() {
            let Ok(member) = self.member(&slot).await else { continue };
            for &number in wanted {
                if found.contains_key(&number) {
                    continue;
                }
                let answer = timeout(ANSWER_TIMEOUT, member.client.get_extent(context(), extent, number, 1)).await;
                // After a timeout or a broken connection, the next member gets the remaining requests.
                let Ok(Ok(block)) = answer else { break };
                if let Some(block) = block
                    && block.len() == BLOCK_BYTES
                {
                    found.insert(number, block);
                }
            }
        }
        found
    }

    /// Asks all members to read these extents. Returns, for each member, which of them it has intact.
    pub(crate) async fn verify(&self, extents: &[ExtentId]) -> Vec<Result<Vec<bool>, String>> {
        let verify = async |slot: &Slot| {
            let member = self.member(slot).await?;
            let answer = member.ask(|client| client.verify(context(), extents.to_vec())).await;
            if answer.is_err() {
                slot.forget(&member).await;
            }
            answer.map_err(|problem| format!("{}: {problem}", slot.endpoint))
        };
        join_all(self.slots().iter().map(|slot| verify(slot))).await
    }

    async fn member(&self, slot: &Slot) -> Result<Arc<Member>, String> {
        let mut member = slot.member.lock().await;
        if member.is_none() {
            let dialled = Member::dial_over(&self.link, &slot.endpoint, self.tls.as_ref(), DIAL_TIMEOUT).await;
            *member = Some(dialled.map_err(|error| format!("{}: {error}", slot.endpoint))?);
        }
        member.clone().ok_or_else(|| "no connection".into())
    }
}

/// Reads whichever of the wanted blocks are intact in the bucket. Stops at the first failed request.
async fn salvage_from_bucket(bucket: &Bucket, extent: ExtentId, wanted: &[u32]) -> BTreeMap<u32, Bytes> {
    let mut found = BTreeMap::new();
    for &number in wanted {
        match bucket.get(extent, number, 1).await {
            Ok(block) => drop(found.insert(number, block)),
            Err(ReadError::Lost(_)) => {}
            // The server also rejects a range beyond the end of a truncated object.
            Err(ReadError::Failed(_)) => break,
        }
    }
    found
}

/// Whether the member with this id responds at one of the addresses.
fn is_reachable(slots: &[Arc<Slot>], id: u64) -> bool {
    slots.iter().any(|slot| slot.is_answering() && *slot.id.lock() == Some(id))
}

impl Slot {
    fn new(endpoint: &Endpoint) -> Arc<Self> {
        Arc::new(Slot {
            endpoint: endpoint.clone(),
            id: None.into(),
            member: Mutex::default(),
            free_bytes: None.into(),
        })
    }

    fn is_answering(&self) -> bool {
        self.free_bytes.lock().is_some()
    }

    /// Whether to keep this address. It is dropped if the store does not list its member, or if that member only
    /// responds at another address.
    fn stays_in_use(&self, listed: &[(u64, String)], all: &[Arc<Slot>]) -> bool {
        let last_id = *self.id.lock();
        // An address that has never responded could belong to any member.
        let Some(id) = last_id else { return true };
        let is_listed = listed.iter().any(|(other, _)| *other == id);
        is_listed && (self.is_answering() || !is_reachable(all, id))
    }

    /// Closes a broken connection, unless another request has already replaced it.
    async fn forget(&self, broken: &Arc<Member>) {
        let mut member = self.member.lock().await;
        if member.as_ref().is_some_and(|member| Arc::ptr_eq(member, broken)) {
            *member = None;
        }
    }
}
