//! The random operator: applies the procedures of the manual in any order, while clients hold locks.
//!
//! A *sequence* is a list of steps (`step.rs`). It begins with `lock-server setup`, and runs in a process with its own
//! namespaces (`sequence.rs`). Each host has its own network and directories (`site.rs`), so the commands run as the
//! manual prints them (`manual.rs`). `members.rs`, `settings.rs` and `backups.rs` have the procedures. In
//! `mistakes.rs`, the operator restores at the wrong time or place, and then does what the messages advise. In
//! `retired_hosts.rs`, a host comes back into use while outdated lists still point to it.
//!
//! After each step, all members must get in sync, each client must be granted a lock, and no long-held lock or mark
//! may be lost (`keepers.rs`). At the end, the same must hold without any one member, and the campaign's checker judges
//! the history. `search.rs` runs many sequences, and shrinks a failed one.
//!
//! # Limits of this implementation
//!
//! - A script stands in for systemd and ssh, all programs run as root, and the disks are in memory. `tests/hosts`
//!   has real hosts.
//! - Faults come between the procedures. Only a restore also runs during a partition.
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
