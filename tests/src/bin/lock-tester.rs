//! Clients that compete for locks on running servers.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use lock_client::{LockClient, Mode};
use plumeria_tests::lab::{Checked, LOCK_TESTS, LockTestSettings, Storm, StormSettings, monotonic_time, run_lock_test};
use plumeria_tests::program;

/// Interval between the lines that `--hold` prints.
const HOLDER_TICK: Duration = Duration::from_millis(10);

/// Tests a lock service with six clients and an oracle that knows all holders.
#[derive(Debug, Parser)]
struct Arguments {
    /// Servers: HOST:PORT,HOST:PORT,...
    #[arg(env = "LOCK_ENDPOINTS")]
    endpoints: String,
    /// Numbers of the tests to run. Default: 1 to 5.
    #[arg(value_parser = clap::value_parser!(u32).range(1..=5))]
    tests: Vec<u32>,
    /// Number of times that each user acquires the lock in tests 3 to 5.
    #[arg(long, default_value_t = 10)]
    rounds: u32,
    /// Time for which test 2 holds the lock, in ms.
    #[arg(long, default_value_t = 1000)]
    hold_ms: u64,
    /// Lease of the clients, in ms.
    #[arg(long, default_value_t = 10_000)]
    lease_ms: u64,
    /// Instead of the tests, compete for several locks for this many seconds.
    #[arg(long, conflicts_with = "tests")]
    seconds: Option<u64>,
    /// Number of locks with --seconds.
    #[arg(long, default_value_t = 3)]
    locks: u64,
    /// Instead of the tests, hold this lock until killed, and print how long the guard is valid.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["tests", "seconds"])]
    hold: Option<String>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let obeyed = program::runtime().and_then(|runtime| {
        let obeyed = runtime.block_on(run(&arguments));
        obeyed.map_err(|failure| failure.to_string())
    });
    program::exit_code("lock-tester", obeyed)
}

async fn run(arguments: &Arguments) -> Checked<()> {
    let lease = Duration::from_millis(arguments.lease_ms);
    if let Some(name) = &arguments.hold {
        return hold(arguments, name, lease).await;
    }
    if let Some(seconds) = arguments.seconds {
        let settings = StormSettings { locks: arguments.locks, lease, ..StormSettings::default() };
        let storm = Storm::start(&endpoints(arguments), &settings).await?;
        storm.measure_from_now();
        for _ in 0..seconds {
            tokio::time::sleep(Duration::from_secs(1)).await;
            storm.wait_for_grants(1).await?;
        }
        let report = storm.stop().await?;
        println!("load: {} locks granted, longest time without a grant {:?}", report.grants, report.longest_gap);
        return Ok(());
    }
    let settings = LockTestSettings {
        endpoints: endpoints(arguments),
        rounds: arguments.rounds,
        hold_time: Duration::from_millis(arguments.hold_ms),
        lease,
    };
    for (number, name) in LOCK_TESTS {
        if arguments.tests.is_empty() || arguments.tests.contains(&number) {
            run_lock_test(number, &settings).await?;
            println!("test {number}, {name}: no lock was held twice, all tokens increased");
        }
    }
    Ok(())
}

fn endpoints(arguments: &Arguments) -> Vec<String> {
    arguments.endpoints.split(',').map(str::to_owned).collect()
}

/// Prints the token, and then keeps printing when the guard's validity ends, on a clock that all processes share.
async fn hold(arguments: &Arguments, name: &str, lease: Duration) -> Checked<()> {
    let client = LockClient::builder(endpoints(arguments)).name("holder").lease(lease).connect().await?;
    let guard = client.acquire(name, Mode::Exclusive).await?;
    println!("token {}", guard.token());
    loop {
        // Read the clock first, so that the printed time is never later than the true one.
        let now = monotonic_time();
        println!("until {}", (now + guard.valid_for()).as_nanos());
        tokio::time::sleep(HOLDER_TICK).await;
    }
}
