//! The benchmark with many clients. `bench/run scale` builds and starts it.

pub mod scale_bench;
