//! One workload on Plumeria alone, so that a profile contains nothing else.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, ValueEnum};
use lock_client::LockClient;

use crate::applications::{Names, in_turns, under_load};
use crate::cluster::Cluster;
use crate::systems::{Caching, Permits, Plumeria, Releasing};
use crate::workload::{hand_overs, latency, runtime, throughput};

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Workload {
    Latency,
    /// An acquire alone, and right after the release of another lock.
    AfterRelease,
    Throughput,
    HandOvers,
    EachNameOnce,
    NamesMove,
    NamesStay,
    Permits,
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
        let application = |names| under_load::<LockClient>(&endpoints, names, time);
        match self.workload {
            Workload::Latency => println!("{:.0?}", runtime.block_on(latency::<Caching>(&endpoints, time))?),
            Workload::AfterRelease => {
                let alone = runtime.block_on(in_turns::<Caching>(&endpoints, Names::Once, time))?.p50_ms;
                let after = runtime.block_on(in_turns::<Releasing>(&endpoints, Names::Once, time))?.p50_ms;
                println!("{alone:.3} ms alone, {after:.3} ms after a release: {:.2} times", after / alone);
            }
            Workload::Throughput => println!("{:.0} /s", throughput::<Caching>(&endpoints, time)?),
            Workload::HandOvers => println!("{:.0} /s", hand_overs::<Caching>(&endpoints, time)?),
            Workload::EachNameOnce => println!("{:.3?}", application(Names::Once)?),
            Workload::NamesMove => println!("{:.3?}", application(Names::Move)?),
            Workload::NamesStay => println!("{:.3?}", application(Names::Stay)?),
            Workload::Permits => println!("{:.3?}", under_load::<Permits>(&endpoints, Names::Once, time)?),
        }
        Ok(())
    }
}
