//! Runs the tests of the libraries for Python, Node, Go and Java, and the samples of the docs.
//! They use the programs in `LOCK_BIN`, or else build them. `tests/run node` selects one language.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::LazyLock;
use std::{env, fs, io};

use libtest_mimic::{Arguments, Completion, Failed};

mod go;
mod interface;
mod java;
mod node;
mod python;
mod samples;
mod tutorial;

const CHECKOUT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
/// Default of `--test-threads`. It is more than two cores, because the suites mostly wait for leases to end.
const SUITES_AT_ONCE: usize = 4;

/// The directory with `lock-server`, `lockctl` and the native modules.
static PROGRAMS: LazyLock<PathBuf> = LazyLock::new(|| {
    let script = r#". tests/support/environment.sh; need_programs >&2; printf %s "$LOCK_BIN""#;
    let mut bash = Command::new("bash");
    let output = bash.args(["-ec", script]).current_dir(CHECKOUT).stderr(Stdio::inherit()).output().expect("Bash runs");
    assert!(output.status.success(), "the programs cannot be built");
    OsString::from_vec(output.stdout).into()
});

/// The variable `PATH`, which begins with `PROGRAMS`.
static PATH: LazyLock<OsString> = LazyLock::new(|| {
    let inherited = env::var_os("PATH").unwrap_or_default();
    env::join_paths([PROGRAMS.clone()].into_iter().chain(env::split_paths(&inherited)))
        .expect("no directory has a colon")
});

fn main() -> ExitCode {
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(SUITES_AT_ONCE);
    // The longest suites start first.
    let trials = [java::trial(), go::trial()].into_iter();
    let trials = trials.chain(interface::trials()).chain(python::trials()).chain(node::trials());
    let trials = trials.chain(samples::trials()).chain([tutorial::trial()]);
    libtest_mimic::run(&arguments, trials.collect()).exit_code()
}

/// The result of a suite whose tools are missing. CI must have them.
fn skipped(reason: &str) -> Result<Completion, Failed> {
    if env::var_os("CI").is_some() {
        Err(reason.into())
    } else {
        Ok(Completion::ignored_with(format!("SKIPPED: {reason}")))
    }
}

/// The result of a suite without a failure. It has passed only if it skipped no test.
fn completed<'a>(skips: impl Iterator<Item = &'a str>) -> Result<Completion, Failed> {
    let skips: Vec<&str> = skips.map(str::trim).collect();
    if skips.is_empty() { Ok(Completion::Completed) } else { skipped(&skips.join("; ")) }
}

/// The names of the suites in a directory of the checkout: the parts of its file names between a prefix and a suffix.
fn suites(directory: &str, prefix: &str, suffix: &str) -> Vec<String> {
    let files = fs::read_dir(Path::new(CHECKOUT).join(directory)).expect("the directory exists").flatten();
    let mut names: Vec<String> = files
        .filter_map(|file| Some(file.file_name().to_str()?.strip_prefix(prefix)?.strip_suffix(suffix)?.to_owned()))
        .collect();
    assert!(!names.is_empty(), "{directory} has no tests");
    names.sort();
    names
}

fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(format!("{command:?} failed:\n{text}")) }
}

fn empty_directory(directory: &Path) -> io::Result<()> {
    drop(fs::remove_dir_all(directory));
    fs::create_dir_all(directory)
}
