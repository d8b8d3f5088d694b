//! Tests for `lockctl serve`: its responses, the examples from its documentation, and its web page.

mod access_token;
mod answers;
mod browser;
pub(crate) mod caller;
mod description;
mod examples;
mod faults;
mod history;
mod jobs;
mod operation;
mod order;
mod outages;
mod page;
mod page_access;
mod page_force;
mod page_outage;
mod page_search;
mod page_waits;
mod quotas;
mod reservations;
mod samples;
mod semaphores;
mod sessions;
mod sockets;
mod team;
mod transfer;
mod unknown_outcomes;

/// Whether a tool is installed. If not, reports that a test is skipped.
fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let exists = std::env::split_paths(&path).any(|directory| directory.join(program).is_file());
    if !exists {
        test_size::skip(&format!("no {program}"));
    }
    exists
}
