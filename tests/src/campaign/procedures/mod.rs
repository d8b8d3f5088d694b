//! The random operator, which applies the manual's procedures in any order while clients hold locks.
//!
//! A *sequence* is a list of steps (`step.rs`). It starts with `lock-server setup`, and runs in a process with its own
//! namespaces (`sequence.rs`). Each host has its own network and directories (`site.rs`), so the commands run exactly
//! as the manual shows them (`manual.rs`). The procedures are in `members.rs`, `settings.rs` and `backups.rs`. In
//! `mistakes.rs`, the operator restores at the wrong time or place, and then follows the advice in the messages. In
//! `retired_hosts.rs`, a host is reused while outdated lists still point to it.
//!
//! After each step, all members must get in sync, every client must be granted a lock, and no long-held lock or mark
//! may be lost (`keepers.rs`). At the end, the same must hold with any one member down, and the campaign's checker
//! verifies the history. `search.rs` runs many sequences, and shrinks one that fails.
//!
//! # Limits of this implementation
//!
//! - A script stands in for systemd and ssh, all processes run as root, and the disks are in memory. `tests/hosts` uses
//!   real hosts.
//! - Faults are injected between procedures. Only restores also run during a partition.
//! - Clients and their load balancers know the addresses of all hosts from the start.

mod backups;
mod keepers;
mod manual;
mod members;
mod mistakes;
mod retired_hosts;
mod search;
mod sequence;
mod settings;
mod site;
mod step;

pub use search::RandomOperator;
