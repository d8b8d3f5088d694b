//! One workload on Plumeria alone, so that a profile contains nothing else.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, ValueEnum};
use lock_client::LockClient;

use crate::cluster::Cluster;
use crate::systems::Plumeria;
use crate::workload::{hand_overs, latency, runtime, throughput};

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Workload {
    Latency,
    Throughput,
    HandOvers,
}

/// What to run, and where.
#[derive(Debug, Args)]
pub(crate) struct Alone {
    /// What the clients do.
    workload: Workload,
    /// Directory for the members' data, on a disk or on tmpfs.
    #[arg(long, default_value = "target")]
    data: PathBuf,
    /// Duration of the workload.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
}

impl Alone {
    /// Starts three members, runs the workload and prints its figure.
    pub(crate) fn run(&self, plumeria: &Plumeria) -> Result<()> {
        let (runtime, time) = (runtime()?, Duration::from_secs(self.seconds));
        let cluster = runtime.block_on(Cluster::start(plumeria, &self.data.canonicalize()?, 3))?;
        let endpoints = cluster.endpoints();
        match self.workload {
            Workload::Latency => println!("{:.0?}", runtime.block_on(latency::<LockClient>(&endpoints, time))?),
            Workload::Throughput => println!("{:.0} /s", throughput::<LockClient>(&endpoints, time)?),
            Workload::HandOvers => println!("{:.0} /s", hand_overs::<LockClient>(&endpoints, time)?),
        }
        Ok(())
    }
}
