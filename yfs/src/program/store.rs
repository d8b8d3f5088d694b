//! `yfs store`: a member of the store.

use std::process::ExitCode;

use rsm_service::ServeFlags;

use super::PROGRAM;
use super::flags::StoreFlags;
use crate::store::server;

/// Runs the member until a signal arrives or it cannot continue.
pub(super) async fn run(flags: StoreFlags) -> ExitCode {
    let own = |serve: &ServeFlags| match serve.max_connections {
        Some(_) => Err("yfs follows the limit on open files; leave out max-connections".to_owned()),
        None => flags.credentials.read(),
    };
    match PROGRAM.resolve(flags.serve, flags.config, own) {
        Ok((settings, credentials)) => {
            PROGRAM.serve(&settings, async || server::start(settings.clone(), credentials.clone()).await).await
        }
        Err(line) => PROGRAM.complain(&line),
    }
}
