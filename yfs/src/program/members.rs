//! `yfs members`: adds, removes and replaces store members.
//!
//! An extent is an immutable sequence of a file's blocks, stored on the members or in an object storage bucket. `store`
//! is the client for the primary, and `copies` is the client for all members and their extents. Each member's report
//! includes *details*, which list the members and the bucket.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use super::flags::{AccessFlags, MemberFlags, MembersCommand};
use super::progress::Progress;
use super::{PROGRAM, check};
use crate::client::copies::Copies;
use crate::client::member::{Member, context};
use crate::client::primary::{Extents, StoreClient};
use crate::model::change::ExtentId;
use crate::model::inode::Ino;
use crate::model::limits::{OPERATION_TIMEOUT, REFRESH_INTERVAL, VERIFIED_MAX};
use crate::model::service::MemberChange;
use crate::plural::count_with_noun;

/// Maximum number of files to list when refusing a change.
const LISTED_FILES_MAX: usize = 10;
/// Interval between checks of the members.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between progress messages while waiting.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which every running mount has learned a new member list. An unresponsive member delays their queries.
const PROPAGATION_DELAY: Duration = REFRESH_INTERVAL.saturating_mul(3);

pub(super) async fn run(command: MembersCommand) -> ExitCode {
    let (access, change, accepts_loss) = match command {
        MembersCommand::Add(MemberFlags { id, address, access }) => {
            (access, MemberChange::Add(id, address.to_string()), false)
        }
        MembersCommand::Replace { member: MemberFlags { id, address, access }, loss } => {
            (access, MemberChange::Replace(id, address.to_string()), loss.accept_data_loss)
        }
        MembersCommand::Remove { id, loss, access } => (access, MemberChange::Remove(id), loss.accept_data_loss),
    };
    match Box::pin(change_membership(&access, &change, accepts_loss)).await {
        Ok(report) => PROGRAM.print(&report),
        Err(line) => PROGRAM.complain(&line),
    }
}

/// Changes the membership, and returns a message for the operator. Unless `accepts_loss` is set, this first checks that
/// no extent would lose its last copy.
async fn change_membership(access: &AccessFlags, change: &MemberChange, accepts_loss: bool) -> Result<String, String> {
    let (endpoints, tls) = access.store()?;
    let store = access.client()?;
    let copies = Copies::new(&endpoints, tls);
    let mut is_repeated = false;
    match *change {
        MemberChange::Remove(id) => {
            let members = copies.wait_for_details(&store).await?.members;
            if members.iter().all(|(other, _)| *other != id) {
                return Err(format!("the store has no member {id}; run 'yfs status' to list the members"));
            }
            if !accepts_loss {
                // Waiting lets the other members copy what they are missing, but only reading the copies proves them
                // intact.
                wait_for_others(&copies, &store, id).await?;
                verify_other_copies(access, &copies, &store, id).await?;
            }
            wait_for_mounts(&copies, &store).await?;
        }
        // The store abandons that member's current directory, and with it, copies of extents. This is meant for a lost
        // member, so it must not be active. Unlike a removal, this does not wait for the others to copy from it.
        MemberChange::Replace(id, ref address) => {
            // The primary ignores a repeated replacement, so that case needs no checks.
            is_repeated = copies.wait_for_details(&store).await?.members.contains(&(id, address.clone()));
            if !is_repeated {
                let reports = copies.refresh().await?;
                if reports.iter().any(|(status, _)| status.member == id && status.is_serving) {
                    return Err(format!("member {id} is still running; stop it before replacing it"));
                }
                if !accepts_loss {
                    verify_other_copies(access, &copies, &store, id).await?;
                }
            }
        }
        // Adding a member removes no copies, so it needs no check.
        MemberChange::Add(..) => {}
    }
    // The outer error is a failed request. The inner one is the primary's reason for refusing the change.
    store.change_members(change).await.map_err(|error| error.to_string())??;

    Ok(match change {
        MemberChange::Remove(id) => format!("removed member {id}\n"),
        MemberChange::Replace(id, address) if is_repeated => format!(
            "member {id} is already at {address}, so nothing changed; if its data is lost, start it there with an \
             empty data directory\n"
        ),
        MemberChange::Add(id, address) | MemberChange::Replace(id, address) => {
            format!("member {id} is now registered at {address}; start it there with an empty data directory\n")
        }
    })
}

/// Fails unless, for every extent, a member other than `leaving` has read an intact copy. Extents written in the
/// meantime need no check, because a majority of the members stores them.
async fn verify_other_copies(
    access: &AccessFlags,
    copies: &Copies,
    store: &StoreClient,
    leaving: u64,
) -> Result<(), String> {
    let (_, tls) = access.store()?;
    let bucket = copies.wait_for_details(store).await?.bucket;
    // The store's database rows list the extents. The store may keep deleting unused ones during this check.
    let reader = store.read_state(Extents::Unpinned).await.map_err(|error| error.to_string())?;

    // The extents with no known good copy, each with its file. Those in the bucket do not depend on any member.
    let mut unproven: BTreeMap<ExtentId, Ino> = check::check_rows(reader).await?.extents().into_iter().collect();
    if let Some(bucket) = &bucket {
        unproven.retain(|extent, _| !bucket.contains(*extent));
    }

    let mut progress = Progress::new("extents found on other members", Some(unproven.len() as u64));
    for (endpoint, report) in copies.reports().await {
        // A member that does not respond proves nothing, so skipping it is safe.
        let Ok((status, _)) = report else { continue };
        // A copy only counts if its member will still belong to the store after the change.
        let is_listed = copies.details().members.iter().any(|(id, _)| *id == status.member);
        if status.member == leaving || !is_listed {
            continue;
        }
        let Ok(member) = Member::dial(&endpoint, tls.as_ref(), OPERATION_TIMEOUT).await else { continue };
        remove_verified(&member, &mut unproven, &mut progress).await;
    }

    // Files may have changed since the rows were read. An extent that no file needs requires no copy.
    let remaining: Vec<ExtentId> = unproven.keys().copied().collect();
    for extent in check::unneeded(store, &remaining).await? {
        unproven.remove(&extent);
    }
    if unproven.is_empty() {
        return Ok(());
    }

    let files: BTreeSet<_> = unproven.values().collect();
    let named: Vec<String> = files.iter().take(LISTED_FILES_MAX).map(ToString::to_string).collect();
    Err(format!(
        "this change would lose data, because no other running member has a copy of {} in {} (inodes: {}); \
         start all members and let them catch up, or pass --accept-data-loss to discard this data permanently",
        count_with_noun(unproven.len(), "extent"),
        count_with_noun(files.len(), "file"),
        named.join(", ")
    ))
}

/// Asks a member to read the unproven extents, and removes those that it has intact. Stops if a request fails.
async fn remove_verified(member: &Member, unproven: &mut BTreeMap<ExtentId, Ino>, progress: &mut Progress) {
    let extents: Vec<ExtentId> = unproven.keys().copied().collect();
    for batch in extents.chunks(VERIFIED_MAX) {
        let Ok(answers) = member.ask(|client| client.verify(context(), batch.to_vec())).await else { return };
        for (extent, is_good) in batch.iter().zip(answers) {
            if is_good {
                unproven.remove(extent);
                progress.add(1);
            }
        }
    }
}

/// Waits until the other members have all extents that exist now. Any later extent is on a majority of the members, so
/// at least one of them has it.
async fn wait_for_others(copies: &Copies, store: &StoreClient, removed: u64) -> Result<(), String> {
    let primary = copies.wait_for_details(store).await?;
    let mut said_at = Instant::now();
    for (id, _) in primary.members.iter().filter(|(id, _)| *id != removed) {
        loop {
            let reports = copies.refresh().await?;
            let Some((status, Some(details))) = reports.iter().find(|(status, _)| status.member == *id) else {
                return Err(format!(
                    "member {id} is not responding, so its copy of the data cannot be verified; start or replace it \
                     first"
                ));
            };
            // `complete_op` is the last op as of which the member had all extents that files referred to.
            if details.complete_op >= primary.op {
                break;
            }

            if said_at.elapsed() >= PROGRESS_INTERVAL {
                let missing =
                    status.missing_extents.map_or("its extents".into(), |count| count_with_noun(count, "extent"));
                PROGRAM.warn(&format!(
                    "waiting for member {id} to copy {missing}; if this makes no progress, run 'yfs check --data'"
                ));
                said_at = Instant::now();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Waits until the mounts know the current members. A mount only learns about members from those that it already knows,
/// so it would lose track of the store if they all left first.
async fn wait_for_mounts(copies: &Copies, store: &StoreClient) -> Result<(), String> {
    let age = Duration::from_millis(copies.wait_for_details(store).await?.view_age_ms);
    let has_mounts = copies.refresh().await?.iter().any(|(status, _)| !status.mounts.is_empty());
    if has_mounts && let Some(left) = PROPAGATION_DELAY.checked_sub(age) {
        PROGRAM.warn(&format!(
            "waiting {} for the mounts to learn about the previous membership change",
            wire::readable(left)
        ));
        tokio::time::sleep(left).await;
    }
    Ok(())
}
