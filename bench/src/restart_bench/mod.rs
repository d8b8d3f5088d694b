//! Measures how long a killed replica takes until it acknowledges entries, and until it has caught
//! up.
//!
//! A [`Point`] is a durability mode with a size of the state and of the log. A cluster of three is
//! filled with held locks (`fill.rs`) and put under load. Then a backup is killed, stays away for a
//! while, and starts again, several times (`run.rs`). Each start gives a [`Row`] with the member's
//! own report ([`Return`](plumeria_tests::lab::Return)) and outside measurements. A [`Timeline`] contains
//! the grants of the clients during that time. Rows are written as JSON lines, and the plots and
//! tables are made from these files.
//!
//! # Limits of this implementation
//!
//! - All members, clients and the driver share one machine and its disk. Ratios between modes of
//!   one run mean more than times.
//! - Files of a killed process are still in the page cache when it starts again.
//! - tmpfs replaces persistent memory.

mod fill;
mod row;
mod run;

pub use row::{Moment, Row, Timeline};
pub use run::{Medium, Outcome, Point, run_point};
