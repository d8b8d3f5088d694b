//! `yfs remove-mounts`: allows the file system to be used with different lock servers.

use std::process::ExitCode;

use super::PROGRAM;
use super::flags::AccessFlags;
use crate::client::copies::Copies;
use crate::client::primary::StoreClient;
use crate::model::change::Command;

pub(super) async fn run(flags: AccessFlags) -> ExitCode {
    remove(flags).await.unwrap_or_else(|line| PROGRAM.complain(&line))
}

async fn remove(flags: AccessFlags) -> Result<ExitCode, String> {
    let (endpoints, tls) = flags.store()?;
    let members = Copies::new(&endpoints, tls.clone()).refresh().await?;
    let (primary, _) = members.into_iter().find(|(member, _)| member.is_primary).ok_or(
        "the store has no active primary; run 'yfs status', and make sure that a majority of the members are running",
    )?;
    let store = StoreClient::new(endpoints, tls).ok_or("no store addresses; pass --store or set YFS_STORE")?;
    for mount in &primary.mounts {
        let remove = Command::Remove { lock_cluster: primary.lock_cluster, session: mount.session };
        store.execute(&remove).await.map_err(|error| error.to_string())?;
        PROGRAM.announce(&format!("removed the mount at {}\n", mount.place));
    }
    Ok(ExitCode::SUCCESS)
}
