//! `yfs store`: runs a store member.

use std::process::ExitCode;

use rsm_service::{BootstrapPolicy, CommonSettings};

use super::PROGRAM;
use super::flags::StoreFlags;
use crate::store::server;

/// Runs the member until a signal arrives or it cannot continue.
pub(super) async fn run(flags: StoreFlags) -> ExitCode {
    // The equivalent flag and config key are rejected as unknown. Ignoring the variable would suggest that access rules
    // protect the files.
    if std::env::var_os("YFS_STORE_ACCESS_RULES").is_some_and(|rules| !rules.is_empty()) {
        return PROGRAM.complain("yfs does not support access rules; unset YFS_STORE_ACCESS_RULES");
    }
    let own = |table: &CommonSettings| Ok((flags.credentials.read()?, BootstrapPolicy::new(table)?));
    match PROGRAM.resolve(flags.settings, flags.config, own) {
        Ok((settings, (credentials, bootstrap))) => {
            let start = async || server::start(settings.clone(), credentials.clone(), bootstrap).await;
            PROGRAM.serve(&settings, async || None, start).await
        }
        Err(line) => PROGRAM.complain(&line),
    }
}
