//! Tests with real mounts: `yfs dev` starts lock servers, a store and two mounts.
//!
//! `YFS_TEST_MOUNTS=DIR:DIR` runs the `coherence` tests on two other directories. They must fail on two bindfs mounts
//! of the same directory. `YFS_TEST_PROGRAM=FILE` tests another build of `yfs`. `YFS_TEST_BUCKET=1` makes all tests
//! keep their extents in a bucket, which requires `weed` in `PATH`.

mod backups;
mod boot;
mod bucket;
mod bucket_faults;
mod certificates;
mod cluster;
mod coherence;
mod command_line;
mod conventions;
mod crashes;
mod damage;
mod database;
mod demo;
mod durability;
mod file_locks;
mod grace;
mod link;
mod mappings;
mod open_files;
mod operation;
mod outages;
mod predecessors;
mod python;
mod random_calls;
mod random_faults;
mod renames;
mod replays;
mod shared_memory;
mod slow_links;
mod space;
