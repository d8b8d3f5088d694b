//! The lock server with break points, for the lab; see [`lock_server::command_line`].
//!
//! With `PLUMERIA_TEST_IGNORES_PAUSES=1`, it has an injected bug: its election timeout never rises.

use std::process::ExitCode;

/// The allocator of the server that ships.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    #[cfg(feature = "mutants")]
    if std::env::var("PLUMERIA_TEST_IGNORES_PAUSES").is_ok_and(|value| value == "1") {
        rsm::mutant::switch_on_in_process(rsm::mutant::Mutant::IgnoresPauses);
    }
    lock_server::command_line(std::env::args_os())
}
