//! `lockctl run`: a command under its locks.

mod command;
pub(crate) mod launch;
mod program;
mod schedule;
mod supervisor;
mod terminal;
pub(crate) mod watchdog;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use lock_client::{LOCK_SET_MAX, LockName, LockSetError};
use serde::Serialize;

use crate::cluster::lock_request::{HeldLocks, LockRequest, acquire};
use crate::options::arguments::Common;
use crate::options::locking::Run;
use crate::output::failure::Failure;
use crate::output::messages;
use crate::output::say;
use crate::platform;
use crate::process::descriptors;
use crate::process::on_main_thread;
use crate::process::signals::{self, Signals};
use crate::run::schedule::Schedule;

/// Runs the command. Returns the exit status.
pub(crate) fn run(options: &Run, common: &Common) -> Result<u8, Failure> {
    signals::block()?;
    if let Some(name) = duplicate(&options.names) {
        return Err(Failure::usage(format!("the name '{name}' is given twice")));
    }
    if options.names.len() > LOCK_SET_MAX {
        return Err(Failure::usage(LockSetError::TooMany(options.names.len())));
    }
    if let Some(warning) = options.warning() {
        say(&warning);
    }
    Schedule::new(options.how.lease, options.grace).map_err(Failure::usage)?;
    let [program, ..] = options.command.as_slice() else { return Err(Failure::usage("no command was given")) };
    program::check(program)?;
    descriptors::check()?;
    platform::check_visible()?;
    on_main_thread(run_locked(options, common))
}

async fn run_locked(options: &Run, common: &Common) -> Result<u8, Failure> {
    let mut signals = Signals::listen().map_err(|error| Failure::system(format!("no signals: {error}")))?;
    let request = LockRequest::new(&options.names, &options.how);
    let held = acquire(&request, common, async || signals.interruption().await).await?;
    let tokens = held.tokens();
    let waited = held.waited;
    let begun = Instant::now();
    let ended = run_command(options, &held, &mut signals).await;
    let held_for = begun.elapsed();
    held.release().await;
    let (exit, lost) = ended?;
    if common.json {
        report(&Report { names: &options.names, tokens, exit, lost, waited_ms: ms(waited), held_ms: ms(held_for) });
    }
    Ok(exit)
}

async fn run_command(options: &Run, held: &HeldLocks, signals: &mut Signals) -> Result<(u8, bool), Failure> {
    // The server may have granted another lease than the one that was asked for.
    let schedule = Schedule::new(held.client.lease(), options.grace).map_err(Failure::usage)?;
    if let Some(warning) = schedule.warning() {
        say(&warning);
    }
    let environment = environment(&options.names, &held.tokens());
    supervisor::supervise(&options.command, environment, schedule, held, signals).await
}

fn duplicate(names: &[LockName]) -> Option<&LockName> {
    let mut seen = BTreeSet::new();
    names.iter().find(|name| !seen.insert(*name))
}

/// What `run --json` writes to stderr at the end. Stdout belongs to the command.
#[derive(Debug, Serialize)]
struct Report<'a> {
    names: &'a [LockName],
    tokens: Vec<u64>,
    exit: u8,
    lost: bool,
    waited_ms: u64,
    held_ms: u64,
}

fn report(report: &Report<'_>) {
    if let Ok(text) = serde_json::to_string(report) {
        messages::write(format!("{text}\n"));
    }
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The variables that describe the locks to the command.
fn environment(names: &[LockName], tokens: &[u64]) -> Vec<(&'static str, String)> {
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    let tokens: Vec<String> = tokens.iter().map(ToString::to_string).collect();
    let mut environment = Vec::new();
    if let ([name, ..], [token, ..]) = (names.as_slice(), tokens.as_slice()) {
        environment.push(("LOCK_NAME", name.clone()));
        environment.push(("LOCK_TOKEN", token.clone()));
    }
    if names.len() > 1 {
        environment.push(("LOCK_NAMES", names.join("\n")));
        environment.push(("LOCK_TOKENS", tokens.join("\n")));
    }
    environment
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_lock_sets_two_variables_and_several_add_lists_in_the_order_typed() {
        let name = |text| LockName::new(text).expect("a name");
        let one = environment(&[name("b")], &[7]);
        assert_eq!(one, [("LOCK_NAME", "b".to_owned()), ("LOCK_TOKEN", "7".to_owned())]);
        let two = environment(&[name("b"), name("a x")], &[7, 9]);
        assert_eq!(two[..2], one[..]);
        assert_eq!(two[2..], [("LOCK_NAMES", "b\na x".to_owned()), ("LOCK_TOKENS", "7\n9".to_owned())]);
    }
}
