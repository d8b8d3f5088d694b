//! Compares the default caching with the best choice for each workload, in alternating rounds.
//!
//! ```sh
//! cargo build --release -p lock-server -p plumeria --bins --example caching
//! PLUMERIA_SERVER=target/release/lock-server target/release/examples/caching [ROUNDS [ROUND_MS]]
//! ```

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use plumeria::testing::Cluster;
use plumeria::{Client, Mode, blocking};

type Failure = Box<dyn std::error::Error + Send + Sync>;

const CLIENTS: usize = 4;
/// Concurrent users of each client.
const TASKS: usize = 64;
/// Names that all clients use.
const MOVING_NAMES: usize = 2000;
/// Names that only one client uses, for each client.
const OWN_NAMES: usize = 250;
/// Uses between two readings of the clock in a tight loop.
const BATCH: u32 = 100;

/// The workloads of `lockctl bench`.
#[derive(Clone, Copy)]
enum Workload {
    NamesStay,
    EachNameOnce,
    NamesMove,
}

impl Workload {
    fn name(self, client: usize) -> String {
        static LAST: AtomicU64 = AtomicU64::new(0);
        match self {
            Workload::EachNameOnce => format!("caching/once/{}", LAST.fetch_add(1, Ordering::Relaxed)),
            Workload::NamesStay if rand::random_bool(0.95) => {
                format!("caching/of-{client}/{}", rand::random_range(0..OWN_NAMES))
            }
            Workload::NamesStay | Workload::NamesMove => format!("caching/all/{}", rand::random_range(0..MOVING_NAMES)),
        }
    }

    /// Uses per second of new clients, after half a round in which they learn what to cache.
    fn rate(self, cluster: &Cluster, cache: Option<bool>, round: Duration) -> Result<f64, Failure> {
        let builder = cache.into_iter().fold(cluster.builder(), plumeria::Builder::cache);
        let clients = (0..CLIENTS).map(|_| builder.clone().build()).collect::<Result<Vec<_>, _>>()?;
        self.run(&clients, round / 2)?;
        let rate = self.run(&clients, round)?;
        clients.into_iter().try_for_each(|client| blocking::Client::from(client).close())?;
        Ok(rate)
    }

    fn run(self, clients: &[Client], round: Duration) -> Result<f64, Failure> {
        let begun = Instant::now();
        let task = async |number: usize| {
            let mut uses = 0;
            while begun.elapsed() < round {
                drop(clients[number].lock(self.name(number)).await?);
                uses += 1;
            }
            Ok::<u32, Failure>(uses)
        };
        let thread = |number: usize| {
            let runtime = tokio::runtime::Builder::new_current_thread().build()?;
            Ok::<u32, Failure>(runtime.block_on(try_join_all((0..TASKS).map(|_| task(number))))?.into_iter().sum())
        };
        let uses: u32 = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..CLIENTS).map(|number| scope.spawn(move || thread(number))).collect();
            threads.into_iter().map(|thread| thread.join().expect("it does not panic")).sum::<Result<_, _>>()
        })?;
        Ok(f64::from(uses) / begun.elapsed().as_secs_f64())
    }
}

/// Time of one use in ns, after half a round in which the lock becomes hot.
fn tight_loop<E>(round: Duration, use_once: impl Fn() -> Result<(), E>) -> Result<f64, E> {
    let run = |round| {
        let (begun, mut uses) = (Instant::now(), 0.0);
        while begun.elapsed() < round {
            (0..BATCH).try_for_each(|_| use_once())?;
            uses += f64::from(BATCH);
        }
        Ok(begun.elapsed().as_secs_f64() * 1e9 / uses)
    };
    run(round / 2).and_then(|_| run(round))
}

/// Prints the medians of both figures and of their ratio, and the range of the ratio.
fn compare(
    what: &str,
    rounds: usize,
    default: impl Fn() -> Result<f64, Failure>,
    other: impl Fn() -> Result<f64, Failure>,
) -> Result<(), Failure> {
    let mut columns = [Vec::new(), Vec::new(), Vec::new()];
    for round in 0..rounds {
        let (default, other) = match round % 2 {
            0 => (default()?, other()?),
            _ => other().and_then(|other| Ok((default()?, other)))?,
        };
        columns.iter_mut().zip([default, other, default / other]).for_each(|(column, figure)| column.push(figure));
    }
    columns.iter_mut().for_each(|column| column.sort_by(f64::total_cmp));
    let [default, other, ratio] = columns.each_ref().map(|column| column[rounds / 2]);
    let (least, most) = (columns[2][0], columns[2][rounds - 1]);
    println!("| {what} | {default:.0} | {other:.0} | {ratio:.2} ({least:.2} to {most:.2}) |");
    Ok(())
}

fn main() -> Result<(), Failure> {
    let argument = |index, default| std::env::args().nth(index).map_or(Ok(default), |word| word.parse::<u32>());
    let (rounds, round) = (argument(1, 7)?.max(1) as usize, Duration::from_millis(argument(2, 2000)?.max(1).into()));
    let cluster = &Cluster::start(3)?;
    println!("| case | default | other | ratio |\n|---|---|---|---|");

    let below = lock_client::LockClient::builder(cluster.endpoints()).connect_blocking()?;
    let below = || Ok(tight_loop(round, || below.acquire("caching/tight/0", Mode::Exclusive).map(drop))?);
    let client = cluster.builder().build_blocking()?;
    let guard = || Ok(tight_loop(round, || client.lock("caching/tight/1").map(drop))?);
    compare("tight loop with a guard, against `lock-client`, ns", rounds, guard, below)?;
    // A block also checks at its end that the lock is still valid.
    let block = || Ok(tight_loop(round, || client.with_lock("caching/tight/2", |_| ()))?);
    compare("tight loop with a block, against a guard of `lock-client`, ns", rounds, block, below)?;
    // Only the first session of a client is reached without a mutex.
    let renewed = cluster.builder().build_blocking()?;
    (0..2).try_for_each(|_| renewed.lock("caching/tight/3").map(drop))?;
    cluster.lose_locks(&renewed)?;
    let renewed = || Ok(tight_loop(round, || renewed.lock("caching/tight/3").map(drop))?);
    compare("tight loop with a guard, against a client that has lost a session, ns", rounds, guard, renewed)?;

    for (what, workload, cache) in [
        ("95 % of the names stay, against explicit caching, per s", Workload::NamesStay, true),
        ("each name once, against no cache, per s", Workload::EachNameOnce, false),
        ("names move, against no cache, per s", Workload::NamesMove, false),
    ] {
        compare(what, rounds, || workload.rate(cluster, None, round), || workload.rate(cluster, Some(cache), round))?;
    }
    Ok(())
}
