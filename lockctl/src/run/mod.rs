//! `lockctl run`: runs a command under its locks. The rules for its processes are in [`core`].

mod calendar;
mod command;
mod core;
mod ending;
pub(crate) mod launch;
mod once;
mod program;
mod reports;
mod supervisor;
mod terminal;
mod terminal_listener;
pub(crate) mod tickets;
pub(crate) mod watchdog;

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::{Duration, Instant, SystemTime};

use futures::FutureExt;
use lock_client::{Holder, LOCK_SET_MAX, LockName, LockSetError, Period, RunOutcome, RunRequest, Wait};
use serde::Serialize;

use crate::cluster::held_locks::HeldLocks;
use crate::cluster::lock_request::{LockRequest, acquire};
use crate::cluster::nesting;
use crate::cluster::period_request::{self, Skip};
use crate::commands::marks::MarkJson;
use crate::options::arguments::Common;
use crate::options::locking::Run;
use crate::options::several_names;
use crate::output::failure::{Failure, exit};
use crate::output::messages;
use crate::output::text::utc;
use crate::output::{report_with_hint, say, say_failure};
use crate::platform;
use crate::process::descriptors;
use crate::process::signals::{self, Signals, with_signals};
use crate::run::core::schedule::Schedule;
use crate::run::ending::{PostExitWaits, SILENT_WAIT};
use crate::run::reports::{Reports, SentSignal};
use crate::run::supervisor::{Outcome, supervise};

/// Runs the command, and returns the exit status.
pub(crate) fn run(options: &Run, common: &Common) -> u8 {
    let called = Instant::now();
    check_and_run(options, common).unwrap_or_else(|failure| report_failure(options, failure, called.elapsed(), common))
}

/// Checks everything that can fail without the cluster, so that a mistake never acquires a lock. Then runs the command
/// under its locks, and returns the exit status.
fn check_and_run(options: &Run, common: &Common) -> Result<u8, Failure> {
    // Do this before signals are blocked, because reading a pipe or terminal can block.
    let ticket = tickets::prepare(&options.tickets, &options.names)?;
    signals::block()?;
    // A slow connection or a wait must not push this invocation into the next period.
    let once = once::request(options, SystemTime::now())?;
    check_options(options)?;

    let mut request = LockRequest::new(&options.names, &options.how)?;
    // Do this after checking the options that allow only one name, because `--all` would not help with those.
    if options.names.len() > 1 && options.any.is_empty() {
        several_names::check(&std::env::args_os().collect::<Vec<_>>(), options.all).map_err(Failure::usage)?;
    }
    // Without `--wait`, a scheduled job does not wait for another run.
    if once.is_some() && request.limit == Wait::Unlimited {
        request.limit = Wait::Try;
    }
    request.takes_any = !options.any.is_empty();
    request.ticket = ticket.as_ref();
    request.must_claim = options.tickets.claim.is_some() || options.tickets.claim_env.is_some();
    request.outage_grace = options.outage_grace.unwrap_or(common.default_outage_grace);
    request.is_quiet = options.quiet;

    let [program, ..] = options.command.as_slice() else { return Err(Failure::usage("no command was given")) };
    if let Err(failure) = program::check(program) {
        let Some(once) = once else { return Err(failure) };
        say(&failure.line);
        record_failed_start(&once, &request, failure.exit_status, common);
        return Err(Failure::quiet(failure.exit_status));
    }
    descriptors::check()?;
    platform::check_visible()?;

    with_signals(async |signals| run_locked(options, &request, once.as_ref(), common, signals).await)
}

/// Rejects invalid names and a lease that is too short, and warns about likely mistakes.
fn check_options(options: &Run) -> Result<(), Failure> {
    if let Some(name) = duplicate(&options.names) {
        return Err(Failure::usage(format!("the name '{name}' is given twice; list each lock only once")));
    }
    if options.names.len() > LOCK_SET_MAX {
        return Err(Failure::usage(LockSetError::TooMany(options.names.len())));
    }
    if let Some(warning) = options.warning() {
        say(&warning);
    }
    Schedule::new(options.how.lease, options.grace).map_err(Failure::usage)?;
    Ok(())
}

/// Records in the cluster that this host cannot start a scheduled job. The period stays open for other hosts.
fn record_failed_start(once: &RunRequest, request: &LockRequest<'_>, status: u8, common: &Common) {
    let record = async |signals: &mut Signals| {
        let interrupted = async || signals.interruption().await;
        period_request::record_failure(once, request, status, common, interrupted).await.map(|()| exit::OK)
    };
    let recorded = descriptors::check().and_then(|()| with_signals(record));
    if let Err(failure) = recorded {
        report_with_hint("this failure may not have been recorded in the cluster: ", &failure);
    }
}

/// Acquires the locks, runs the command, and releases or transfers them. Returns the exit status. It only fails before
/// it holds the locks, and reports later failures itself.
///
/// `once` is set for a scheduled job, which is skipped if its period counts as done or its lock stays in use.
async fn run_locked(
    options: &Run,
    request: &LockRequest<'_>,
    once: Option<&RunRequest>,
    common: &Common,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    let asked = Instant::now();
    let period = once.map(|once| once.period);
    let interrupted = async || signals.interruption().await;
    let mut held = match once {
        None => acquire(request, common, interrupted).await?,
        Some(once) => match period_request::begin(once, request, common, interrupted).await? {
            Ok(start) => {
                if let Some(previous) = &start.previous {
                    say(&once::schedule_changed(previous, once.period));
                }
                start.into_held_locks()
            }
            Err(skip) => return Ok(report_skip(options, once.period, &skip, asked.elapsed(), common)),
        },
    };

    let tokens = held.tokens();
    let slot = held.slot();
    let waited_ms = ms(held.waited);
    let begun = Instant::now();
    // With `--any`, only one of the requested locks is held.
    let names = &held.names();
    let request = &LockRequest { names, ..*request };
    let mut environment = environment(names, &tokens);
    environment.extend(extra_variables(request, &held, period, common));

    // After the command, several steps wait for the cluster. They share `ending`, so that an outage is only reported
    // once, and one signal also cuts the later waits short. `reports.sent_signals` collects the signals that `lockctl`
    // uses to terminate the command's processes.
    let mut ending = PostExitWaits::default();
    let mut reports = Reports::new(common);
    let mut ended = match schedule(options, request, &held) {
        Ok(schedule) => supervise(options, environment, schedule, &held, signals, &mut ending, &mut reports).await,
        Err(failure) => Err(failure),
    };
    // The first process succeeded, but left behind processes that `lockctl` had to terminate.
    let left_running =
        reports.is_unfinished || (ended == Ok(Outcome::Exited(exit::OK)) && !reports.sent_signals.is_empty());
    // Both `--max-hold` and an expired lease give `Outcome::Lost`. That outcome is only recorded while the lease is
    // valid, because the request would otherwise wait for a cluster that is not responding.
    let is_max_hold_over = options.max_hold.is_some_and(|max_hold| begun.elapsed() >= max_hold);
    let is_held_too_long = is_max_hold_over && !held.valid_for().is_zero();

    // Recording a scheduled job and transferring both need the lock, so they come before the release.
    if let Some(once) = once
        && let Some(outcome) = outcome_to_record(&ended, is_held_too_long)
    {
        let recorded = record_outcome(once, outcome, &held, signals, &mut ending).await;
        if let Err(failure) = recorded {
            say(&failure.line);
            ended = Ok(outcome_after(&failure));
        }
    }
    let mut outcome = None;
    if ended == Ok(Outcome::Exited(exit::OK)) {
        let transferred = transfer(options, &mut held, signals, &mut ending).await;
        if let Err(failure) = transferred {
            report_with_hint("the command succeeded, but ", &failure);
            outcome = failure.outcome();
            ended = Ok(outcome_after(&failure));
        }
    }

    let held_ms = ms(begun.elapsed());
    // After a loss, the release only waits for the cluster until the lease expires, and not for the outage grace
    // period.
    if ended == Ok(Outcome::Lost) {
        held.disable_grace_period();
    }
    let client = held.client.clone();
    let released = ending.wait(held.release(), signals).await;
    if released.is_err() {
        // A signal interrupted the wait, so the session only ends on our side. The locks are freed when the lease
        // expires.
        client.abandon();
    }

    let (exit, lost) = match ended {
        Ok(Outcome::Exited(status)) => (status, false),
        Ok(Outcome::Lost) => (exit::LOST, true),
        Err(failure) => (say_failure(failure), false),
    };
    if common.json {
        let once = period.map(|period| OnceReport::new(period, None));
        let signalled = reports.sent_signals;
        report(&Report { names, tokens, exit, lost, outcome, left_running, signalled, waited_ms, held_ms, slot, once });
    }
    Ok(exit)
}

/// Records a scheduled job's outcome in the cluster. Only fails if, without that record, a successful job could run
/// again. Otherwise, a missing record just causes a warning.
async fn record_outcome(
    once: &RunRequest,
    outcome: RunOutcome,
    held: &HeldLocks,
    signals: &mut Signals,
    ending: &mut PostExitWaits,
) -> Result<(), Failure> {
    match ending.wait(period_request::end(held, outcome), signals).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(failure)) | Err(failure) => period_request::handle_report_failure(once, outcome, failure),
    }
}

/// The outcome of a run in which a step after the command failed.
fn outcome_after(failure: &Failure) -> Outcome {
    if failure.exit_status == exit::LOST { Outcome::Lost } else { Outcome::Exited(failure.exit_status) }
}

/// With `--transfer`, parks the lock for a later run and writes its ticket. Otherwise it does nothing. SIGTERM cuts the
/// wait for the cluster short.
async fn transfer(
    options: &Run,
    held: &mut HeldLocks,
    signals: &mut Signals,
    ending: &mut PostExitWaits,
) -> Result<(), Failure> {
    if options.tickets.transfer.is_some() {
        ending.wait(held.wait_out_outage(), signals).await?;
    }
    let client = held.client.clone();
    let mut transfer = pin!(tickets::transfer(&options.tickets, &options.names, held));
    tokio::select! {
        done = &mut transfer => return done,
        () = signals.termination().then(|()| tokio::time::sleep(SILENT_WAIT)) => client.abandon(),
    }
    // Without a session, this finishes immediately. Dropping it could leave the lock parked without a ticket.
    transfer.await
}

/// The outcome that the cluster records for a scheduled job. A lost lease is not reported, because the report could
/// only wait for an unavailable cluster. `is_held_too_long` means that `--max-hold` ran out while the lease was still
/// valid.
fn outcome_to_record(ended: &Result<Outcome, Failure>, is_held_too_long: bool) -> Option<RunOutcome> {
    match ended {
        Ok(Outcome::Lost) if is_held_too_long => Some(RunOutcome::Lost),
        Ok(Outcome::Lost) => None,
        Ok(Outcome::Exited(exit::OK)) => Some(RunOutcome::Succeeded),
        Ok(Outcome::Exited(exit)) | Err(Failure { exit_status: exit, .. }) => {
            Some(RunOutcome::Failed { status: Some((*exit).into()) })
        }
    }
}

/// Reports a failure that occurred before the run held its locks. Returns the exit status.
fn report_failure(options: &Run, failure: Failure, waited: Duration, common: &Common) -> u8 {
    let outcome = failure.outcome();
    let exit = say_failure(failure);
    if common.json {
        report(&Report { outcome, ..Report::without_locks(&options.names, exit, waited) });
    }
    exit
}

/// Reports that a scheduled job was skipped. Returns the exit status.
fn report_skip(options: &Run, period: Period, skip: &Skip, waited: Duration, common: &Common) -> u8 {
    let names = &options.names;
    let exit = skip.exit_status(period);
    if common.json {
        let once = Some(OnceReport::new(period, Some(skip)));
        report(&Report { once, ..Report::without_locks(names, exit, waited) });
    } else if !(options.quiet && skip.has_run_of(period)) {
        for name in names {
            say(&once::skip_message(name, period, skip));
        }
    }
    exit
}

fn schedule(options: &Run, request: &LockRequest<'_>, held: &HeldLocks) -> Result<Schedule, Failure> {
    // The server may have granted a different lease from the one we asked for.
    let schedule = Schedule::new(held.client.lease(), options.grace).map_err(Failure::usage)?;
    let pauses = platform::HAS_PAUSE && !request.outage_grace.is_zero();
    let schedule = schedule.with_max_hold(options.max_hold).with_linger(options.linger).with_pause(pauses);
    if let Some(warning) = schedule.warning() {
        say(&warning);
    }
    Ok(schedule)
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
    /// "unknown" if the transfer or claim was not confirmed, but may still take effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<&'static str>,
    /// Whether the first process succeeded, but `lockctl` had to terminate others.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    left_running: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    signalled: Vec<SentSignal>,
    waited_ms: u64,
    held_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    slot: Option<u32>,
    #[serde(flatten)]
    once: Option<OnceReport<'a>>,
}

impl<'a> Report<'a> {
    fn without_locks(names: &'a [LockName], exit: u8, waited: Duration) -> Self {
        Report {
            names,
            tokens: Vec::new(),
            exit,
            lost: false,
            outcome: None,
            left_running: false,
            signalled: Vec::new(),
            waited_ms: ms(waited),
            held_ms: 0,
            slot: None,
            once: None,
        }
    }
}

/// The additional keys in the report for a scheduled job.
#[derive(Debug, Serialize)]
struct OnceReport<'a> {
    from_ms: u64,
    until_ms: u64,
    /// "done" or "active", or null if the command was started.
    skipped: Option<&'static str>,
    /// False for a skip that `--quiet` does not hide.
    period_has_run: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    mark: Option<MarkJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    holder: Option<&'a Holder>,
}

impl<'a> OnceReport<'a> {
    fn new(period: Period, skip: Option<&'a Skip>) -> Self {
        let (skipped, mark, holder) = match skip {
            None => (None, None, None),
            Some(Skip::Done { mark, .. }) => (Some("done"), Some(mark.into()), None),
            Some(Skip::Nested(_)) => (Some("active"), None, None),
            Some(Skip::Active { holder, .. } | Skip::Held { holder, .. }) => (Some("active"), None, holder.as_ref()),
        };
        let period_has_run = skip.is_none_or(|skip| skip.has_run_of(period));
        OnceReport { from_ms: period.from_ms(), until_ms: period.until_ms(), skipped, period_has_run, mark, holder }
    }
}

fn report(report: &Report<'_>) {
    if let Ok(text) = serde_json::to_string(report) {
        messages::write(format!("{text}\n"));
    }
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The environment variables that describe the locks to the command.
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

/// The environment variables for a permit, a scheduled job, a ticket, and for `lockctl` invocations inside the command.
fn extra_variables(
    request: &LockRequest<'_>,
    held: &HeldLocks,
    period: Option<Period>,
    common: &Common,
) -> Vec<(&'static str, String)> {
    let mut variables = Vec::new();
    if let Some(slot) = held.slot() {
        variables.push(("LOCK_SLOT", slot.to_string()));
    }
    if let Some(period) = period {
        variables.push(("LOCK_PERIOD", utc(period.from_ms())));
    }
    if request.ticket.is_some() {
        variables.push(("LOCK_CLAIMED", u8::from(held.is_claimed).to_string()));
    }
    variables.push(nesting::variable(&held.client, request, common));
    variables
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
