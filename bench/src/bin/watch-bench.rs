//! Measures watches. See [`plumeria_tests::watch_load`].

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use plumeria_tests::lab::{Checked, Cluster, last_words, views};
use plumeria_tests::program;
use plumeria_tests::watch_load::{End, leaders, stream};

/// Measures how soon followers see a new leader, and sends a long stream of changes to a watcher
/// while the primary is killed.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of followers.
    #[arg(long, default_value_t = 10)]
    followers: usize,
    /// Number of leaders that resign, and of leaders that die.
    #[arg(long, default_value_t = 50)]
    leaders: usize,
    /// Number of changes of the stream.
    #[arg(long, default_value_t = 1_000_000)]
    changes: u64,
    /// Number of times that the primary is killed during the stream.
    #[arg(long, default_value_t = 5)]
    kills: u64,
    /// Lock server to test. By default, lock-server-under-test beside this program.
    #[arg(long)]
    server: Option<PathBuf>,
}

fn main() -> ExitCode {
    program::ended("watch-bench", run(&Arguments::parse()))
}

fn run(arguments: &Arguments) -> Result<(), String> {
    let server = program::server(arguments.server.as_deref())?;
    let measured = program::runtime()?.block_on(measure(arguments, &server));
    measured.map_err(|failure| format!("{failure}\n{}", last_words()))
}

async fn measure(arguments: &Arguments, server: &std::path::Path) -> Checked<()> {
    let mut cluster = Cluster::start(server, 3)?;
    cluster.agree(&views(1..=u64::MAX, 1..=3)).await?;
    for (end, how) in [(End::Resigns, "resigns"), (End::Dies, "dies")] {
        let seen = leaders(&cluster.endpoints(), arguments.followers, arguments.leaders, end).await?;
        println!(
            "a leader {how}: {} followers see the next one after {:.1} ms (median), {:.1} ms (longest)",
            arguments.followers,
            seen.median().as_secs_f64() * 1e3,
            seen.longest().as_secs_f64() * 1e3
        );
    }
    let streamed = stream(&mut cluster, arguments.changes, arguments.kills).await?;
    println!(
        "{} changes in order across {} kills of the primary, in {:.1} s; the watcher read the state {} times",
        streamed.changes,
        arguments.kills,
        streamed.took.as_secs_f64(),
        streamed.states
    );
    Ok(())
}
