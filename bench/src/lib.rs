//! The larger benchmarks. `bench/run` builds and starts them.

pub mod restart_bench;
pub mod scale_bench;
