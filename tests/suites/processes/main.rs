//! Tests with real server processes. They are one program, because they mostly wait and cargo runs
//! only one program at a time.

mod backup;
mod campaign;
mod demos;
mod features;
mod hosts;
mod kill_loops;
mod recovery;
mod ring;
mod security;
mod semaphores;
mod split_brain;
mod transfers;
mod versions;
mod waiters;
mod watches;
