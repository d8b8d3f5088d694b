//! `lockctl serve`: its answers, the example programs of its documentation, and its web page.

mod answers;
mod browser;
mod caller;
mod examples;
mod faults;
mod page;
mod sockets;

/// Whether a program exists. If not, reports that a test is skipped.
fn has(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let exists = std::env::split_paths(&path).any(|folder| folder.join(program).is_file());
    if !exists {
        eprintln!("skipped, because this host has no {program}");
    }
    exists
}
