//! `yfs store`: a member of the store.

use std::process::ExitCode;

use super::PROGRAM;
use super::flags::StoreFlags;
use crate::store::server;

/// Runs the member until a signal arrives or it cannot continue.
pub(super) async fn run(flags: StoreFlags) -> ExitCode {
    match PROGRAM.resolve(flags.serve, flags.config, |_| flags.credentials.read()) {
        Ok((settings, credentials)) => {
            PROGRAM.serve(&settings, async || server::start(settings.clone(), credentials.clone()).await).await
        }
        Err(line) => PROGRAM.complain(&line),
    }
}
