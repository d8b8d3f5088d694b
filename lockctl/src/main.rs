//! The Plumeria command-line tool. The implementation is in the library crate.
#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    lockctl::main(std::env::args_os())
}
