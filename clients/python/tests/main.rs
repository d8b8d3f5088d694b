//! Runs the tests of the Python library with pytest, against the native module that Cargo has just
//! built. `PYTHON` selects the interpreter, and `PYTEST_ADDOPTS` passes options to pytest.
//!
//! Under the names `lock-server` and `lockctl`, this program is those programs.

use std::env::consts::{DLL_PREFIX, DLL_SUFFIX};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::LazyLock;
use std::{env, fs};

use libtest_mimic::{Arguments, Completion, Failed, Trial};

const PACKAGE: &str = env!("CARGO_MANIFEST_DIR");
const SUITES: [&str; 7] = ["locks", "asyncio", "processes", "cluster", "leaders", "cpython", "tooz"];

/// Folder with the virtual environment, the package and the programs, or why there is none.
static PLACE: LazyLock<Result<PathBuf, String>> = LazyLock::new(prepare);

fn main() -> ExitCode {
    let program = env::current_exe().expect("the path of this program");
    match program.file_name().and_then(|name| name.to_str()) {
        Some("lock-server") => lock_server::command_line(),
        Some("lockctl") => lockctl::main(env::args_os()),
        _ => {
            let trial = |suite: &'static str| Trial::ignorable_test(format!("python_{suite}"), move || pytest(suite));
            libtest_mimic::run(&Arguments::from_args(), SUITES.map(trial).into()).exit_code()
        }
    }
}

fn pytest(suite: &str) -> Result<Completion, Failed> {
    let place = match &*PLACE {
        Ok(place) => place,
        Err(reason) if env::var_os("CI").is_some() => return Err(reason.into()),
        Err(reason) => return Ok(Completion::ignored_with(reason)),
    };
    let inherited = env::var_os("PATH").unwrap_or_default();
    let path = env::join_paths([place.join("bin")].into_iter().chain(env::split_paths(&inherited)))?;
    let mut command = Command::new(place.join("venv/bin/python"));
    command
        .args(["-m", "pytest", "-q", "-rs", "-p", "no:cacheprovider"])
        .arg(format!("{PACKAGE}/tests/test_{suite}.py"));
    // The working directory is not the source folder, whose package has no native module.
    command
        .current_dir(place)
        .env("PATH", path)
        .env("PYTHONPATH", place.join("site"))
        .env("PYTHONDONTWRITEBYTECODE", "1");
    let output = run(&mut command)?;
    // These lines name the skipped tests, and count the others.
    for line in output.lines().filter(|line| line.starts_with("SKIPPED")).chain(output.lines().last()) {
        println!("python_{suite}: {line}");
    }
    Ok(Completion::Completed)
}

fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(format!("{command:?} failed:\n{text}")) }
}

fn prepare() -> Result<PathBuf, String> {
    let python = env::var("PYTHON").unwrap_or_else(|_| "python3".to_owned());
    let version = "import sys; assert sys.version_info >= (3, 10); print(sys.hexversion, end='')";
    let version = run(Command::new(&python).args(["-c", version]))?;
    let place = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("python-{version}"));
    let requirements = Path::new(PACKAGE).join("tests/requirements.txt");
    let installed = place.join("venv/requirements.txt");
    if fs::read(&installed).ok() != fs::read(&requirements).ok() {
        run(Command::new(&python).args(["-m", "venv", "--clear"]).arg(place.join("venv")))?;
        run(Command::new(place.join("venv/bin/pip")).args(["install", "--no-compile", "-qr"]).arg(&requirements))?;
        fs::copy(&requirements, installed).expect("the list is copied");
    }
    install(&place).expect("the package and the programs are copied");
    Ok(place)
}

/// Lays the package out as pip would. A build by maturin would compile all dependencies again.
fn install(place: &Path) -> std::io::Result<()> {
    let (site, bin) = (place.join("site"), place.join("bin"));
    for folder in [&site, &bin] {
        drop(fs::remove_dir_all(folder));
    }
    for folder in [&site.join("plumeria"), &site.join("plumeria-0.dist-info"), &bin] {
        fs::create_dir_all(folder)?;
    }
    for file in fs::read_dir(Path::new(PACKAGE).join("plumeria"))? {
        let file = file?;
        if file.file_type()?.is_file() {
            fs::copy(file.path(), site.join("plumeria").join(file.file_name()))?;
        }
    }
    fs::write(site.join("plumeria-0.dist-info/METADATA"), "Name: plumeria\n")?;
    let entry_points = "[tooz.backends]\nplumeria = plumeria.tooz_driver:Driver\n";
    fs::write(site.join("plumeria-0.dist-info/entry_points.txt"), entry_points)?;
    let program = env::current_exe()?;
    let module = program.with_file_name(format!("{DLL_PREFIX}plumeria_native{DLL_SUFFIX}"));
    fs::copy(module, site.join("plumeria/_native.abi3.so"))?;
    ["lock-server", "lockctl"].into_iter().try_for_each(|name| fs::hard_link(&program, bin.join(name)))
}
