//! Runs the tests of the Python library with pytest. `PYTHON` selects the interpreter, and
//! `PYTEST_ADDOPTS` passes options to pytest.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::{env, fs, io};

use libtest_mimic::{Completion, Failed, Trial};
use test_size::short_or_long;

use crate::{CHECKOUT, PATH, completed, copy_files, empty_folder, native_module, run, skipped, suites};

/// Suites that run the tests of other projects, or need large packages.
const LONG_SUITES: [&str; 3] = ["tooz", "cpython", "servers"];

/// The suite that runs real frameworks. Its large packages go into the same virtual environment.
const FRAMEWORKS: &str = "frameworks";
/// What pyproject.toml declares.
const ENTRY_POINTS: &str = "[pytest11]\nplumeria = plumeria.pytest_plugin\n\
                            [tooz.backends]\nplumeria = plumeria.tooz_driver:Driver\n";

/// Folder with the virtual environment and the package, or why it could not be made.
static PLACE: LazyLock<Result<PathBuf, String>> = LazyLock::new(prepare);

pub(crate) fn trials() -> impl Iterator<Item = Trial> {
    let mut short = suites("clients/python/tests", "test_", ".py");
    short.retain(|suite| suite != FRAMEWORKS && !LONG_SUITES.contains(&suite.as_str()));
    let short = short.into_iter().map(|suite| Trial::ignorable_test(format!("python_{suite}"), move || pytest(&suite)));
    let skip: fn(&str) -> _ = |_| Ok(Completion::ignored_with("runs with PLUMERIA_LONG_TESTS=1"));
    let run = short_or_long(skip, pytest);
    let long = LONG_SUITES.map(|suite| Trial::ignorable_test(format!("python_long_{suite}"), move || run(suite)));
    let frameworks = Trial::ignorable_test(format!("python_{FRAMEWORKS}"), || match wants_frameworks() {
        true => pytest(FRAMEWORKS),
        false => Ok(Completion::ignored_with("runs with PLUMERIA_FRAMEWORK_TESTS=1")),
    });
    short.chain(long).chain([frameworks])
}

fn wants_frameworks() -> bool {
    env::var_os("PLUMERIA_FRAMEWORK_TESTS").is_some_and(|value| value == "1")
}

fn package() -> PathBuf {
    Path::new(CHECKOUT).join("clients/python")
}

fn pytest(suite: &str) -> Result<Completion, Failed> {
    let place = match &*PLACE {
        Ok(place) => place,
        Err(reason) => return skipped(reason),
    };
    let mut command = Command::new(place.join("venv/bin/python"));
    command.args(["-m", "pytest", "-q", "-rs", "-p", "no:cacheprovider"]);
    command.arg(package().join(format!("tests/test_{suite}.py")));
    // The working directory is not the source folder, whose package has no native module.
    command.current_dir(place).env("PATH", &*PATH).env("PYTHONPATH", place.join("site"));
    // Each test program would compile its imports again without a cache, and the checkout must stay clean.
    command.env("PYTHONPYCACHEPREFIX", place.join("cache")).env_remove("PYTHONDONTWRITEBYTECODE");
    let output = run(&mut command)?;
    // A test of another project that does not apply to this library is excluded on each machine.
    let skips = output.lines().filter_map(|line| line.strip_prefix("SKIPPED "));
    let (excluded, skips): (Vec<_>, Vec<_>) = skips.partition(|line| line.contains(": excluded: "));
    for line in excluded.into_iter().chain(output.lines().last()) {
        println!("python_{suite}: {line}");
    }
    completed(skips.into_iter())
}

fn prepare() -> Result<PathBuf, String> {
    let python = env::var("PYTHON").unwrap_or_else(|_| "python3".to_owned());
    let version = "import sys; assert sys.version_info >= (3, 10); print(sys.hexversion, end='')";
    let version = run(Command::new(&python).args(["-c", version]))?;
    let place = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("python-{version}"));
    let venv = place.join("venv");
    if !venv.join("bin/pip").exists() {
        run(Command::new(&python).args(["-m", "venv", "--clear"]).arg(&venv))?;
    }
    let long = short_or_long(None, Some("requirements-long.txt"));
    let frameworks = wants_frameworks().then_some("requirements-frameworks.txt");
    for list in [Some("requirements.txt"), long, frameworks].into_iter().flatten() {
        let (wanted, installed) = (package().join("tests").join(list), venv.join(list));
        if fs::read(&installed).ok() != fs::read(&wanted).ok() {
            run(Command::new(venv.join("bin/pip")).args(["install", "--no-compile", "-qr"]).arg(&wanted))?;
            fs::copy(wanted, installed).expect("the list is copied");
        }
    }
    install(&place.join("site")).expect("the package is copied");
    Ok(place)
}

/// Lays the package out as pip would. A build by maturin would compile all dependencies again.
fn install(site: &Path) -> io::Result<()> {
    copy_files(&package().join("plumeria"), &site.join("plumeria"))?;
    fs::copy(native_module("plumeria_native"), site.join("plumeria/_native.abi3.so"))?;
    let info = site.join("plumeria-0.dist-info");
    empty_folder(&info)?;
    fs::write(info.join("METADATA"), "Name: plumeria\n")?;
    fs::write(info.join("entry_points.txt"), ENTRY_POINTS)
}
