//! The Rust worker, and the minimal client. `bench/compare/workers.py` describes its arguments and its output.

mod features;
mod libraries;
mod minimal;

use std::path::PathBuf;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Result, bail};
use rslock::LockManager;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use wire::{Tls, TlsFiles};

use crate::libraries::{Cached, Library, Names};
use crate::minimal::{Greedy, Holder, Session, Valkey};

/// One of the concurrent tasks that use locks in this process.
trait Task: Send + 'static {
    fn step(&mut self) -> impl Future<Output = Result<()>> + Send;
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [system, endpoints, tasks, work] = &arguments[..] else { bail!("usage: worker SYSTEM ENDPOINTS TASKS WORK") };
    let endpoints: Vec<&str> = endpoints.split(',').collect();
    let tasks: u32 = tasks.parse()?;
    let primary = endpoints[0];
    let tls = tls()?;
    let session = async |task| Session::open(primary, tls.as_ref(), task).await;
    let one_thread = || Builder::new_current_thread().enable_all().build();
    match (system.as_str(), work.as_str()) {
        ("plumeria", "features") => features::serve(&endpoints),
        ("plumeria", "minimal") => serve(&one_thread()?, tasks, session),
        ("plumeria", "greedy") => serve(&one_thread()?, tasks, async |task| session(task).await.map(Greedy)),
        ("plumeria", "hold") => serve(&one_thread()?, tasks, async |task| session(task).await.map(Holder)),
        (_, "minimal") => {
            serve(&one_thread()?, tasks, async |task| Valkey::open(primary, system == "valkey-waits", task).await)
        }
        ("plumeria", "new" | "cached") => {
            let client = plumeria::Client::builder().endpoints(endpoints).build()?;
            let user = async |task| Ok(Library { client: client.clone(), names: Names::new(task) });
            match work.as_str() {
                "new" => serve(&Runtime::new()?, tasks, user),
                _ => serve(&Runtime::new()?, tasks, async |_| Ok(Cached(client.clone()))),
            }
        }
        ("valkey", "new") => {
            let client = LockManager::new(endpoints.iter().map(|endpoint| format!("redis://{endpoint}")).collect());
            serve(&Runtime::new()?, tasks, async |task| Ok(Library { client: client.clone(), names: Names::new(task) }))
        }
        _ => bail!("there is no work `{work}` for {system}"),
    }
}

fn tls() -> Result<Option<Tls>> {
    let files = ["LOCK_TLS_CERT", "LOCK_TLS_KEY", "LOCK_TLS_CA"].map(|name| std::env::var_os(name).map(PathBuf::from));
    let [Some(certificate), Some(key), Some(authority)] = files else { return Ok(None) };
    Ok(Some(Tls::client(TlsFiles { certificate, key, authority, cluster: "plumeria".into() })?))
}

fn serve<T: Task>(runtime: &Runtime, count: u32, open: impl AsyncFn(u32) -> Result<T>) -> Result<()> {
    let mut tasks = (0..count).map(|task| runtime.block_on(open(task))).collect::<Result<Vec<T>>>()?;
    for line in std::io::stdin().lines() {
        let end = Instant::now() + Duration::from_millis(line?.parse()?).saturating_sub(UNIX_EPOCH.elapsed()?);
        let mut running = JoinSet::new();
        for mut task in tasks.drain(..) {
            let work = async move {
                let mut steps = 0u64;
                task.step().await?;
                while Instant::now() < end {
                    steps += 1;
                    task.step().await?;
                }
                anyhow::Ok((task, steps))
            };
            running.spawn_on(work, runtime.handle());
        }
        let mut total = 0;
        while let Some(ended) = runtime.block_on(running.join_next()) {
            let (task, steps) = ended??;
            tasks.push(task);
            total += steps;
        }
        println!("{total}");
    }
    Ok(())
}
