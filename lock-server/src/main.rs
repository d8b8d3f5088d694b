//! The lock server binary; see [`lock_server::command_line`].

use std::process::ExitCode;

/// With the system allocator, a server executes fewer ops per second: a quarter fewer with musl, and about 6% fewer
/// with glibc.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    lock_server::command_line(std::env::args_os())
}
