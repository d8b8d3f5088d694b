//! Why a lock needs a fencing token. Run it on a cluster:
//!
//! ```sh
//! lock-server dev --exec 'cargo run --example fenced_store -p lock-client'
//! ```
//!
//! A program acquires the lock, reads a balance and is "stopped". An operator takes the lock by
//! force, which has the same effect as the end of the lease. Another program reads the balance.
//! Then the first program continues, and the store refuses its late write, which the second program
//! would overwrite. This works because both present their tokens when they read.

use std::error::Error;

use lock_client::blocking::block_on;
use lock_client::{FencedStore, ForceRelease, LockClient, Mode};

const NAME: &str = "accounts/7";

fn main() -> Result<(), Box<dyn Error>> {
    let endpoints = std::env::var("LOCK_ENDPOINTS").unwrap_or("127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103".into());
    let connect = |name| block_on(LockClient::builder(endpoints.split(',')).name(name).connect());
    let slow = connect("slow")?;
    let quick = connect("quick")?;
    let balance = FencedStore::new(100);

    let guard = block_on(slow.acquire(NAME, Mode::Exclusive))?;
    let token = guard.token();
    let seen = balance.read(token, |balance| *balance)?;
    println!("slow has token {token}, reads {seen}, and is stopped");

    let name = guard.name().clone();
    block_on(slow.force_release(ForceRelease { name, token, now: true }))?;
    let other = block_on(quick.acquire(NAME, Mode::Exclusive))?;
    let current = balance.read(other.token(), |balance| *balance)?;
    println!("quick has token {} and reads {current}", other.token());

    match balance.write(token, |balance| *balance = seen - 10) {
        Ok(()) => return Err("the store accepted the late write, and will lose it".into()),
        Err(stale) => println!("slow continues and is refused: {stale}"),
    }
    balance.write(other.token(), |balance| *balance = current - 80)?;
    println!("quick withdraws 80, and the balance is {}", balance.read(other.token(), |balance| *balance)?);
    drop((guard, other));
    block_on(slow.close())?;
    block_on(quick.close())?;
    Ok(())
}
