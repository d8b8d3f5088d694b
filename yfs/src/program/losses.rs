//! `yfs losses`: lists and acknowledges a mount's lost changes.

use std::process::ExitCode;

use rustix::io::Errno;

use super::PROGRAM;
use super::flags::LossesFlags;
use crate::mount::losses::{ATTRIBUTE, PAGE_BYTES};

pub(super) fn run(flags: &LossesFlags) -> ExitCode {
    let directory = flags.directory.display();
    let status = list(flags).unwrap_or_else(|error| match error {
        Errno::NODATA | Errno::OPNOTSUPP => PROGRAM.complain(&format!(
            "{directory} is not a yfs mount point, or was mounted by an older version of yfs; run 'findmnt --target \
             {directory}' to find the mount point"
        )),
        Errno::NOENT => PROGRAM.complain(&format!("{directory} does not exist; specify a yfs mount point")),
        Errno::NOTCONN => {
            PROGRAM.complain(&format!("the mount process for {directory} has exited; mount the file system again"))
        }
        Errno::PERM => PROGRAM.complain("only root can list and acknowledge losses; use sudo"),
        error => PROGRAM.complain(&format!("cannot access the list of lost changes for {directory}: {error}")),
    });
    daemon::output::flush();
    status
}

/// Prints the files with lost changes, and acknowledges the losses if the flags say so. The exit status indicates
/// failure if any losses remain unacknowledged.
fn list(flags: &LossesFlags) -> Result<ExitCode, Errno> {
    // The mount serves the list in pages, as numbered extended attributes on its root directory. An empty page marks
    // the end.
    let mut paths = Vec::new();
    let mut page = vec![0; PAGE_BYTES];
    for number in 0_usize.. {
        match rustix::fs::getxattr(&flags.directory, format!("{ATTRIBUTE}{number}"), &mut page[..])? {
            0 => break,
            length => paths.extend_from_slice(&page[..length]),
        }
    }

    let printed = PROGRAM.print(&String::from_utf8_lossy(&paths));
    if paths.is_empty() && flags.acknowledge {
        PROGRAM.warn(&format!("{} has no losses to acknowledge", flags.directory.display()));
    }
    if paths.is_empty() || printed != ExitCode::SUCCESS {
        return Ok(printed);
    }
    if !flags.acknowledge {
        return Ok(ExitCode::FAILURE);
    }

    // The mount treats removing the first page as the acknowledgement.
    rustix::fs::removexattr(&flags.directory, format!("{ATTRIBUTE}0"))?;
    Ok(ExitCode::SUCCESS)
}
