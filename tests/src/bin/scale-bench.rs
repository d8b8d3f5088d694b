//! Measures many sessions with many locks. See [`plumeria_tests::scale_bench`].

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use plumeria_tests::lab::last_words;
use plumeria_tests::program;
use plumeria_tests::scale_bench::{Scale, page_with, run_scale, table};
use test_cluster::machine::Machine;

/// Fills a cluster of three with sessions and held locks. Measures their cost, and the gap when the
/// primary changes.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of sessions.
    #[arg(long, default_value_t = 1000)]
    sessions: u64,
    /// Number of locks that each session holds.
    #[arg(long, default_value_t = 1000)]
    locks_each: u64,
    /// Number of locks of the session that expires.
    #[arg(long, default_value_t = 100_000)]
    doomed_locks: u64,
    /// Lease of the sessions, in seconds.
    #[arg(long, default_value_t = 15)]
    lease_seconds: u64,
    /// Log size of each member, in MiB.
    #[arg(long, default_value_t = 64)]
    log_mib: u64,
    /// Duration of each CPU measurement, and of the acquires beside snapshots, in seconds.
    #[arg(long, default_value_t = 30)]
    watch_seconds: u64,
    /// Number of hand-overs and of restarts of the primary, each with one client and with all.
    #[arg(long, default_value_t = 20)]
    hand_overs: u64,
    /// Number of times that the primary is killed, and that it is stopped, with all clients.
    #[arg(long, default_value_t = 5)]
    kills: u64,
    /// Pause before each change of the primary, in seconds.
    #[arg(long, default_value_t = 3)]
    pause_seconds: u64,
    /// Page whose table is replaced.
    #[arg(long)]
    page: Option<PathBuf>,
    /// Lock server to test. By default, lock-server-under-test beside this program.
    #[arg(long)]
    server: Option<PathBuf>,
}

fn main() -> ExitCode {
    program::ended("scale-bench", run(&Arguments::parse()))
}

fn run(arguments: &Arguments) -> Result<(), String> {
    let server = program::server(arguments.server.as_deref())?;
    let scale = Scale {
        server,
        sessions: arguments.sessions,
        locks_each: arguments.locks_each,
        doomed_locks: arguments.doomed_locks,
        lease: Duration::from_secs(arguments.lease_seconds),
        log_mib: arguments.log_mib,
        watch: Duration::from_secs(arguments.watch_seconds),
        hand_overs: arguments.hand_overs,
        kills: arguments.kills,
        pause: Duration::from_secs(arguments.pause_seconds),
    };
    let machine = Machine::look();
    let runtime = program::runtime()?;
    let mut report = |row: &plumeria_tests::scale_bench::Row| eprintln!("{}: {}", row.what, row.figure);
    let rows =
        runtime.block_on(run_scale(&scale, &mut report)).map_err(|failure| format!("{failure}\n{}", last_words()))?;
    let load = format!("three members, all clients on the same machine, a log of {} MiB", scale.log_mib);
    let table = table(&machine, &load, &rows);
    println!("{table}");
    match &arguments.page {
        Some(page) => {
            let failed = |error: std::io::Error| format!("{}: {error}", page.display());
            let text = std::fs::read_to_string(page).map_err(failed)?;
            let text = page_with(&text, &table)
                .ok_or_else(|| format!("{}: the page has no place for the table", page.display()))?;
            std::fs::write(page, text).map_err(failed)
        }
        None => Ok(()),
    }
}
