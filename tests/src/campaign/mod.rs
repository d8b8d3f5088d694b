//! The fault campaign: real server processes in their own networks, under random faults.
//!
//! Clients acquire locks and modify the external resources that those locks protect, as in Jepsen's tests of etcd's
//! locks (Kingsbury, "etcd 3.4.3", 2020). Meanwhile, members are killed, stopped and cut off. The checks treat the
//! service as a black box:
//!
//! - Client processes report their calls ([`ClientMessage`]) with timestamps from a shared clock. `calls.rs` turns the
//!   reports into a history, which must be linearizable. No grant may violate the guarantee of an earlier guard.
//!   Porcupine can check the history a second time (`porcupine.rs`).
//! - A guard that becomes valid again after an outage (`outages.rs`) gives a new guarantee for its old token, so any
//!   conflicting grant during its suspension violates that guarantee.
//! - Two `lockctl run` commands never run under the same lock at the same time (`commands.rs`).
//! - A semaphore never exceeds the limit of a request, and no job starts twice in one period.
//! - A reserved lock is never guaranteed to two holders at once, and its tokens increase (`reservers.rs`).
//! - Three stores accept writes under a lock. No update may be lost (`stores.rs`).
//! - In rounds with TLS, many clients that share an identity never exceed its quota (`many_clients.rs`).
//! - Despite slow disks, slow links, wall-clock steps or blocked output, a new client is granted a lock within a
//!   bounded number of flushes and round trips (`endurance.rs`).
//! - During short, repeated pauses, the views settle and a holder keeps its lock (`short_pauses.rs`).
//! - After the faults, all members converge on the same state, and every client is granted a lock. No member may have
//!   exited unexpectedly or logged an error (`round.rs`).
//!
//! Each round uses one of the durability modes ([`rsm::Durability`]) and only the faults that this mode tolerates.
//! `fault.rs` lists the faults, `nemesis.rs` injects them, and `operator.rs` changes the member list. `restores.rs`
//! replaces the cluster with a restored one. `network.rs` connects the network namespaces created by `space.rs`.
//! Without namespaces, a campaign runs on loopback, where it can still kill and stop processes and change the member
//! list.
//!
//! Python, Node, Go and Java clients take part through small driver processes (`driver.rs`, `languages.rs`).
//!
//! `kill_loops.rs` is a preset with a fixed sequence of kills and additional checks. The workload that protects a real
//! PostgreSQL database is a separate script, `tests/fencing/bank.py`. `procedures/` contains the random operator, which
//! follows the procedures in the manual.
//!
//! # Limits of this implementation
//!
//! - The same seed chooses the same faults, but real processes do not repeat a run exactly.
//! - The members' monotonic clocks differ by a constant offset, chosen at each start. They never jump while a process
//!   is running; the simulator covers that.
//! - If a healthy cluster rejects a change to the member list, the change is abandoned.
//! - If the linearizability checker's search takes too long, the round counts as undecided. The checks that need no
//!   search always run.
//! - Machines do not lose power here, so written data survives a kill even if it was not flushed.
//!   The simulator covers lost flushes.
//! - A fault only destroys a member's log while there are at least three members and all are in sync. The modes with
//!   in-memory logs cannot survive more than that.

mod balancer;
mod calls;
mod client;
mod commands;
mod diary;
mod driver;
mod endurance;
mod fault;
mod fleet;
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
mod testbed;

pub use client::{ClientSettings, run_calm_client, run_client};
pub use diary::{AcquireOptions, ClientMessage, Store, StoreRequest, ToClient, Value};
pub use fault::Fault;
pub use kill_loops::KillLoops;
pub use languages::Languages;
pub use procedures::RandomOperator;
pub use report::{Report, Runs, Usage};
pub use round::{RoundSettings, Violation, run_round};
pub use space::{Entered, NamespaceFeatures, enter};
pub use testbed::Testbed;
