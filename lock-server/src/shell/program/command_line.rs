//! Parses the command line and runs the chosen subcommand.
//!
//! This is part of the library so that tests can build the same binary with break points.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use rsm_service::EXIT_FAULT;

use crate::shell::edge::access::Access;
use crate::shell::joining::check_settings;
use crate::shell::options::flags::{Command, Flags};
use crate::shell::options::settings;
use crate::shell::options::table::LockSettings;
use crate::shell::program::{PROGRAM, dev, help_files, restore, setup, show, writable};
use crate::shell::replaced::other_cluster;
use crate::shell::server;

/// Runs `lock-server`. The first argument is the program name.
pub fn command_line(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let flags: Flags = match PROGRAM.parse(arguments.into_iter()) {
        Ok(flags) => flags,
        Err(exit) => return exit,
    };
    if !PROGRAM.exit_with_parent() {
        return ExitCode::from(EXIT_FAULT);
    }
    PROGRAM.run(async {
        match flags.command {
            Some(Command::Dev(dev)) => dev::run(dev).await,
            Some(Command::Setup(flags)) => setup::setup(flags),
            Some(Command::Certs(certs)) => PROGRAM.create_certificates(&certs),
            Some(Command::CheckConfig { file }) => check_config(file),
            Some(Command::Restore(flags)) => restore::restore(*flags).await,
            Some(Command::Show(flags)) => show::show(&flags),
            Some(Command::Completions { shell }) => help_files::completions(shell),
            Some(Command::Man { dir }) => help_files::man_pages(&dir),
            None => Box::pin(serve(flags.settings, flags.config)).await,
        }
    })
}

async fn serve(flags: LockSettings, file: Option<PathBuf>) -> ExitCode {
    match settings::resolve(flags, file) {
        Ok((settings, admission)) => {
            let start = async || {
                check_settings(&settings.node, &admission).await?;
                server::start(settings.clone(), admission.clone()).await
            };
            PROGRAM.serve(&settings, async || other_cluster(&settings.node).await, start).await
        }
        Err(line) => PROGRAM.complain(&line),
    }
}

/// Checks a configuration file. Environment variables take precedence over it, as they do when a member starts.
fn check_config(file: PathBuf) -> ExitCode {
    let description = settings::resolve(LockSettings::default(), Some(file)).and_then(|(settings, admission)| {
        admission.access.iter().try_for_each(Access::check_prefixes)?;
        Ok(settings::describe(&settings, &admission) + &writable::warnings(&settings.node))
    });
    match description {
        Ok(description) => PROGRAM.print(&description),
        Err(line) => PROGRAM.complain(&line),
    }
}
