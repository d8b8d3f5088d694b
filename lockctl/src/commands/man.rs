//! `lockctl man`: generates man pages from the command-line definition.

use std::io;
use std::path::Path;

use clap::{Command, CommandFactory};
use clap_mangen::Man;

use crate::options::arguments::Arguments;
use crate::output::failure::{Failure, exit};

/// Writes `lockctl.1`, `lockctl-run.1` and so on to `dir`.
pub(crate) fn write_pages(dir: &Path) -> Result<u8, Failure> {
    let mut command = Arguments::command().disable_help_subcommand(true);
    command.build();
    write(&command, dir)
        .map_err(|error| Failure::system(format!("cannot write man pages to {}: {error}", dir.display())))?;
    Ok(exit::OK)
}

/// Writes the pages for a command and its subcommands. A failure never leaves an incomplete page behind.
fn write(command: &Command, dir: &Path) -> io::Result<()> {
    let page = Man::new(command.clone());
    let mut text = Vec::new();
    page.render(&mut text)?;
    daemon::files::replace(&dir.join(page.get_filename()), &text, 0o666)?;
    command.get_subcommands().filter(|command| !command.is_hide_set()).try_for_each(|command| write(command, dir))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn every_command_that_the_help_shows_has_a_man_page() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_matches!(write_pages(dir.path()), Ok(exit::OK));
        for command in Arguments::command().get_subcommands().filter(|command| !command.is_hide_set()) {
            let page = dir.path().join(format!("lockctl-{}.1", command.get_name()));
            let text = std::fs::read_to_string(&page).expect("its page is there");
            assert!(text.contains(".SH SYNOPSIS"), "{}", page.display());
        }
        let names = std::fs::read_dir(dir.path()).expect("listed").map(|entry| entry.expect("an entry").file_name());
        assert!(names.into_iter().all(|name| !name.to_string_lossy().contains("__")), "internal commands have no page");
    }

    #[test]
    fn the_error_names_a_missing_directory() {
        let failure = write_pages(Path::new("/nowhere/at/all")).expect_err("it does not exist");
        assert!(failure.line.contains("/nowhere/at/all"), "{}", failure.line);
    }
}
