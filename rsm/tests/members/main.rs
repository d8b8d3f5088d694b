//! Members in one process, over loopback and with real stores.
//!
//! This is a single test binary, because each additional one would take just as long to compile.

#[cfg(feature = "break-points")]
mod break_points;
mod cluster;
mod damage;
mod durability;
mod kv;
mod loop_disk;
mod membership;
mod restarts;
mod ring;
mod scrub;
mod shell;
