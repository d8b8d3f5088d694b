//! The steps of `bench/run features`, which `bench/compare/feature_workers.py` describes.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use plumeria::{Client, Guard, Job, Lock, LockSet, Outcome, Semaphore, Update, sql};
use sqlx::{PgConnection, PgPool};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

const PERMITS: u32 = 10_000;
const DAY: Duration = Duration::from_secs(86_400);

pub(crate) fn serve(endpoints: &[&str]) -> Result<()> {
    Runtime::new()?.block_on(async {
        let client = Client::builder().endpoints(endpoints.to_vec()).build()?;
        // The pool's connection check would add a round trip that the other workers do not make.
        let pool = sqlx::postgres::PgPoolOptions::new().test_before_acquire(false);
        let pool = pool.connect_lazy(&std::env::var("DATABASE_URL")?)?;
        let mut steps = Steps { endpoints, client, pool, held: Vec::new(), others: Vec::new() };
        for line in std::io::stdin().lines() {
            let line = line?;
            let [step, pattern, size, ms] = line.split(' ').collect::<Vec<_>>()[..] else { bail!("bad line: {line}") };
            let size = size.parse()?;
            let duration = Duration::from_millis(ms.parse()?);
            let began = Instant::now();
            let mut count = 0;
            while count == 0 || began.elapsed() < duration {
                steps.run(step, &pattern.replace('*', &count.to_string()), size).await?;
                count += 1;
            }
            println!("{}", began.elapsed().as_nanos() / count);
        }
        Ok(())
    })
}

struct Steps<'a> {
    endpoints: &'a [&'a str],
    client: Client,
    pool: PgPool,
    held: Vec<Guard>,
    others: Vec<Client>,
}

impl Steps<'_> {
    async fn run(&mut self, step: &str, name: &str, size: usize) -> Result<()> {
        let client = &self.client;
        let names = (0..size).map(|index| format!("{name}/{index}"));
        match step {
            "lock" => drop(client.lock(name).await?),
            "again" => drop(client.lock(Lock::new(name).cache(false)).await?),
            "shared" => drop(client.lock(Lock::shared(name).cache(false)).await?),
            "try" => ensure!(client.try_lock(name).await?.is_some(), "a free lock was busy"),
            "busy" => ensure!(client.try_lock(name).await?.is_none(), "a busy lock was granted"),
            "permit" => drop(client.lock(Semaphore::new(name, PERMITS)).await?),
            "permits" => {
                let mut tries = JoinSet::new();
                for _ in 0..size {
                    let client = client.clone();
                    let semaphore = Semaphore::new(name.to_owned(), PERMITS);
                    tries.spawn(async move { client.try_lock(semaphore).await.map(|permit| permit.is_some()) });
                }
                for granted in tries.join_all().await {
                    ensure!(granted?, "a free permit was busy");
                }
            }
            "set" => drop(client.lock(LockSet::new(names)).await?),
            "lead" => client.lock(name).await?.publish("address").await?,
            "once" | "skip" => {
                let outcome = client.run_once(&Job::every(name, DAY), async |_| anyhow::Ok(())).await?;
                ensure!(matches!(outcome, Outcome::Ran(())) == (step == "once"), "the job has the wrong outcome");
            }
            "transfer" => {
                let ticket = client.lock(name).await?.transfer(Duration::from_secs(60)).await?;
                drop(client.claim(ticket).await?);
            }
            "fence" => {
                let set = client.lock(LockSet::new(names).cache(false)).await?;
                let write = async |db: &mut PgConnection| {
                    anyhow::Ok(sqlx::query("UPDATE counter SET n = n + 1").execute(db).await?.rows_affected())
                };
                ensure!(sql::fenced(&self.pool, &set, write).await? == 1, "the write changed no row");
            }
            "inspect" => ensure!(client.inspect(name).await?.holders.len() == 1, "the holder is missing"),
            "list" => {
                let update = client.watch_prefix(format!("{name}/"))?.next().await?;
                ensure!(matches!(update, Update::State(locks) if locks.len() == size), "the listing is incomplete");
            }
            "connect" => {
                let other = Client::builder().endpoints(self.endpoints.to_vec()).build()?;
                other.connect().await?;
                other.close().await?;
            }
            "connect-hold" => {
                let other = Client::builder().endpoints(self.endpoints.to_vec()).build()?;
                self.held.push(other.lock(name).await?);
                self.others.push(other);
            }
            "hold" => self.held.push(client.lock(name).await?),
            "hold-shared" => self.held.push(client.lock(Lock::shared(name)).await?),
            "watch" => {
                let opening: JoinSet<_> = names.map(|name| print_values(client.clone(), name)).collect();
                opening.join_all().await.into_iter().collect::<Result<()>>()?;
            }
            _ => bail!("there is no step `{step}`"),
        }
        Ok(())
    }
}

/// Returns once the watch has received its initial state, and prints later values in the background.
async fn print_values(client: Client, name: String) -> Result<()> {
    let mut watch = client.watch(name)?;
    watch.next_value().await?;
    tokio::spawn(async move {
        while let Ok(value) = watch.next_value().await {
            if let Some(value) = value {
                println!("{value}");
            }
        }
    });
    Ok(())
}
