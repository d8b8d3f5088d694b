//! `yfs upgrade`: moves names and small files from the members' memory into a database, and enables patches
//! and replays.

use std::process::ExitCode;

use super::PROGRAM;
use super::flags::AccessFlags;

pub(super) async fn run(flags: AccessFlags) -> ExitCode {
    match Box::pin(upgrade(&flags)).await {
        Ok(()) => PROGRAM.print(
            "the store now uses the current format, which keeps metadata on disk and lets mounts \
             replay unsaved changes after an outage\n",
        ),
        Err(line) => PROGRAM.complain(&line),
    }
}

async fn upgrade(flags: &AccessFlags) -> Result<(), String> {
    let store = flags.client()?;
    store.upgrade().await.map_err(|error| error.to_string())?
}
