//! `yfs store`: a member of the store.

use std::process::ExitCode;

use rsm_service::{AutoInit, BootstrapPolicy, NoBootstrap, ServeFlags};

use super::PROGRAM;
use super::flags::StoreFlags;
use crate::store::server;

/// The keys of the configuration file beside those of [`ServeFlags`].
#[derive(Default, serde::Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct AddedKeys {
    no_bootstrap: NoBootstrap,
    auto_init: AutoInit,
}

impl AddedKeys {
    pub(super) const NAMES: [&str; 2] = [NoBootstrap::KEY, AutoInit::KEY];
}

/// Runs the member until a signal arrives or it cannot continue.
pub(super) async fn run(flags: StoreFlags) -> ExitCode {
    let own = |serve: &ServeFlags, in_file: AddedKeys| {
        if serve.max_connections.is_some() {
            return Err("yfs follows the limit on open files; leave out max-connections".to_owned());
        }
        let no_bootstrap = flags.no_bootstrap.or_environment(&PROGRAM)?.or(in_file.no_bootstrap);
        let auto_init = flags.auto_init.or_environment(&PROGRAM)?.or(in_file.auto_init);
        Ok((flags.credentials.read()?, BootstrapPolicy::new(no_bootstrap, auto_init)?))
    };
    match PROGRAM.resolve_with_keys(flags.serve, flags.config, &AddedKeys::NAMES, own) {
        Ok((settings, (credentials, bootstrap))) => {
            let start = async || server::start(settings.clone(), credentials.clone(), bootstrap).await;
            PROGRAM.serve(&settings, start).await
        }
        Err(line) => PROGRAM.complain(&line),
    }
}
