//! Tests the library against real members. With the arguments of `lock-server`, this program is that server.
//!
//! The conformance suite covers the blocking form further: see tests/conformance.

use std::process::ExitCode;
use std::time::Duration;

use libtest_mimic::{Arguments, Trial};
use plumeria::testing::Cluster;
use test_cluster::wait::until_async;

mod binding;
mod blocks;
mod guide;
mod listener;
mod locks;
mod losses;
mod samples;
mod transfers;

/// Longest wait for a condition, on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// Makes a trial of each async function.
macro_rules! trials {
    ($($test:ident),* $(,)?) => {
        pub(crate) fn trials() -> Vec<libtest_mimic::Trial> {
            vec![$(crate::trial(stringify!($test), $test)),*]
        }
    };
}
pub(crate) use trials;

fn main() -> ExitCode {
    match std::env::args().nth(1) {
        Some(first) if first == "dev" || first == "certs" || first.starts_with("--id") => {
            lock_server::command_line(std::env::args_os())
        }
        Some(first) if first == guide::SAMPLES => {
            run(samples::run()).expect("the samples work");
            ExitCode::SUCCESS
        }
        _ => {
            let trials = [
                binding::trials(),
                blocks::trials(),
                listener::trials(),
                locks::trials(),
                losses::trials(),
                transfers::trials(),
                guide::trials(),
            ]
            .into_iter()
            .flatten()
            .collect();
            libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
        }
    }
}

fn trial(name: &str, test: impl AsyncFnOnce() + Send + 'static) -> Trial {
    Trial::test(name, move || {
        run(test());
        Ok(())
    })
}

fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async { tokio::time::timeout(2 * DEADLINE, test).await }).expect("it ends in time")
}

fn cluster(members: u16) -> Cluster {
    Cluster::start_with(std::env::current_exe().expect("this program"), members).expect("a cluster")
}

fn client(cluster: &Cluster) -> plumeria::Client {
    cluster.builder().build().expect("a client")
}
