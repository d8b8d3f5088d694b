//! Upgrades a cluster from one lock server to another. See [`plumeria_tests::rolling_upgrade`].

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use plumeria_tests::lab::last_words;
use plumeria_tests::program;
use plumeria_tests::rolling_upgrade::{Releases, run_upgrade};

/// Upgrades the members of a cluster under load one after the other, and takes one of them back and
/// forth.
#[derive(Debug, Parser)]
struct Arguments {
    /// Old lock server, with break points (lock-server-under-test). The program campaign beside it is the old client.
    #[arg(long)]
    former: PathBuf,
    /// New lock server. By default, lock-server-under-test beside this program.
    #[arg(long)]
    new: Option<PathBuf>,
}

fn main() -> ExitCode {
    program::ended("rolling-upgrade", run(&Arguments::parse()))
}

fn run(arguments: &Arguments) -> Result<(), String> {
    let new = program::server(arguments.new.as_deref())?;
    let former_client = program::existing(arguments.former.with_file_name("campaign"))?;
    let releases =
        Releases { former: arguments.former.clone(), new, former_client, new_client: program::beside("campaign")? };
    let runtime = program::runtime()?;
    let upgraded = runtime.block_on(run_upgrade(&releases, &mut |step| println!("{step}")));
    upgraded.map_err(|failure| format!("{failure}\n{}", last_words()))?;
    println!("no lock was lost, and all members have the same state");
    Ok(())
}
