//! `mount.yfs`, which mount(8) runs as `mount.yfs SOURCE DIR [-o OPTIONS]`.
//!
//! The source lists the addresses of the lock servers and of the store's members, separated by a slash. The helper
//! starts `yfs mount` in the background, and exits once the file system is mounted. Until then, it prints what the
//! mount is waiting for.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitCode, Stdio};
use std::time::Duration;

use wire::input::quoted;

use super::flags::MOUNT_OPTIONS;
use super::mount::is_mounted;
use super::{PROGRAM, umount_helper};

/// The names under which mount(8) runs this binary.
const NAMES: [&str; 2] = ["mount.yfs", "mount.fuse.yfs"];
const USAGE: &str = "usage: mount.yfs LOCK-SERVERS/STORE-MEMBERS DIR [-fnsv] [-o OPTIONS]";
/// The log file for mounts that this helper starts.
const LOG: &str = "/var/log/yfs.log";
/// Options that take a value and belong to `yfs mount`.
const OWN_OPTIONS: [&str; 12] = [
    "tls-cert",
    "tls-key",
    "tls-ca",
    "locks-tls-cert",
    "locks-tls-key",
    "locks-tls-ca",
    "lease",
    "locks-name",
    "store-name",
    "bucket-credentials",
    "outage-grace",
    "errors",
];
/// Pairs of an option and the earlier option that it cancels.
const OPPOSITES: [(&str, &str); 5] =
    [("rw", "ro"), ("suid", "nosuid"), ("dev", "nodev"), ("exec", "noexec"), ("async", "sync")];
/// Options that mount(8) handles itself, and options that describe what yfs always does.
const NO_OP_OPTIONS: &str = "_netdev allow_other atime auto comment default_permissions defaults diratime group helper \
    lazytime loud noatime noauto nodiratime nofail nogroup noiversion nolazytime nomand noowner norelatime \
    nostrictatime nouser nousers owner relatime silent symfollow uhelper user users";
/// How many bytes of the log, which can be huge, are searched for a failed mount's error.
const TAIL_BYTES: u64 = 64 << 10;
/// Exit status for a failed mount or unmount.
pub(super) const EXIT_FAILED: u8 = 32;
/// Interval between checks of the mount.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What mount(8) asks for.
#[derive(Debug)]
struct Request {
    /// The arguments for `yfs mount`.
    arguments: Vec<String>,
    source: String,
    dir: PathBuf,
    log: PathBuf,
    /// Whether to only check the arguments.
    is_fake: bool,
}

/// The helper's arguments, grouped by kind.
#[derive(Debug, Default)]
struct CommandLine<'a> {
    /// The source and the directory, if the command line is valid.
    operands: Vec<&'a str>,
    /// The mount options, in order.
    options: Vec<&'a str>,
    /// The letters of whichever of `-f`, `-n`, `-s` and `-v` are set.
    switches: String,
}

/// Whether the binary was invoked as this helper. For the `fuse.yfs` type, `mount.fuse` runs `yfs SOURCE DIR -o
/// OPTIONS`.
pub(super) fn is_invoked_as_helper(name: &str, arguments: impl Iterator<Item = OsString>) -> bool {
    let is_source =
        |source: &OsString| source.to_str().is_some_and(|text| text.contains('/') && !text.starts_with('-'));
    NAMES.contains(&name)
        || matches!(&arguments.collect::<Vec<_>>()[..], [_, source, _, flag, _] if is_source(source) && flag == "-o")
}

/// Mounts the file system as specified by the arguments.
pub(super) fn run(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    match mount(&arguments.map(|argument| argument.to_string_lossy().into_owned()).collect::<Vec<_>>()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(line) => {
            PROGRAM.warn(&line);
            ExitCode::from(EXIT_FAILED)
        }
    }
}

/// Starts `yfs mount` in the background, and waits until it has mounted the directory or exited.
fn mount(arguments: &[String]) -> Result<(), String> {
    let Request { arguments, source, dir, log, is_fake } = translate(arguments)?;
    if is_fake {
        return Ok(());
    }
    if is_mounted(&dir) {
        return Err(format!("{} is already mounted; unmount it first", dir.display()));
    }

    let mut process = spawn_mount(&arguments, &log)
        .map_err(|error| format!("cannot start the mount process (log file {}): {error}", log.display()))?;
    if let Some(reasons) = process.stdout.take() {
        drop(std::thread::spawn(|| print_wait_reasons(reasons)));
    }

    while !is_mounted(&dir) {
        if let Ok(Some(status)) = process.try_wait() {
            // The process wrote its error to the log just before it exited.
            let text = read_tail(&log).unwrap_or_default();
            let line = text.lines().last().unwrap_or("the mount process exited without logging an error");
            return Err(format!("{} ({status})", line.strip_prefix("yfs: ").unwrap_or(line)));
        }
        std::thread::sleep(POLL_INTERVAL);
    }

    if let Err(line) = umount_helper::register(&source, &dir) {
        PROGRAM.warn(&line);
    }
    Ok(())
}

fn read_tail(log: &Path) -> io::Result<String> {
    let mut file = std::fs::File::open(log)?;
    let mut tail = Vec::new();
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
    file.take(TAIL_BYTES).read_to_end(&mut tail)?;
    Ok(String::from_utf8_lossy(&tail).into_owned())
}

/// Starts this binary as `yfs`, with its stderr appended to `log`.
fn spawn_mount(arguments: &[String], log: &Path) -> io::Result<Child> {
    // The log contains paths from all users' private directories.
    let log = std::fs::File::options().create(true).append(true).mode(0o600).open(log)?;
    let mut process = Command::new(std::env::current_exe()?);
    process.arg0(PROGRAM.name).args(arguments).arg("--detach").current_dir("/");
    process.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).spawn()
}

/// Prints the lines in which the mount reports what it is waiting for.
fn print_wait_reasons(reasons: ChildStdout) {
    for line in BufReader::new(reasons).lines().map_while(Result::ok) {
        PROGRAM.warn(&line);
    }
}

/// Translates the helper's command line into one for `yfs mount`.
fn translate(arguments: &[String]) -> Result<Request, String> {
    let CommandLine { operands, options, switches } = parse_command_line(arguments)?;
    let [source, dir] = operands[..] else { return Err(USAGE.into()) };
    let (locks, store) = source.split_once('/').ok_or_else(|| {
        format!(
            "invalid source {}: expected the lock servers' addresses, a slash, and the store's addresses",
            quoted(source)
        )
    })?;
    if options.contains(&"remount") {
        return Err("yfs does not support remount; to change a mount's options, unmount it and mount it again".into());
    }

    // `mount -s` asks us to ignore unknown options.
    let ignores_unknown = switches.contains('s');
    let (flags, log) = translate_options(&options, ignores_unknown)?;

    let mut arguments = vec!["mount".to_owned(), format!("--locks={locks}"), format!("--store={store}")];
    arguments.extend(flags);
    // The path must be absolute, because the mount process runs in the root directory.
    let dir = Path::new(dir)
        .canonicalize()
        .map_err(|error| format!("cannot use the mount point {}: {error}", quoted(dir)))?;
    arguments.push(dir.display().to_string());
    Ok(Request { arguments, source: source.to_owned(), dir, log, is_fake: switches.contains('f') })
}

/// Groups the arguments that follow the command name. Fails on an unknown or unsupported flag.
fn parse_command_line(arguments: &[String]) -> Result<CommandLine<'_>, String> {
    let mut parsed = CommandLine::default();
    let mut rest = arguments.iter().skip(1);
    while let Some(argument) = rest.next() {
        match argument.strip_prefix('-') {
            Some("o") => parsed.options.extend(rest.next().ok_or(USAGE)?.split(',')),
            // The value is the file system type, which we already know.
            Some("t") => drop(rest.next()),
            Some("N") => {
                return Err("-N is not supported; to mount in another namespace, run mount under nsenter".into());
            }
            Some("r") => parsed.options.push("ro"),
            Some("w") => parsed.options.push("rw"),
            Some(letters) if letters.chars().all(|letter| "fnsv".contains(letter)) => parsed.switches += letters,
            Some(_) => return Err(format!("unknown flag '{argument}'; {USAGE}")),
            None => parsed.operands.push(argument.as_str()),
        }
    }
    Ok(parsed)
}

/// Returns the `yfs mount` flags for these mount options, and the path of the log.
fn translate_options(options: &[&str], ignores_unknown: bool) -> Result<(Vec<String>, PathBuf), String> {
    let mut flags = Vec::new();
    let mut log = PathBuf::from(LOG);
    // Kernel options, such as `ro` and `nosuid`, are all passed in one flag.
    let mut kernel_options: Vec<&str> = Vec::new();

    for &option in options {
        if let Some((_, cancelled)) = OPPOSITES.iter().find(|(opposite, _)| *opposite == option) {
            kernel_options.retain(|earlier| earlier != cancelled);
            continue;
        }
        match option.split_once('=') {
            Some(("log", path)) => log = PathBuf::from(path),
            Some((name, value)) if OWN_OPTIONS.contains(&name) => flags.push(format!("--{name}={value}")),
            None if option == "at-boot" => flags.push("--at-boot".into()),
            None if MOUNT_OPTIONS.contains(&option) => kernel_options.push(option),
            _ => {
                let is_accepted = needs_no_action(option) || ignores_unknown;
                if !is_accepted {
                    let plain = MOUNT_OPTIONS.join(", ");
                    let own = OWN_OPTIONS.join("=, ");
                    return Err(format!(
                        "unknown option '{option}'; the supported options are {plain}, at-boot, log=, {own}="
                    ));
                }
            }
        }
    }

    if !kernel_options.is_empty() {
        flags.push(format!("--options={}", kernel_options.join(",")));
    }
    Ok((flags, log))
}

/// Whether an option is empty, is in [`NO_OP_OPTIONS`], or is meant for another tool, such as `x-systemd.automount`.
fn needs_no_action(option: &str) -> bool {
    let (name, _) = option.split_once('=').unwrap_or((option, ""));
    let is_for_other_program = name.starts_with("x-") || name.starts_with("X-");
    option.is_empty() || is_for_other_program || NO_OP_OPTIONS.split(' ').any(|known| known == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_arguments_are_translated_to_yfs_flags() {
        let line = "mount.yfs a:1,b:1/a:2,b:2 /tmp -s -o ro,nodev,_netdev,lease=5,log=/x,noexec,typo,dev -t yfs";
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let Request { arguments: translated, dir, log, .. } = translate(&arguments).expect("right");
        assert_eq!(
            translated,
            ["mount", "--locks=a:1,b:1", "--store=a:2,b:2", "--lease=5", "--options=ro,noexec", "/tmp"]
        );
        assert_eq!((dir.as_path(), log.as_path()), (Path::new("/tmp"), Path::new("/x")));
        assert!(translate(&arguments[..2]).is_err());
    }

    #[test]
    fn an_option_that_would_have_no_effect_is_rejected() {
        for (options, expected) in [
            ("remount,ro", Some("unmount it")),
            ("tls_cert=/x", Some("unknown option 'tls_cert=/x'")),
            ("noexce", Some("unknown option 'noexce'")),
            ("lease", Some("unknown option 'lease'")),
            ("sync=no", Some("unknown option 'sync=no'")),
            ("strictatime", Some("unknown option 'strictatime'")),
            ("rw,noatime,x-systemd.automount,user=ann,sync", None),
            ("x-systemd.requires=a,comment=b,nofail", None),
        ] {
            let arguments = ["mount.yfs", "a:1/a:2", "/tmp", "-o", options].map(str::to_owned);
            let problem = translate(&arguments).err();
            assert_eq!(problem.is_some(), expected.is_some(), "{problem:?}");
            assert!(problem.unwrap_or_default().contains(expected.unwrap_or_default()), "{options}");
        }
    }
}
