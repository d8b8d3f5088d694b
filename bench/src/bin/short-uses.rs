//! Acquires and releases new names for four seconds, and prints how many. `bench/run history` runs it:
//!
//! ```sh
//! lock-server dev --exec 'cargo run --release --bin short-uses -p plumeria-bench'
//! ```

use std::error::Error;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use lock_client::{AcquireError, LockClient, Mode};

const TASKS: usize = 64;
const DURATION: Duration = Duration::from_secs(4);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = LockClient::builder(std::env::var("LOCK_ENDPOINTS")?.split(',')).connect().await?;
    let began = Instant::now();
    let task = async |task: usize| {
        let mut uses = 0_u64;
        while began.elapsed() < DURATION {
            drop(client.acquire(format!("short/{task}/{uses}"), Mode::Exclusive).await?);
            uses += 1;
        }
        Ok::<_, AcquireError>(uses)
    };
    let uses: u64 = try_join_all((0..TASKS).map(task)).await?.iter().sum();
    client.close().await?;
    println!("{uses}");
    Ok(())
}
