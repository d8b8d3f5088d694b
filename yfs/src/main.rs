//! The `yfs` binary; see [`yfs::command_line`].

use std::process::ExitCode;

fn main() -> ExitCode {
    yfs::command_line()
}
