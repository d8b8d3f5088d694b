//! `yfs upgrade`: moves names and small files from the members' memory into a database, and enables patches.

use std::process::ExitCode;

use super::PROGRAM;
use super::flags::AccessFlags;
use crate::client::copies::Copies;
use crate::client::primary::StoreError;

pub(super) async fn run(flags: AccessFlags) -> ExitCode {
    match Box::pin(upgrade(&flags)).await {
        Ok(()) => PROGRAM.print("the store keeps names and small files in a database\n"),
        Err(line) => PROGRAM.complain(&line),
    }
}

async fn upgrade(flags: &AccessFlags) -> Result<(), String> {
    let ((endpoints, tls), store) = (flags.store()?, flags.client()?);
    store.upgrade().await.map_err(|error| error.to_string())??;
    // An older primary reports success when the store has the newest format that this primary knows.
    let details = Copies::new(&endpoints, tls).wait_for_details(&store).await?;
    if details.has_patches { Ok(()) } else { Err(StoreError::OldRelease.to_string()) }
}
