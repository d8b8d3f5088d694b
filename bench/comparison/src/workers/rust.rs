//! The worker program in Rust. Each connection has a thread.

use std::sync::Barrier;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use clap::Args;

use crate::applications::MOVING_NAMES;
use crate::systems::{Locker, System, Valkey};
use crate::workload::runtime;

static USES: AtomicU64 = AtomicU64::new(0);

/// The arguments of a worker program.
#[derive(Debug, Args)]
pub(crate) struct Worker {
    system: String,
    endpoints: String,
    connections: usize,
}

impl Worker {
    pub(crate) fn run(&self) -> ! {
        let connected = Barrier::new(self.connections + 1);
        std::thread::scope(|scope| {
            for _ in 0..self.connections {
                scope.spawn(|| {
                    if let Err(error) = self.work(&connected) {
                        eprintln!("{error:#}");
                        std::process::exit(1);
                    }
                });
            }
            connected.wait();
            std::io::stdin().lines().map_while(Result::ok).for_each(|_| println!("{}", USES.load(Ordering::Relaxed)));
            std::process::exit(0)
        })
    }

    fn work(&self, connected: &Barrier) -> Result<()> {
        let endpoints: Vec<String> = self.endpoints.split(',').map(str::to_owned).collect();
        match self.system.as_str() {
            "valkey-replicated" => runtime()?.block_on(on_peer::<Valkey<true>>(&endpoints, connected)),
            "valkey-alone" => runtime()?.block_on(on_peer::<Valkey<false>>(&endpoints, connected)),
            _ => on_plumeria(endpoints, connected),
        }
    }
}

fn on_plumeria(endpoints: Vec<String>, connected: &Barrier) -> Result<()> {
    let client = plumeria::blocking::Client::builder().endpoints(endpoints).build_blocking()?;
    client.connect()?;
    connected.wait();
    loop {
        client.with_lock(name().as_str(), |_| USES.fetch_add(1, Ordering::Relaxed))?;
    }
}

async fn on_peer<S: System>(endpoints: &[String], connected: &Barrier) -> Result<()> {
    let client = S::Client::connect(endpoints).await?;
    connected.wait();
    loop {
        let guard = client.acquire(&name()).await?;
        USES.fetch_add(1, Ordering::Relaxed);
        client.release(guard).await?;
    }
}

fn name() -> String {
    format!("workers/{}", rand::random_range(0..MOVING_NAMES))
}
