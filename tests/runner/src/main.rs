//! Runs the suites in `tests/suites.toml`. The `tests/run` script builds this binary and starts it in the checkout.
//!
//! The `arguments` select suites of the `table`, by name or by the `changes` in the checkout, and `schedule` decides
//! when each of them starts. A `run` turns a suite into jobs: one for a script, and one for each of the `test_programs`
//! that Cargo has built. A `job` is a command with a time limit and a log. Its `outcome` follows from its exit status
//! and its log, and goes into the `report`.
//!
//! We do not use cargo-nextest, because newcomers would have to install it, and because it runs each test in its own
//! process. Our tests share a virtual environment, an S3 server and a limit on loaded clusters within one process.

mod arguments;
mod changes;
mod counts;
mod job;
mod listing;
mod outcome;
mod processes;
mod report;
mod run;
mod schedule;
mod table;
mod test_programs;

use std::process::ExitCode;

use arguments::{Action, Arguments, USAGE};
use report::print;
use run::Run;
use table::Table;

/// Exit status for invalid arguments, an invalid table, or a directory that cannot be created.
const CANNOT_START: u8 = 2;

fn main() -> ExitCode {
    match try_main() {
        Ok(status) => status,
        Err(error) => {
            eprintln!("tests/run: {error:#}");
            ExitCode::from(CANNOT_START)
        }
    }
}

fn try_main() -> anyhow::Result<ExitCode> {
    let table = Table::read()?;
    let arguments = Arguments::parse(std::env::args().skip(1), &table)?;
    for changed in &arguments.changed_paths {
        print(&format!("# {}", changed.describe()));
    }
    match arguments.action {
        Action::Help => print(USAGE),
        Action::List => print(&listing::all_suites(&table)),
        Action::Plan => print(&listing::plan(&table, &arguments)),
        Action::Run => {
            for word in arguments.cargo_selections.iter().filter(|it| !it.contains([' ', '-', ':'])) {
                print(&format!("'{word}' is no suite, so it selects tests in Rust by name. --list names the suites."));
            }
            let run = Run::new(&table, &arguments)?;
            schedule::run_suites(&run, &table, &arguments);
            return Ok(run.finish());
        }
    }
    Ok(ExitCode::SUCCESS)
}
