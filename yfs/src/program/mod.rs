//! The `yfs` binary and its subcommands.

mod backup;
mod boot;
mod bucket;
mod check;
mod contents;
mod dev;
mod directories;
mod flags;
mod init;
mod losses;
mod members;
mod mount;
mod mount_helper;
mod progress;
mod remove_mounts;
mod restore;
mod status;
mod store;
mod umount_helper;
mod upgrade;
mod verify_backup;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use rsm_service::{EXIT_FAULT, Program};

use self::flags::{BucketCommand, Command, Flags};

/// The names by which users know this binary.
pub(crate) const PROGRAM: Program = Program {
    name: "yfs",
    crates: &["yfs", "fuser"],
    variables: "YFS_STORE",
    metrics: "yfs_store",
    cluster: "yfs",
    contents: "files",
    // Without a database, the log must be large enough for snapshots of a full file system. With one, its size
    // determines how long a member can be offline before it has to copy the database.
    log_mib: 512,
};

/// Runs `yfs` with this process's arguments. Call this from `main`.
///
/// When invoked as `lock-server`, it acts as the lock server, which `yfs dev` relies on. When invoked as `mount.yfs` or
/// `umount.yfs`, it acts as the helper for mount(8) or umount(8).
pub fn command_line() -> ExitCode {
    let name = std::env::args_os().next().map(PathBuf::from);
    match name.as_deref().and_then(Path::file_name).and_then(OsStr::to_str) {
        Some(name) if name == lock_server::PROGRAM.name => return lock_server::command_line(std::env::args_os()),
        Some(name) if umount_helper::NAMES.contains(&name) => return umount_helper::run(std::env::args_os()),
        Some(name) if mount_helper::is_invoked_as_helper(name, std::env::args_os()) => {
            return mount_helper::run(std::env::args_os());
        }
        _ => {}
    }
    let flags: Flags = match PROGRAM.parse(std::env::args_os()) {
        Ok(flags) => flags,
        Err(exit) => return exit,
    };
    if !PROGRAM.exit_with_parent() {
        return ExitCode::from(EXIT_FAULT);
    }
    match flags.command {
        Command::Dev(flags) => PROGRAM.run(dev::run(flags)),
        Command::Store(flags) => PROGRAM.run(store::run(*flags)),
        Command::Init(flags) => PROGRAM.run(init::run(flags)),
        Command::Mount(flags) => mount::run(flags),
        Command::Status(flags) => PROGRAM.run(status::run(flags)),
        Command::Losses(flags) => losses::run(&flags),
        Command::RemoveMounts(flags) => PROGRAM.run(remove_mounts::run(flags)),
        Command::Upgrade(flags) => PROGRAM.run(upgrade::run(flags)),
        Command::Bucket(BucketCommand::Set(flags)) => PROGRAM.run(bucket::run(flags)),
        Command::Members(command) => PROGRAM.run(members::run(command)),
        Command::Backup(flags) => PROGRAM.run(backup::run(flags)),
        Command::Restore(flags) => restore::run(*flags),
        Command::Check(flags) => PROGRAM.run(check::run(flags)),
    }
}
