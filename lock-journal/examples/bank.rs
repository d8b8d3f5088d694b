//! Moves money between accounts in a shared directory. Start several tellers, kill or pause them at any
//! moment, and the sum stays the same.
//!
//! ```text
//! bank SERVERS FOLDER teller    makes random transfers, and prints each one before and after its commit
//! bank SERVERS FOLDER audit     prints the balances and their sum
//! ```

use std::sync::Arc;
use std::time::Duration;

use lock_client::{Builder, LockClient};
use lock_journal::object_store::ObjectStore;
use lock_journal::{Bytes, Error, Journal};

pub(crate) const ACCOUNTS: usize = 10;
pub(crate) const OPENING_BALANCE: i64 = 100;

type Failure = Box<dyn std::error::Error>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let usage = "usage: bank SERVERS DIRECTORY teller|audit";
    let [servers, directory, role] = arguments.as_slice() else { return Err(usage.into()) };
    let locks = LockClient::builder(servers.split(',')).lease(Duration::from_secs(2));
    let store = lock_journal::folder(directory)?;
    match role.as_str() {
        "teller" => teller(locks, store, "bank").await,
        "audit" => {
            let journal = Journal::open(locks, store, "bank").await?;
            let balances = balances(&journal).await?;
            println!("{balances:?}, sum {}", balances.iter().sum::<i64>());
            Ok(journal.close().await?)
        }
        _ => Err(usage.into()),
    }
}

/// Makes random transfers until the process is stopped.
pub(crate) async fn teller(locks: Builder, store: Arc<dyn ObjectStore>, bank: &str) -> Result<(), Failure> {
    loop {
        let Err(error) = transfers(locks.clone(), Arc::clone(&store), bank).await;
        // After a pause that was longer than the lease, the teller needs a new session.
        match error.downcast_ref() {
            Some(Error::Ended | Error::LockLost | Error::Uncertain(_) | Error::Query(_)) => eprintln!("{error}"),
            _ => return Err(error),
        }
    }
}

async fn transfers(locks: Builder, store: Arc<dyn ObjectStore>, bank: &str) -> Result<!, Failure> {
    let journal = Journal::open(locks, store, bank).await?;
    loop {
        let from = rand::random_range(0..ACCOUNTS);
        let to = (from + rand::random_range(1..ACCOUNTS)) % ACCOUNTS;
        let amount = rand::random_range(1..=20);
        let receipt = format!("receipts/{:016x}", rand::random::<u64>());
        println!("started {receipt}");

        let mut transaction = journal.transaction([account(from), account(to), receipt.clone()]).await?;
        for (number, change) in [(from, -amount), (to, amount)] {
            let balance = balance(transaction.get(account(number))?)?;
            transaction.put(account(number), (balance + change).to_string())?;
        }
        transaction.put(&receipt, format!("{from} {to} {amount}"))?;
        transaction.commit().await?;
        println!("confirmed {receipt}");
    }
}

/// Returns the balances that all accounts had at one moment.
pub(crate) async fn balances(journal: &Journal) -> Result<Vec<i64>, Failure> {
    journal.read_all((0..ACCOUNTS).map(account)).await?.into_iter().map(balance).collect()
}

fn account(number: usize) -> String {
    format!("accounts/{number}")
}

fn balance(value: Option<Bytes>) -> Result<i64, Failure> {
    value.map_or(Ok(OPENING_BALANCE), |value| Ok(str::from_utf8(&value)?.parse()?))
}
