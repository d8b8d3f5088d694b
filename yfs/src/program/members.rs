//! `yfs members`: adds, removes and replaces members of the store.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use super::PROGRAM;
use super::flags::{AccessFlags, MemberFlags, MembersCommand};
use crate::client::copies::Copies;
use crate::client::primary::StoreClient;
use crate::model::limits::REFRESH_INTERVAL;
use crate::model::service::MemberChange;

/// Pause between two looks at the members.
const LOOK: Duration = Duration::from_millis(200);
/// Time between two lines about a wait.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which each running mount knows a list of members. A silent member delays its questions.
const KNOWN_AFTER: Duration = REFRESH_INTERVAL.saturating_mul(3);

pub(super) async fn run(command: MembersCommand) -> ExitCode {
    let start =
        |id, address| format!("member {id} has the address {address}; start it there with an empty directory\n");
    let (access, change, done) = match command {
        MembersCommand::Add(MemberFlags { id, address, access }) => {
            (access, MemberChange::Add(id, address.to_string()), start(id, address))
        }
        MembersCommand::Replace(MemberFlags { id, address, access }) => {
            (access, MemberChange::Replace(id, address.to_string()), start(id, address))
        }
        MembersCommand::Remove { id, access } => {
            (access, MemberChange::Remove(id), format!("member {id} is removed\n"))
        }
    };
    match make(&access, &change).await {
        Ok(()) => PROGRAM.print(&done),
        Err(line) => PROGRAM.complain(&line),
    }
}

async fn make(access: &AccessFlags, change: &MemberChange) -> Result<(), String> {
    let ((endpoints, tls), store) = (access.store()?, access.client()?);
    let copies = Copies::new(&endpoints, tls);
    match *change {
        MemberChange::Remove(id) => {
            wait_for_others(&copies, &store, id).await?;
            wait_for_mounts(&copies, &store).await?;
        }
        // The store gives up the present directory of that member, and with it copies of extents.
        MemberChange::Replace(id, ref address) => {
            let listed = copies.wait_for_details(&store).await?.members.contains(&(id, address.clone()));
            if !listed && copies.refresh().await?.iter().any(|(status, _)| status.member == id && status.is_serving) {
                return Err(format!("member {id} still serves; stop it first"));
            }
        }
        MemberChange::Add(..) => {}
    }
    store.change_members(change).await.map_err(|error| error.to_string())?
}

/// Waits until the other members have all extents that exist now. A later extent is on a majority of the
/// members, so at least one of them has it.
async fn wait_for_others(copies: &Copies, store: &StoreClient, removed: u64) -> Result<(), String> {
    let (primary, mut said_at) = (copies.wait_for_details(store).await?, Instant::now());
    if primary.members.iter().all(|(id, _)| *id != removed) {
        return Err(format!("the store has no member {removed}"));
    }
    for (id, _) in primary.members.iter().filter(|(id, _)| *id != removed) {
        loop {
            let reports = copies.refresh().await?;
            let Some((status, Some(details))) = reports.iter().find(|(status, _)| status.member == *id) else {
                return Err(format!("member {id} does not answer, so it may lack extents; start or replace it first"));
            };
            if details.complete_op >= primary.op {
                break;
            }
            if said_at.elapsed() >= LINE_INTERVAL {
                let missing = status.missing_extents.map_or("its".into(), |missing| missing.to_string());
                PROGRAM.warn(&format!("waiting until member {id} has copied {missing} extents"));
                said_at = Instant::now();
            }
            tokio::time::sleep(LOOK).await;
        }
    }
    Ok(())
}

/// Waits until the mounts know the present members. A mount learns of members only from those that it
/// knows, so it would lose the store if they all left first.
async fn wait_for_mounts(copies: &Copies, store: &StoreClient) -> Result<(), String> {
    let age = Duration::from_millis(copies.wait_for_details(store).await?.view_age_ms);
    let has_mounts = copies.refresh().await?.iter().any(|(status, _)| !status.mounts.is_empty());
    if let Some(left) = KNOWN_AFTER.checked_sub(age).filter(|_| has_mounts) {
        PROGRAM.warn(&format!("waiting {} s, until the mounts know the present members", left.as_secs() + 1));
        tokio::time::sleep(left).await;
    }
    Ok(())
}
