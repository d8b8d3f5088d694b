//! `yfs upgrade`: moves names and small files from the members' memory into a database.

use std::process::ExitCode;

use super::PROGRAM;
use super::flags::AccessFlags;

pub(super) async fn run(flags: AccessFlags) -> ExitCode {
    let upgrade = async { flags.client()?.upgrade().await.map_err(|error| error.to_string())? };
    match upgrade.await {
        Ok(()) => PROGRAM.print("the store keeps names and small files in a database\n"),
        Err(line) => PROGRAM.complain(&line),
    }
}
