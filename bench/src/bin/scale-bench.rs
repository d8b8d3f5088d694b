//! Benchmarks with many clients and many locks. See [`plumeria_bench::scale_bench`].

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};
use plumeria_bench::scale_bench::{
    ClientProcessFlags, Library, ManyClients, Outcome, Row, Scale, goal_table, run_client_process, run_cold_failovers,
    run_connection_storm, run_many_clients, run_scale, run_tls, table,
};
use plumeria_tests::lab::{Failure, log_tail};
use plumeria_tests::program;
use test_cluster::machine::Machine;

/// Makes the load generator lighter. Its thousands of clients gain from huge pages.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Fills a cluster of three with sessions and held locks. Measures their cost, and the gap when the
/// primary changes.
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    role: Option<Role>,
    /// Cases to run. By default, all. The cases `tls` and `locks` take up to 15 minutes, and each other one up to four.
    #[arg(long = "case", value_name = "CASE", value_delimiter = ',', value_enum)]
    cases: Vec<Case>,
    /// Another number of clients or sessions for all cases but `locks`.
    #[arg(long, value_parser = clap::value_parser!(u64).range(2..))]
    clients: Option<u64>,
    /// Implementation of the clients. Go and Java do not run the cases `shared` and `locks`.
    #[arg(long, value_enum, default_value = "rust")]
    library: Library,
    /// The many clients acquire nothing while the primary fails, and each failure lasts a lease.
    #[arg(long)]
    idle: bool,
    /// Number of sessions in the case `locks`.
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
    /// Number of times that the primary is killed, and that it is stopped, with all clients. By default
    /// 0 for `limit`, and otherwise 5.
    #[arg(long)]
    kills: Option<u64>,
    /// Pause before each change of the primary, in seconds.
    #[arg(long, default_value_t = 3)]
    pause_seconds: u64,
    /// Lock server to test. By default, lock-server beside this program.
    #[arg(long)]
    server: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Case {
    /// 15,000 clients with a connection each. The primary is killed and stopped.
    Clients,
    /// The same with TLS and access rules, and with clients that have the priority of the members.
    Tls,
    /// The clients of `tls` with an outage grace. Two primaries are killed within 5 s, and later all members.
    Cold,
    /// 5,000 clients of `tls` hold locks while 10,000 others connect at once.
    Rush,
    /// 100,000 sessions on 100 connections. The primary is idle, killed and stopped.
    Shared,
    /// 10,000 clients, of which the members accept half.
    Limit,
    /// 1,000 clients. The primary is killed.
    Thousand,
    /// 1,000 sessions with a million locks.
    Locks,
}

#[derive(Debug, Subcommand)]
enum Role {
    /// A process with many sessions.
    #[command(hide = true)]
    Crowd(ClientProcessFlags),
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let outcome = match &arguments.role {
        Some(Role::Crowd(flags)) => run_client_process(flags),
        None => run(&arguments),
    };
    program::exit_code("scale-bench", outcome)
}

fn run(arguments: &Arguments) -> Result<(), String> {
    if let Some(case) = arguments.cases.iter().find(|case| !arguments.includes(**case)) {
        return Err(format!("the case `{case:?}` needs --library rust").to_lowercase());
    }
    let scale = arguments.scale()?;
    let machine = Machine::current();
    let runtime = program::runtime()?;
    let load = format!("three members, all clients on the same machine, a log of {} MiB", scale.log_mib);
    let mut outcomes = Vec::new();
    let mut report = |outcome: Outcome| {
        eprintln!("{}", outcome.line());
        outcomes.push(outcome);
    };
    let clients = |default| arguments.clients.unwrap_or(default);
    let many = [
        (Case::Clients, ManyClients::own_connections(clients(15_000))),
        (Case::Shared, ManyClients::shared_connections(clients(100_000))),
        (Case::Limit, ManyClients::beyond_limit(clients(10_000))),
        (Case::Thousand, ManyClients::quick_failover(clients(1000))),
    ];
    for (_, case) in many.iter().filter(|(case, _)| arguments.includes(*case)) {
        let case =
            case.clone().with_repetitions(arguments.kills).with_library(arguments.library).with_idle(arguments.idle);
        runtime.block_on(run_many_clients(&scale, &case, &mut report)).map_err(describe_failure)?;
    }
    let library = arguments.library;
    let count = clients(15_000);
    if arguments.includes(Case::Tls) {
        runtime.block_on(run_tls(&scale, library, count, &mut report)).map_err(describe_failure)?;
    }
    if arguments.includes(Case::Cold) {
        runtime.block_on(run_cold_failovers(&scale, library, count, &mut report)).map_err(describe_failure)?;
    }
    if arguments.includes(Case::Rush) {
        runtime.block_on(run_connection_storm(&scale, library, count, &mut report)).map_err(describe_failure)?;
    }
    if !outcomes.is_empty() {
        println!("{}", goal_table(&machine, &load, &outcomes));
    }
    if arguments.includes(Case::Locks) {
        let mut report = |row: &Row| eprintln!("{}: {}", row.label, row.value);
        let rows = runtime.block_on(run_scale(&scale, &mut report)).map_err(describe_failure)?;
        println!("{}", table(&machine, &load, &rows));
    }
    Ok(())
}

impl Arguments {
    fn includes(&self, case: Case) -> bool {
        let suits_all = !matches!(case, Case::Shared | Case::Locks);
        (suits_all || self.library == Library::Rust) && (self.cases.is_empty() || self.cases.contains(&case))
    }

    fn scale(&self) -> Result<Scale, String> {
        let server = match &self.server {
            Some(server) => program::server(Some(server))?,
            None => program::sibling_binary("lock-server")?,
        };
        Ok(Scale {
            server,
            sessions: self.sessions,
            locks_each: self.locks_each,
            doomed_locks: self.doomed_locks,
            lease: Duration::from_secs(self.lease_seconds),
            log_mib: self.log_mib,
            measurement_time: Duration::from_secs(self.watch_seconds),
            hand_overs: self.hand_overs,
            kills: self.kills.unwrap_or(5),
            pause: Duration::from_secs(self.pause_seconds),
        })
    }
}

fn describe_failure(failure: Failure) -> String {
    format!("{failure}\n{}", log_tail())
}
