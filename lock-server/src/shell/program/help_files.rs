//! Man pages and completion scripts, generated from the command-line definition.

use std::path::Path;
use std::process::ExitCode;

use clap_complete::Shell;

use crate::shell::options::flags::Flags;
use crate::shell::program::PROGRAM;

/// Prints the completion script for one shell.
pub(crate) fn completions(shell: Shell) -> ExitCode {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut PROGRAM.command::<Flags>(), PROGRAM.name, &mut script);
    PROGRAM.print(&String::from_utf8_lossy(&script))
}

/// Writes `lock-server.1`, `lock-server-dev.1` and so on to `dir`.
pub(crate) fn man_pages(dir: &Path) -> ExitCode {
    match clap_mangen::generate_to(PROGRAM.command::<Flags>(), dir) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => PROGRAM.complain(&format!("cannot write man pages to {}: {error}", dir.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_man_page() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(man_pages(dir.path()), ExitCode::SUCCESS);
        let names =
            PROGRAM.command::<Flags>().get_subcommands().map(|command| format!("-{}", command.get_name())).collect();
        for name in [vec![String::new()], names].concat() {
            let page = dir.path().join(format!("lock-server{name}.1"));
            let text = std::fs::read_to_string(&page).expect("its page is there");
            assert!(text.contains(".SH SYNOPSIS"), "{}", page.display());
        }
    }
}
