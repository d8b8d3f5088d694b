//! Runs one demo of the design.

use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use plumeria_tests::lab::{demo, log_tail};
use plumeria_tests::program;

/// Shows one part of the design and checks the result.
#[derive(Debug, Parser)]
struct Arguments {
    part: Part,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    Caching,
    Failover,
    Recovery,
}

fn main() -> ExitCode {
    program::exit_code("demo", run(Arguments::parse().part))
}

fn run(part: Part) -> Result<(), String> {
    let server = program::server(None)?;
    let runtime = program::runtime()?;
    let outcome = runtime.block_on(program::run_interruptibly(async {
        match part {
            Part::Caching => demo::caching(&server).await,
            Part::Failover => demo::failover(&server).await,
            Part::Recovery => demo::recovery(&server).await,
        }
    }));
    // Print the failure last, because that is where the reader looks first.
    outcome.inspect_err(|_| eprintln!("{}", log_tail())).map_err(|failure| failure.to_string())?;
    println!("\nall checks passed");
    Ok(())
}
