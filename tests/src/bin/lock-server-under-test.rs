//! The lock server with breakpoints, for the lab; see [`lock_server::command_line`].
//!
//! Setting `PLUMERIA_TEST_IGNORES_PAUSES=1` injects a bug: the election timeout never increases.

use std::process::ExitCode;

/// The same allocator as in the production server.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    #[cfg(feature = "mutants")]
    if std::env::var("PLUMERIA_TEST_IGNORES_PAUSES").is_ok_and(|value| value == "1") {
        rsm::mutant::switch_on_in_process(rsm::mutant::Mutant::IgnoresPauses);
    }
    lock_server::command_line(std::env::args_os())
}
