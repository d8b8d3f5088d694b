//! `yfs store`: a member of the store.

use std::process::ExitCode;

use rsm_service::{BootstrapPolicy, CommonSettings};

use super::PROGRAM;
use super::flags::StoreFlags;
use crate::store::server;

/// Runs the member until a signal arrives or it cannot continue.
pub(super) async fn run(flags: StoreFlags) -> ExitCode {
    let own = |table: &CommonSettings| Ok((flags.credentials.read()?, BootstrapPolicy::new(table)?));
    match PROGRAM.resolve(flags.settings, flags.config, own) {
        Ok((settings, (credentials, bootstrap))) => {
            let start = async || server::start(settings.clone(), credentials.clone(), bootstrap).await;
            PROGRAM.serve(&settings, async || None, start).await
        }
        Err(line) => PROGRAM.complain(&line),
    }
}
