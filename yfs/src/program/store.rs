//! `yfs store`: a member of the store.

use std::process::ExitCode;

use rsm_service::{NoBootstrap, ServeFlags};

use super::PROGRAM;
use super::flags::StoreFlags;
use crate::store::server;

/// The keys of the configuration file beside those of [`ServeFlags`].
#[derive(Default, serde::Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct AddedKeys {
    no_bootstrap: NoBootstrap,
}

impl AddedKeys {
    pub(super) const NAMES: [&str; 1] = [NoBootstrap::KEY];
}

/// Runs the member until a signal arrives or it cannot continue.
pub(super) async fn run(flags: StoreFlags) -> ExitCode {
    let own = |serve: &ServeFlags, in_file: AddedKeys| {
        if serve.max_connections.is_some() {
            return Err("yfs follows the limit on open files; leave out max-connections".to_owned());
        }
        let no_bootstrap = flags.no_bootstrap.or_environment(&PROGRAM)?.or(in_file.no_bootstrap);
        Ok((flags.credentials.read()?, no_bootstrap.may_bootstrap()))
    };
    match PROGRAM.resolve_with_keys(flags.serve, flags.config, &AddedKeys::NAMES, own) {
        Ok((settings, (credentials, may_bootstrap))) => {
            let start = async || server::start(settings.clone(), credentials.clone(), may_bootstrap).await;
            PROGRAM.serve(&settings, start).await
        }
        Err(line) => PROGRAM.complain(&line),
    }
}
