//! Increments a counter in SQLite under a fenced lock. See docs/tutorial.md.

use std::error::Error;
use std::time::Duration;

use plumeria::Lock;
use plumeria::blocking::{Client, Guard};
use rusqlite::{Connection, Transaction};

const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS plumeria_fences (name TEXT NOT NULL, slot INTEGER NOT NULL,
        seen BIGINT NOT NULL, written BIGINT NOT NULL, PRIMARY KEY (name, slot));
    CREATE TABLE IF NOT EXISTS counter AS SELECT 0 AS n";

/// Runs `work` in a transaction under an exclusive lock. Returns an error if a later holder has been here.
/// For PostgreSQL, use `plumeria::sql::fenced` instead.
fn fenced<T>(
    db: &mut Connection,
    guard: &Guard,
    work: impl FnOnce(&Transaction<'_>) -> rusqlite::Result<T>,
) -> Result<T, Box<dyn Error>> {
    let transaction = db.transaction()?;
    let token = guard.token();
    let upsert = "INSERT INTO plumeria_fences AS f VALUES (?1, -1, ?2, ?2) ON CONFLICT (name, slot)
                  DO UPDATE SET seen = ?2, written = ?2 WHERE f.seen <= ?2";
    if transaction.execute(upsert, (guard.name(), i64::try_from(token)?))? != 1 {
        return Err(format!("the fence has a greater token than {token}").into());
    }
    // A later holder can have been here in a transaction that rolled back.
    guard.check()?;
    transaction.execute_batch("SAVEPOINT plumeria_fenced")?;
    let result = work(&transaction)?;
    // This fails if `work` has ended the transaction.
    transaction.execute_batch("RELEASE SAVEPOINT plumeria_fenced")?;
    transaction.commit()?;
    Ok(result)
}

fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::new()?;
    let mut db = Connection::open("tutorial.db")?;
    db.busy_timeout(Duration::from_secs(60))?;
    db.execute_batch(TABLES)?;

    let guard = client.lock(Lock::new("counter").timeout(Duration::from_secs(30)))?;
    let count = fenced(&mut db, &guard, |transaction| {
        let n: i64 = transaction.query_row("SELECT n FROM counter", [], |row| row.get(0))?;
        transaction.execute("UPDATE counter SET n = ?1", [n + 1])?;
        Ok(n + 1)
    })?;
    guard.release()?;
    println!("the counter is {count}");
    Ok(())
}
