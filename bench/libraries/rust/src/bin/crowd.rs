//! Runs many `plumeria` clients with one lock each, for `bench/run failover`. bench/compare/crowd.py describes its
//! arguments, input and output.

use std::error::Error;
use std::time::Duration;
use std::{env, io, process, thread};

use plumeria::Lock;
use plumeria::blocking::{Client, Guard};

/// Timeout for connecting and for acquiring.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

fn main() -> Result<(), Box<dyn Error>> {
    let numbers: Vec<u64> = env::args().skip(1).map(|word| word.parse()).collect::<Result<_, _>>()?;
    let [clients, lease_ms, spacing_us, grace_ms] = numbers[..] else {
        return Err("usage: crowd CLIENTS LEASE_MS SPACING_US GRACE_MS".into());
    };
    let mut arriving = Vec::new();
    for number in 0..clients {
        arriving.push(thread::spawn(move || {
            let builder = Client::builder().lease(Duration::from_millis(lease_ms)).connect_timeout(CALL_TIMEOUT);
            let client = builder.build_blocking()?;
            let guard = client.lock(lock("held", number).outage_grace(Duration::from_millis(grace_ms)))?;
            Ok::<(Client, Guard), plumeria::Error>((client, guard))
        }));
        thread::sleep(Duration::from_micros(spacing_us));
    }
    let holders: Vec<_> = arriving.into_iter().filter_map(|arrival| arrival.join().ok()?.ok()).collect();
    print_failures(usize::try_from(clients)? - holders.len());

    for (round, order) in (0..).zip(io::stdin().lines()) {
        let failed = match order?.as_str() {
            r#""AcquireOne""# => {
                let (client, _) = holders.first().ok_or("no client has a lock")?;
                usize::from(client.lock(lock("new", round)).is_err())
            }
            r#""CheckGuard""# => holders.iter().filter(|(_, guard)| guard.confirm().is_err()).count(),
            other => return Err(format!("'{other}' is not an order").into()),
        };
        print_failures(failed);
    }
    // Dropping the clients would close their sessions one by one.
    process::exit(0)
}

fn lock(prefix: &str, number: u64) -> Lock {
    Lock::new(format!("{prefix}/{}-{number}", process::id())).timeout(CALL_TIMEOUT)
}

fn print_failures(count: usize) {
    println!(r#"{{"failed":{count}}}"#);
}
