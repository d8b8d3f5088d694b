//! Checks that the command exists and is executable, before a lock is acquired for it.
//!
//! A host that is missing a job's command waits before recording the failure, because doing so needs the job's lock,
//! and another host could skip its run if the lock is busy.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

use crate::output::failure::{Failure, exit};

/// The kernel reads this much of a script's first line.
const FIRST_LINE_MAX_BYTES: u64 = 256;
const WINDOWS_LINE_ENDINGS: &str = "the script has Windows line endings (CR LF); convert them to LF";
/// Words that only a shell can execute.
const SHELL_WORDS: [&str; 12] =
    ["cd", "eval", "exec", "exit", "export", "for", "if", "set", "source", "ulimit", "umask", "while"];

/// Fails unless the kernel and `execvp` will find the command.
pub(crate) fn check(command: &OsStr) -> Result<(), Failure> {
    let path = std::env::var_os("PATH");
    check_in(command, path.as_deref())
}

/// Searches for the command as `execvp` does, with `path` as the value of PATH. Fails with the status that a shell
/// reports for a command that is missing or not executable.
fn check_in(command: &OsStr, path: Option<&OsStr>) -> Result<(), Failure> {
    // A command with a slash is a path, so PATH does not apply.
    if command.as_bytes().contains(&b'/') {
        return match state(Path::new(command)) {
            FileState::Executable => check_line_ending(command, Path::new(command)),
            FileState::NotExecutable => Err(not_executable(command)),
            FileState::Absent => Err(not_found(command, "there is no such file")),
        };
    }
    // Without PATH, `execvp` uses a system default.
    let Some(path) = path else { return Ok(()) };
    if command.is_empty() {
        return Err(not_found(command, "the name is empty"));
    }

    // A file that is not executable does not end the search, because a later directory may have one that is.
    let mut has_unusable_file = false;
    for file in candidates(command, path) {
        match state(&file) {
            FileState::Executable => return check_line_ending(command, &file),
            FileState::NotExecutable => has_unusable_file = true,
            FileState::Absent => {}
        }
    }
    if has_unusable_file {
        return Err(not_executable(command));
    }
    Err(not_found(command, NOT_IN_PATH))
}

/// Rejects a script whose first line is `#!/usr/bin/env NAME` followed by CR LF. `env` would only report that it cannot
/// find NAME.
fn check_line_ending(command: &OsStr, file: &Path) -> Result<(), Failure> {
    let line = interpreter_line(file).unwrap_or_default();
    match line.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>()[..] {
        [env, name] if env.ends_with("/env") && !name.starts_with('-') && name.ends_with('\r') => {
            Err(Failure::new(exit::NOT_FOUND, format!("{}: {WINDOWS_LINE_ENDINGS}", command.display())))
        }
        _ => Ok(()),
    }
}

/// The files that `execvp` tries for a command without a slash.
fn candidates(command: &OsStr, path: &OsStr) -> impl Iterator<Item = PathBuf> {
    std::env::split_paths(path).map(move |directory| directory.join(command))
}

#[derive(Debug, PartialEq, Eq)]
enum FileState {
    Executable,
    NotExecutable,
    Absent,
}

fn state(file: &Path) -> FileState {
    match std::fs::metadata(file) {
        Ok(about) if about.is_file() && access(file, Access::EXEC_OK).is_ok() => FileState::Executable,
        Ok(_) => FileState::NotExecutable,
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => FileState::NotExecutable,
        Err(_) => FileState::Absent,
    }
}

const NOT_IN_PATH: &str = "not in PATH";

/// The error for a missing command. It suggests a remedy if the command looks like an option, a file in the working
/// directory, or a shell command line.
fn not_found(command: &OsStr, why: &str) -> Failure {
    let command = command.to_string_lossy();
    let remedy = if command.starts_with('-') {
        "; put '--' directly before the command: lockctl run [OPTIONS] NAME -- COMMAND [ARGUMENTS]"
    } else if Path::new(&*command).is_file() {
        "; to run the file in the current directory, put './' before its name"
    } else if SHELL_WORDS.contains(&&*command) || command.contains(|it| " \t\n=;&|<>$~*".contains(it)) {
        "; to run a shell command line, use: lockctl run NAME -- sh -c 'LINE'"
    } else if why == NOT_IN_PATH {
        "; install it, or use its full path"
    } else {
        ""
    };
    Failure::new(exit::NOT_FOUND, format!("{command}: command not found ({why}){remedy}"))
}

fn not_executable(command: &OsStr) -> Failure {
    Failure::new(
        exit::NOT_EXECUTABLE,
        format!("{}: not executable; use 'chmod +x', or run it through its interpreter", command.display()),
    )
}

/// The error for a failed attempt to execute the command.
pub(crate) fn exec_failed(command: &OsStr, error: &std::io::Error) -> Failure {
    if error.kind() != ErrorKind::NotFound {
        return Failure::new(exit::NOT_EXECUTABLE, format!("{}: {error}", command.display()));
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let file = if command.as_bytes().contains(&b'/') {
        Some(PathBuf::from(command))
    } else {
        candidates(command, &path).find(|file| state(file) == FileState::Executable)
    };
    // The kernel reports a missing interpreter as if the script itself were missing.
    let cause = file.and_then(|file| missing_interpreter(&file)).unwrap_or_else(|| error.to_string());
    Failure::new(exit::NOT_FOUND, format!("{}: {cause}", command.display()))
}

/// Explains why a script's interpreter cannot be found. Returns `None` if the file is not a script.
fn missing_interpreter(file: &Path) -> Option<String> {
    let line = interpreter_line(file)?;
    if line.ends_with('\r') {
        return Some(WINDOWS_LINE_ENDINGS.into());
    }
    Some(format!(
        "the interpreter {} does not exist; install it, or fix the '#!' line",
        line.split_whitespace().next()?
    ))
}

/// The rest of a script's first line after `#!`, or `None` if the file is not a script.
fn interpreter_line(file: &Path) -> Option<String> {
    let mut start = Vec::new();
    File::open(file).ok()?.take(FIRST_LINE_MAX_BYTES).read_to_end(&mut start).ok()?;
    let line = start.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    Some(String::from_utf8_lossy(line).into_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_missing_or_unusable_command_has_the_exit_status_that_shells_report() {
        let directory = tempfile::tempdir().expect("a directory");
        for (name, mode) in [("good", 0o755), ("bad", 0o644)] {
            let file = directory.path().join(name);
            std::fs::write(&file, "#!/bin/sh\n").expect("a file in it");
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).expect("a file in it");
        }
        let path = directory.path().as_os_str();
        let exit_of = |command: &OsStr| check_in(command, Some(path)).err().map(|failure| failure.exit_status);
        assert_eq!(exit_of("good".as_ref()), None);
        assert_eq!(exit_of("bad".as_ref()), Some(126));
        assert_eq!(exit_of("none".as_ref()), Some(127));
        assert_eq!(exit_of("".as_ref()), Some(127));
        assert_eq!(exit_of(directory.path().join("good").as_ref()), None);
        assert_eq!(exit_of(directory.path().join("bad").as_ref()), Some(126));
        assert_eq!(exit_of(directory.path().join("none").as_ref()), Some(127));
        assert_eq!(exit_of(path), Some(126), "a directory");
    }

    #[test]
    fn a_shell_line_or_an_option_in_place_of_the_command_gets_a_remedy() {
        let line = |command: &str| check_in(command.as_ref(), Some("/none".as_ref())).expect_err("not found").line;
        assert!(["./job && echo", "cd", "FOO=1"].iter().all(|command| line(command).contains("sh -c")));
        assert!(line("-v").contains("directly before") && line("job").contains("not in PATH"));
    }

    #[test]
    fn a_script_with_crlf_line_endings_is_rejected_if_env_cannot_find_its_interpreter() {
        let directory = tempfile::tempdir().expect("a directory");
        let script = directory.path().join("script");
        for (text, is_refused) in [
            ("#!/usr/bin/env bash\r\n", true),
            ("#!/usr/bin/env bash\n\r\n", false),
            ("#!/usr/bin/env -S perl -w \r\n", false),
            ("#!/usr/bin/perl -w\r\n", false),
        ] {
            std::fs::write(&script, text).expect("a file in it");
            std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).expect("a file in it");
            for command in [script.as_os_str(), "script".as_ref()] {
                let failure = check_in(command, Some(directory.path().as_os_str())).err();
                let is_explained = |failure: Failure| failure.exit_status == 127 && failure.line.contains("CR LF");
                assert_eq!(failure.map(is_explained), is_refused.then_some(true), "{text:?}");
            }
        }
    }

    #[test]
    fn a_script_without_its_interpreter_is_reported_with_the_cause() {
        let directory = tempfile::tempdir().expect("a directory");
        let script = directory.path().join("script");
        let missing = std::io::Error::from(ErrorKind::NotFound);
        for (text, cause) in [
            ("#!/bin/sh\r\necho a\r\n", "script: the script has Windows line endings (CR LF); convert them to LF"),
            ("#! /no/such/shell -e\necho a\n", "/no/such/shell does not exist; install it, or fix the '#!' line"),
            ("\u{7f}ELF", "script: entity not found"),
        ] {
            std::fs::write(&script, text).expect("a file in it");
            let failure = exec_failed(script.as_os_str(), &missing);
            assert!(failure.exit_status == 127 && failure.line.ends_with(cause), "wanted: {cause}\n{failure:?}");
        }
    }
}
