//! The scale benchmark. `bench/run scale` builds and runs it.

pub mod scale_bench;
