//! Runs the lab's scenarios against real server processes.

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use plumeria_tests::lab::{Programs, SCENARIOS};
use plumeria_tests::program;

/// Kills lock servers at chosen moments and checks the result.
#[derive(Debug, Parser)]
struct Arguments {
    /// Numbers of the scenarios to run. Default: all.
    numbers: Vec<u32>,
    /// List the scenarios without running them.
    #[arg(long)]
    list: bool,
    /// Number of runs of each scenario.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    times: u32,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.list {
        for scenario in &SCENARIOS {
            println!("{:>2} {}", scenario.number, scenario.name);
        }
        return ExitCode::SUCCESS;
    }
    if let Some(unknown) =
        arguments.numbers.iter().find(|number| SCENARIOS.iter().all(|scenario| scenario.number != **number))
    {
        eprintln!("rsm-tester: scenario {unknown} does not exist: choose 0 to {}", SCENARIOS.len() - 1);
        return ExitCode::from(2);
    }
    let programs = match programs() {
        Ok(programs) => programs,
        Err(line) => {
            eprintln!("rsm-tester: {line}");
            return ExitCode::from(2);
        }
    };
    let chosen = |number: u32| arguments.numbers.is_empty() || arguments.numbers.contains(&number);
    let mut failed = 0;
    for _ in 0..arguments.times {
        for scenario in SCENARIOS.iter().filter(|scenario| chosen(scenario.number)) {
            for way in scenario.ways {
                let what = format!("{} ({way})", scenario.name);
                print!("{:>2} {what:<95} ", scenario.number);
                // Keep running the scenarios even if the terminal is gone.
                drop(std::io::stdout().flush());
                let verdict = scenario.run_interruptibly(&programs, *way);
                let outcome = if verdict.failure.is_none() { "ok" } else { "FAILED" };
                println!("{outcome:<6} {:.1} s", verdict.duration.as_secs_f64());
                if let Some(failure) = verdict.failure {
                    failed += 1;
                    println!("   {failure}\n{}", verdict.log_tails);
                }
            }
        }
    }
    if failed > 0 {
        println!("{failed} failed");
        return ExitCode::FAILURE;
    }
    println!("all passed");
    ExitCode::SUCCESS
}

fn programs() -> Result<Programs, String> {
    Ok(Programs { server: program::server(None)?, lock_tester: program::sibling_binary("lock-tester")? })
}
