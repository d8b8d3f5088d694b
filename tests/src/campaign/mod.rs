//! The fault campaign: real server processes in their own networks, under random faults.
//!
//! Clients acquire locks and change resources outside the service that these locks protect, as in
//! Jepsen's tests of etcd's locks (Kingsbury, "etcd 3.4.3", 2020). Meanwhile members are killed,
//! stopped and cut off. The checks look at the service from outside:
//!
//! - Client processes report their calls ([`Said`]) with times of a shared clock. `calls.rs` turns
//!   the reports into a history, which must be linearizable. No grant may break the promise of an
//!   earlier guard. Porcupine can check the history a second time (`porcupine.rs`).
//! - A guard that is valid again after an outage (`outages.rs`) makes a new promise for its old token.
//!   So each conflicting grant during its suspension breaks that promise.
//! - Two commands of `lockctl run` never run under one lock at the same time (`commands.rs`).
//! - A semaphore never exceeds the limit of a request, and no job starts twice in one period.
//! - A reserved lock is never promised to two holders at once, and its tokens rise (`reservers.rs`).
//! - Three stores accept writes under a lock. No update may be lost (`stores.rs`).
//! - In rounds with TLS, many clients with one identity never exceed its quota (`many_clients.rs`).
//! - While slow disks, slow links, steps of the wall clock or blocked output go on, a new client
//!   is granted a lock within a bounded number of flushes and round trips (`endurance.rs`).
//! - During short, repeated pauses, the views settle and a holder keeps its lock (`short_pauses.rs`).
//! - After the faults, all members get in sync with the same state, and every client is granted a
//!   lock. No member may have ended without reason or logged an error (`round.rs`).
//!
//! Each round uses one of the durability modes ([`rsm::Durability`]) and only faults that this mode
//! survives. `fault.rs` lists the faults, `nemesis.rs` injects them, and `operator.rs` changes the
//! member list. `restores.rs` replaces the cluster by a restored one. `network.rs` connects the network namespaces made by `space.rs`. Without
//! namespaces, a campaign on loopback can still kill and stop processes and change the member list.
//!
//! Clients in Python, Node and Go take part through small programs (`driver.rs`, `languages.rs`).
//!
//! `kill_loops.rs` is a preset with a fixed order of kills and further checks. The workload that
//! protects a real PostgreSQL is a program of its own, `tests/fencing/bank.py`. `procedures/` has the random
//! operator, which applies the procedures of the manual.
//!
//! # Limits of this implementation
//!
//! - The same seed chooses the same faults, but real processes do not repeat a run exactly.
//! - Monotonic clocks of members differ by a constant that is chosen at each start. They do not
//!   jump while a process runs. The simulator covers such jumps.
//! - A change of the member list that is refused by a healthy cluster is given up.
//! - If the search of the linearizability checker takes too long, the round counts as undecided.
//!   The checks that need no search always run.
//! - Machines do not lose power here, so written data survives a kill even if it was not flushed.
//!   The simulator covers lost flushes.
//! - A fault takes the log from a member only while all members are in sync and there are at least
//!   three. Modes with logs in memory do not survive more.

mod balancer;
mod calls;
mod client;
mod commands;
mod diary;
mod driver;
mod endurance;
mod fault;
mod fleet;
mod ground;
mod kill_loops;
mod languages;
mod ledger;
mod library;
mod many_clients;
mod nemesis;
mod network;
mod operator;
mod outages;
mod porcupine;
mod probe;
mod procedures;
mod report;
mod reservers;
mod restores;
mod round;
mod short_pauses;
mod space;
mod stores;

pub use client::{ClientSettings, run_calm_client, run_client};
pub use diary::{AcquireOptions, Ask, Said, Store, ToClient, Value};
pub use fault::Fault;
pub use ground::Ground;
pub use kill_loops::KillLoops;
pub use languages::Languages;
pub use procedures::RandomOperator;
pub use report::{Report, Runs, Usage};
pub use round::{RoundSettings, Violation, run_round};
pub use space::{Entered, Space, enter};
