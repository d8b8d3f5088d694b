//! Runs a command line, and turns the result into an exit status.

use std::ffi::OsString;
use std::io::{IsTerminal, Write, stderr};
use std::process::ExitCode;

use clap::Parser;
use clap::error::ErrorKind;
use tracing_subscriber::EnvFilter;
use wire::input::variable;

use crate::acquire::holder;
use crate::cluster::expiry;
use crate::commands::{
    bench, completions, credentials, deadlocks, delete_mark, end_session, force, history, holds, in_sync, init, locks,
    man, marks, members, reservations, resources, semaphores, serve, sessions, snapshot, status, upgrade, watch, why,
};
use crate::options::arguments::{Action, Arguments, Common, SnapshotAction};
use crate::options::deployment::MembersCommand;
use crate::options::several_names;
use crate::options::usage;
use crate::options::variables;
use crate::output::failure::{Failure, exit};
use crate::output::messages;
use crate::output::{allows_colour, output_result, report_unknown_outcome_as_json, say_failure};
use crate::process::on_main_thread;
use crate::run::launch;
use crate::run::watchdog;
use crate::{acquire, run};

/// Runs the command line, and returns the process's exit status.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let done = match Arguments::try_parse_from(&arguments) {
        Ok(arguments) if arguments.common.json => run_command(arguments).or_else(report_unknown_outcome_as_json),
        Ok(arguments) => run_command(arguments),
        // After a second name, `-h` may belong to a command, as in `lockctl run job df -h`.
        Err(error) if is_help(error.kind()) && several_names::second_name(&arguments).is_some() => {
            Err(Failure::usage("put '--' before the command: lockctl run NAME -- COMMAND; see 'lockctl run --help'"))
        }
        Err(error) if is_help(error.kind()) => {
            let exit = if error.use_stderr() { exit::USAGE } else { exit::OK };
            output_result(error.print()).map(|()| exit)
        }
        Err(error) => Err(Failure::usage(usage::explain(&arguments, &error))),
    };
    let exit = done.unwrap_or_else(say_failure);
    messages::finish();
    exit.into()
}

/// Runs the command, and adds the certificate's source to any permission error.
fn run_command(arguments: Arguments) -> Result<u8, Failure> {
    let hint = variables::credentials_hint(&arguments.common);
    dispatch(arguments).map_err(|failure| match hint {
        Some(hint) if failure.exit_status == exit::DENIED => failure.with_hint(hint),
        _ => failure,
    })
}

fn is_help(kind: ErrorKind) -> bool {
    use ErrorKind::{DisplayHelp, DisplayHelpOnMissingArgumentOrSubcommand, DisplayVersion};
    matches!(kind, DisplayHelp | DisplayVersion | DisplayHelpOnMissingArgumentOrSubcommand)
}

/// Sets up logging, completes the settings, and runs the command. Returns its exit status.
fn dispatch(arguments: Arguments) -> Result<u8, Failure> {
    let mut common = arguments.common;
    variables::check_credentials_flag(&common).map_err(Failure::usage)?;
    log_to_stderr(log_filter(&arguments.action, common.verbose));

    // `lock-server dev` starts the service for its own cluster, to which the configuration files do not apply.
    if matches!(&arguments.action, Action::Serve(options) if options.parent.is_some()) {
        common.config = Some("/dev/null".into());
    }
    if arguments.action.connects_to_cluster() {
        variables::complete(&mut common).map_err(Failure::usage)?;
    }
    warn_of_expiry(&arguments.action, &common);

    // `on_main_thread` runs an async command to completion.
    match arguments.action {
        Action::Run(mut options) => {
            options.complete().map_err(Failure::usage)?;
            Ok(run::run(&options, &common))
        }
        // `acquire` re-runs `lockctl` as a background process, which holds the lock for the calling shell.
        Action::Acquire(options) if holder::is_background_process() => holder::hold(&options, &common),
        Action::Acquire(options) => on_main_thread(acquire::acquire(&options, &common)),
        Action::Release { name, pid } => on_main_thread(acquire::release(&name, pid, &common)),
        Action::Holds { name } => on_main_thread(holds::check(&name, &common)),
        Action::Reserve(options) => reservations::reserve(&options, &common),
        Action::Unreserve(options) => on_main_thread(reservations::unreserve(&options, &common)),
        Action::Reservations { prefix } => on_main_thread(reservations::list(&prefix, &common)),
        Action::CancelTicket(options) => run::tickets::cancel(&options, &common),
        Action::Locks(options) => on_main_thread(locks::list(&options, &common)),
        Action::Inspect { name } => on_main_thread(locks::inspect(&name, &common)),
        Action::Why(options) => on_main_thread(why::why(&options, &common)),
        Action::History(options) => on_main_thread(history::show(&options, &common)),
        Action::Deadlocks { prefix } => on_main_thread(deadlocks::list(&prefix, &common)),
        Action::Semaphores { prefix } => on_main_thread(semaphores::list(&prefix, &common)),
        Action::Marks(options) => on_main_thread(marks::list(&options, &common)),
        Action::DeleteMark(options) => on_main_thread(delete_mark::delete(&options, &common)),
        Action::Watch(options) => on_main_thread(watch::watch(&options, &common)),
        Action::Sessions { all } => on_main_thread(sessions::list(all, &common)),
        Action::Serve(options) => on_main_thread(serve::run(options, common)),
        Action::ForceRelease(options) => on_main_thread(force::release(&options, &common)),
        Action::EndSession(options) => on_main_thread(end_session::end(&options, &common)),
        Action::Upgrade { yes } => on_main_thread(upgrade::run(yes, &common)),
        Action::Usage => on_main_thread(resources::show(&common)),
        Action::Status(options) => on_main_thread(status::show(&options, &common)),
        Action::Members { command: None } => on_main_thread(status::members(&common)),
        Action::Members { command: Some(MembersCommand::Change(change)) } => {
            on_main_thread(members::change(&change, &common))
        }
        Action::Members { command: Some(MembersCommand::Wait(wait)) } => on_main_thread(in_sync::wait(&wait, &common)),
        Action::Credentials => credentials::pack(common),
        Action::Init(options) => on_main_thread(init::run(&options, &common)),
        Action::Snapshot(SnapshotAction::Save(save)) => on_main_thread(snapshot::save(&save, &common)),
        Action::Snapshot(SnapshotAction::Show { file }) => snapshot::show(&file, &common),
        Action::Bench(options) => on_main_thread(bench::run(&options, &common)),
        Action::Completions { shell } => completions::script(shell),
        Action::Complete { words } => completions::complete(&words),
        Action::Man { dir } => man::write_pages(&dir),
        Action::Exec(exec) => Err(launch::become_command(&exec)),
        Action::Watchdog(watch) => watchdog::watch(&watch),
    }
}

/// Writes without spawning a thread, because some commands must block their signals before the first thread exists.
fn warn_of_expiry(action: &Action, common: &Common) {
    let holds = matches!(action, Action::Run(_) | Action::Acquire(_) | Action::Reserve(_) | Action::Serve(_));
    // `acquire`'s background process has the same settings as its parent, which has already warned.
    if !holds || holder::is_background_process() {
        return;
    }
    if let Some(warning) = common.tls.as_ref().and_then(expiry::client_expiry_warning) {
        drop(writeln!(stderr(), "lockctl: {warning}"));
    }
}

/// Chooses what to log. `--verbose` or `RUST_LOG` turns logging on, and a valid `RUST_LOG` sets the filter.
fn log_filter(action: &Action, is_verbose: bool) -> EnvFilter {
    let rust_log = variable("RUST_LOG");
    // For `run`, `RUST_LOG` is meant for the command and not for `lockctl`.
    let is_enabled_by_variable = rust_log.is_some() && !matches!(action, Action::Run(_));
    if !is_verbose && !is_enabled_by_variable {
        // Only log warnings about dropped lines and about connections that cannot be accepted.
        return EnvFilter::new("daemon=warn");
    }

    if let Some(text) = rust_log
        && let Ok(filter) = EnvFilter::try_new(text.to_string_lossy())
    {
        return filter;
    }
    EnvFilter::new("info,lockctl=debug,lock_client=debug,tarpc=warn")
}

fn log_to_stderr(filter: EnvFilter) {
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(stderr().is_terminal() && allows_colour())
        .with_writer(messages::log_line);
    // This only fails if a test in the same process has already set a subscriber.
    subscriber.try_init().ok();
}
