//! Tests with real server processes. They share one binary, because they spend most of their time waiting and Cargo
//! only runs one test binary at a time.

mod backup;
mod campaign;
mod demos;
mod features;
mod hosts;
mod kill_loops;
mod oracle;
mod recovery;
mod ring;
mod security;
mod semaphores;
mod split_brain;
mod transfers;
mod versions;
mod waiters;
mod watches;
