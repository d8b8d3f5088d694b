//! A script for the fake cluster, whose members report a fixed status, list many locks and serve backups.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, pending};
use lock_protocol::{
    Activity, BackupAnswer, BackupHeader, BackupRequest, LockEntry, LockName, LockServiceRequest as Request,
    LockServiceResponse as Response, LocksPage, MemberChange, MemberStatus, Query, QueryAnswer, Refusal, Role,
    ViewMember, ViewSummary, WatchedLock,
};
use test_cluster::fake::Cluster;
use test_size::short_or_long;

/// Number of locks per response.
const PAGE: usize = 1000;
/// The state in every member's backup.
pub(crate) const STATE: &[u8] = b"the state of all";
/// CRC32C of [`STATE`].
const STATE_CRC32C: u32 = 0x7be0_2b35;

/// Header of that backup.
pub(crate) fn backup_header() -> BackupHeader {
    let name = "test".to_owned();
    let state_bytes = STATE.len() as u64;
    BackupHeader { cluster: 7, name, member: 1, view: 4, op: 9, taken_us: 1, state_bytes, state_crc32c: STATE_CRC32C }
}

/// Members of a cluster of three. Member 1 is the primary of view 4.
pub(crate) struct Members {
    /// The members' addresses. The address of a member that was not started refuses connections.
    pub(crate) addresses: Vec<String>,
    _cluster: Cluster,
}

/// Starts the first `count` members. The view lists all three.
pub(crate) fn start(count: usize) -> Members {
    start_listed(count, |addresses| addresses.to_vec(), count > 1, Duration::ZERO)
}

/// Starts members that report their status after this delay.
pub(crate) fn start_slow(count: usize, delay: Duration) -> Members {
    start_listed(count, |addresses| addresses.to_vec(), true, delay)
}

/// Starts active members whose view lists addresses that only they can reach, as in a container network.
pub(crate) fn start_behind_published_ports(count: usize) -> Members {
    start_listed(count, |_| vec![NOWHERE.to_owned(); 3], true, Duration::ZERO)
}

/// Starts the backups of a primary that runs at another address.
pub(crate) fn start_with_primary_at(primary: String) -> Members {
    start_listed(3, |addresses| [&[primary], &addresses[1..]].concat(), true, Duration::ZERO)
}

/// Port 1 on this host, where nothing listens.
const NOWHERE: &str = "127.0.0.1:1";

fn start_listed(
    count: usize,
    listed: impl FnOnce(&[String]) -> Vec<String>,
    can_commit: bool,
    delay: Duration,
) -> Members {
    let cluster = Cluster::start(count);
    cluster.control.cluster.store(7, Ordering::SeqCst);
    let mut addresses = cluster.addresses();
    addresses.resize(3, NOWHERE.to_owned());
    let script = Script { addresses: listed(&addresses), can_commit, delay, promotions: AtomicUsize::new(0) };
    cluster.control.script.get_or_init(|| Box::new(move |member, request| script.answer(member as u64 + 1, request)));
    Members { addresses, _cluster: cluster }
}

struct Script {
    /// The addresses as listed in the view.
    addresses: Vec<String>,
    /// Whether a member gets a response from a majority.
    can_commit: bool,
    /// Delay before a member reports its status.
    delay: Duration,
    /// Number of requests to promote member 3. Only the third one gets the result.
    promotions: AtomicUsize,
}

/// The names of the locks on a page, and whether there are more.
fn page(after: Option<&LockName>, limit: usize) -> (impl Iterator<Item = LockName>, bool) {
    let first = after.map_or(0, |after| after.as_str().parse::<usize>().expect("a listed name") + 1);
    let end = locks().min(first + limit);
    ((first..end).map(|number| LockName::new(format!("{number:07}")).expect("a name")), end < locks())
}

impl Script {
    fn answer(&self, id: u64, request: &Request) -> Option<BoxFuture<'static, Response>> {
        let answer = match request {
            Request::Status {} => {
                let status = Response::Status(self.status(id));
                return Some(tokio::time::sleep(self.delay).map(|()| status).boxed());
            }
            Request::Query { .. } if !self.can_commit => return Some(pending().boxed()),
            Request::Query { query: Query::Locks { after, .. } } => {
                let (names, more) = page(after.as_ref(), PAGE);
                let entry = |name| LockEntry { name, holders: Vec::new(), waiters: Vec::new() };
                Response::Query(Ok(QueryAnswer::Locks { entries: names.map(entry).collect(), more }))
            }
            Request::ReadLocks { read } => {
                let (names, more) = page(read.after.as_ref(), read.limit as usize);
                let locks = names.map(WatchedLock::free).collect();
                Response::ReadLocks(Ok(LocksPage { op: 9, locks, more, position: None }))
            }
            Request::ChangeMembers { change } => Response::ChangeMembers(self.change_members(change)),
            Request::Backup { request } => Response::Backup(backup(id, request)),
            Request::Activity {} => {
                Response::Activity(Some(Activity { sessions: 3, locks: 12, waiters: 1, grants: 40, expired: 0 }))
            }
            _ => return None,
        };
        Some(std::future::ready(answer).boxed())
    }

    /// A member that was the primary until just now redirects to itself.
    fn change_members(&self, change: &MemberChange) -> Result<u64, Refusal> {
        if matches!(change, MemberChange::Promote { member: 3 }) {
            return if self.promotions.fetch_add(1, Ordering::SeqCst) < 2 { Err(Refusal::Unknown) } else { Ok(5) };
        }
        Err(Refusal::NotPrimary { hint: self.addresses.first().cloned() })
    }

    fn status(&self, id: u64) -> MemberStatus {
        let listed = |(place, address): (usize, &String)| {
            let id = place as u64 + 1;
            let role = if id == 3 { Role::Syncing } else { Role::Backup };
            ViewMember { id, address: address.clone(), role }
        };
        let members = self.addresses.iter().enumerate().map(listed).collect();
        MemberStatus {
            id,
            cluster: 7,
            role: if id == 1 { Role::Primary } else { Role::Backup },
            serving: true,
            waits_for: None,
            view: Some(ViewSummary { id: 4, primary: 1, in_sync: vec![1, 2], members }),
            applied_op: 9,
            commit_op: 9,
            last_op: 9,
            state_hash: "00000000000000aa".to_owned(),
            durability: "nvm: file, durable".to_owned(),
            pid: std::process::id(),
        }
    }
}

fn backup(id: u64, request: &BackupRequest) -> Result<BackupAnswer, Refusal> {
    match request {
        BackupRequest::Begin if id == 2 => Err(Refusal::Busy("another backup is being fetched".to_owned())),
        BackupRequest::Begin => Ok(BackupAnswer::Begun(backup_header())),
        BackupRequest::Part { offset, .. } => {
            let rest = &STATE[usize::try_from(*offset).expect("it is short")..];
            Ok(BackupAnswer::Part(rest[..rest.len().min(3)].to_vec()))
        }
    }
}

/// Number of locks that the primary lists. In the long test run, this exceeds any fixed limit.
pub(crate) fn locks() -> usize {
    short_or_long(100_500, 1_000_500)
}
