//! The import of tests/fencing/imports.

use std::time::Duration;

use plumeria::sql::fenced;
use plumeria::{Client, ErrorKind, Guard, Job};
use sqlx::PgPool;

use crate::{Failure, next_line};

const YEAR: Duration = Duration::from_secs(366 * 86_400);

pub(crate) async fn run(pool: &PgPool, name: &str, lease_ms: &str, grace_ms: &str) -> Result<(), Failure> {
    println!("calling");
    let client = Client::builder().lease(Duration::from_millis(lease_ms.parse()?)).build()?;
    let job = Job::every(name, YEAR).retry(true).outage_grace(Duration::from_millis(grace_ms.parse()?));
    match client.run_once(&job, async |guard| load(pool, guard).await).await {
        Err(error) if error.downcast_ref().map(plumeria::Error::kind) == Some(ErrorKind::Lost) => {
            println!("{error}");
            std::process::exit(76)
        }
        outcome => drop(outcome?),
    }
    Ok(client.close().await?)
}

async fn load(pool: &PgPool, guard: &Guard) -> Result<(), Failure> {
    while let Some((part, _)) = next_line().await {
        let insert = sqlx::query("INSERT INTO parts VALUES ($1, $2, $3)");
        let insert = insert.bind(guard.name()).bind(part).bind(i64::try_from(guard.token())?);
        fenced(pool, guard, async |db| insert.execute(db).await.map_err(Failure::from)).await?;
    }
    Ok(())
}
