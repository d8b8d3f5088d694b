//! `lockctl snapshot save` and `lockctl snapshot show`.
//!
//! A backup only gets its final name once all of it is on disk and its checksum is correct. The destination is opened
//! before the member is contacted, because a member keeps its state for only one backup at a time. A backup of another
//! cluster or of a later state is never replaced.

use std::fs::{self, File};
use std::io::{self, ErrorKind, IsTerminal, Write, stdin, stdout};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use daemon::files::NewFile;
use lock_client::{BackupError, BackupFailure, BackupHeader, Refusal, fetch_backup, read_backup};
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};
use wire::input;

use crate::cluster::observer::gather;
use crate::cluster::unreachable::no_primary_failure;
use crate::options::arguments::{Common, Save};
use crate::output::failure::{Failure, exit};
use crate::output::messages;
use crate::output::text::{readable_ms, utc};
use crate::output::{json, print, say};

/// Delay between searches for the primary.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Age in ms above which a new backup triggers a warning. Well-synchronized clocks differ by less.
const AGE_MAX_MS: u64 = 10_000;
/// Maximum number of symbolic links to follow, as in the kernel.
const LINKS_MAX: usize = 40;

/// Where a backup is written.
enum Destination {
    /// Standard output. The backup's description goes to standard error.
    StandardOutput,
    /// A pipe or device, which is written to directly.
    Stream(File),
    /// A temporary file next to the final path. It is renamed to that path when complete, and removed otherwise.
    File { partial: NewFile, path: PathBuf },
}

/// `lockctl snapshot save`.
pub(crate) async fn save(save: &Save, common: &Common) -> Result<u8, Failure> {
    let destination = open(save)?;
    let is_file = matches!(destination, Destination::File { .. });
    let is_stdout = matches!(destination, Destination::StandardOutput);
    let work = async {
        let from = match &save.member {
            Some(endpoint) => endpoint.to_string(),
            None => primary(common).await?,
        };
        write(&from, destination, save, common).await
    };
    // Only handle signals if there is an incomplete file to remove. Otherwise, a signal must terminate the process even
    // while a slow reader is blocking the output.
    let header = if is_file { unless_interrupted(Box::pin(work)).await? } else { work.await? };
    if save.member.is_some()
        && let Some(age) = age_if_outdated(&header)
    {
        say(&format!(
            "the data in this backup is {age}, because member {} is not receiving updates from a primary. If that \
             member uses nvm or full-ss durability, 'lock-server restore --old-data-dir' may recover newer data from \
             its data directory",
            header.member
        ));
    }
    let description = describe(&save.file, &header, common)?;
    if is_stdout {
        messages::write(description);
    } else {
        print(&description)?;
    }
    Ok(exit::OK)
}

fn age_if_outdated(header: &BackupHeader) -> Option<String> {
    let Some(state_ms) = state_ms(header) else { return Some("of unknown age".into()) };
    let since = SystemTime::UNIX_EPOCH.elapsed().ok()?.checked_sub(Duration::from_millis(state_ms))?;
    let age_ms = u64::try_from(since.as_millis()).ok()?;
    (age_ms > AGE_MAX_MS).then(|| format!("{} old", readable_ms(age_ms)))
}

fn state_ms(header: &BackupHeader) -> Option<u64> {
    (header.taken_us > 0).then_some(header.taken_us / 1000)
}

/// `lockctl snapshot show`.
pub(crate) fn show(file: &Path, common: &Common) -> Result<u8, Failure> {
    let read = if is_dash(file) { read_backup(stdin().lock()) } else { File::open(file).and_then(read_backup) };
    let failure = |error: &dyn std::fmt::Display| Failure::usage(format!("{}: {error}", file.display()));
    let bytes = read.map_err(|error| failure(&error))?;
    let (header, _) = BackupHeader::read(&bytes).map_err(|error| failure(&error))?;
    print(&describe(file, &header, common)?)?;
    Ok(exit::OK)
}

fn is_dash(file: &Path) -> bool {
    file.as_os_str() == "-"
}

/// Opens a backup's destination. Rejects a terminal, a directory and, without `--overwrite`, any existing data.
fn open(save: &Save) -> Result<Destination, Failure> {
    let file = &save.file;
    if is_dash(file) || file == Path::new("/dev/stdout") {
        if stdout().is_terminal() {
            return Err(Failure::usage(
                "cannot write a binary backup to a terminal; redirect standard output, or pass a file name",
            ));
        }
        return Ok(Destination::StandardOutput);
    }
    // This catches typos, such as surrounding quotes or a `~` that the shell did not expand.
    input::path(file.as_os_str()).map_err(Failure::usage)?;

    let existing = match fs::metadata(file) {
        Ok(metadata) => metadata.file_type(),
        Err(error) if error.kind() == ErrorKind::NotFound => return open_partial_file(file),
        Err(error) => return Err(cannot_write(file, &error)),
    };
    if existing.is_dir() {
        return Err(Failure::usage(format!("{} is a directory; pass a file name", file.display())));
    }
    // A block device is protected like a file, because its content would be lost.
    let stores_data = existing.is_file() || existing.is_block_device();
    if stores_data && !save.overwrite {
        return Err(already_exists_failure(file));
    }
    if existing.is_file() {
        return open_partial_file(file);
    }

    // A rename would replace the pipe or device itself, so the backup is written directly.
    let stream = File::options().write(true).open(file).map_err(|error| cannot_write(file, &error))?;
    Ok(Destination::Stream(stream))
}

/// Creates the temporary file that will become `file`. For a symbolic link, it will become the link's target.
fn open_partial_file(file: &Path) -> Result<Destination, Failure> {
    let path = resolve_symlinks(file).map_err(|error| cannot_write(file, &error))?;
    let partial = NewFile::new(&path, 0o600).map_err(|error| cannot_write(file, &error))?;
    Ok(Destination::File { partial, path })
}

/// Resolves symbolic links, even if the target does not exist.
fn resolve_symlinks(file: &Path) -> io::Result<PathBuf> {
    let mut path = file.to_owned();
    for _ in 0..LINKS_MAX {
        match fs::read_link(&path) {
            Ok(target) => path = directory(&path).join(target),
            Err(_) => return Ok(path),
        }
    }
    Err(io::Error::other("too many symbolic links"))
}

fn directory(file: &Path) -> &Path {
    file.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

async fn write(from: &str, to: Destination, save: &Save, common: &Common) -> Result<BackupHeader, Failure> {
    match to {
        Destination::StandardOutput => Ok(fetch(from, stdout(), &save.file, common).await?.0),
        Destination::Stream(stream) => Ok(fetch(from, stream, &save.file, common).await?.0),
        Destination::File { partial, path } => {
            let (header, partial) = fetch(from, partial, &save.file, common).await?;
            if save.overwrite {
                keep_if_irreplaceable(&path, &header)?;
            }
            let renamed = if save.overwrite { partial.replace() } else { partial.create() };
            renamed.map_err(|error| match error.kind() {
                ErrorKind::AlreadyExists => already_exists_failure(&save.file),
                _ => cannot_write(&path, &error),
            })?;
            Ok(header)
        }
    }
}

/// Moves the existing backup at this path aside if the new one does not include its state.
fn keep_if_irreplaceable(path: &Path, new: &BackupHeader) -> Result<(), Failure> {
    let old = match File::open(path).and_then(read_backup) {
        Ok(bytes) => match BackupHeader::read(&bytes) {
            Ok((header, _)) => Some(header),
            // The file is not a backup, so `--overwrite` may replace it.
            Err(BackupError::Foreign) => return Ok(()),
            Err(_) => None,
        },
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(_) => None,
    };
    let (what, suffix) = match old {
        Some(old) if old.cluster != new.cluster => ("a backup of another cluster", suffix_of(&old)),
        Some(old) if (old.view, old.op) > (new.view, new.op) => ("newer than this backup", suffix_of(&old)),
        Some(_) => return Ok(()),
        // An unreadable backup could be either of these.
        None => ("unreadable", format!("before-{}", suffix_of(new))),
    };

    let aside = path.with_added_extension(suffix);
    fs::rename(path, &aside).map_err(|error| cannot_write(&aside, &error))?;
    say(&format!(
        "the existing file {} was {what}, so it was renamed to {} instead of being overwritten",
        path.display(),
        aside.display()
    ));
    Ok(())
}

/// Two backups with the same suffix have the same state.
fn suffix_of(header: &BackupHeader) -> String {
    format!("{:032x}-{}-{}", header.cluster, header.view, header.op)
}

async fn fetch<W: Write>(from: &str, to: W, file: &Path, common: &Common) -> Result<(BackupHeader, W), Failure> {
    let fetched = fetch_backup(from, common.tls.as_ref(), || Ok(to)).await;
    let (header, mut to) = fetched.map_err(|failure| match failure {
        BackupFailure::Write(error) => cannot_write(file, &error),
        BackupFailure::Refused(Refusal::Denied(why)) => Failure::new(exit::DENIED, why),
        failure => Failure::new(exit::UNAVAILABLE, failure),
    })?;
    to.flush().map_err(|error| cannot_write(file, &error))?;
    Ok((header, to))
}

/// Drops `work`, and with it the incomplete file, if a termination signal arrives.
async fn unless_interrupted<R>(work: impl Future<Output = Result<R, Failure>>) -> Result<R, Failure> {
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let no_signal = |error| Failure::system(format!("cannot listen for signals: {error}"));
    let [mut interrupt, mut terminate, mut hangup] = [
        signal(kinds[0]).map_err(no_signal)?,
        signal(kinds[1]).map_err(no_signal)?,
        signal(kinds[2]).map_err(no_signal)?,
    ];
    let kind = tokio::select! {
        done = work => return done,
        _ = interrupt.recv() => kinds[0],
        _ = terminate.recv() => kinds[1],
        _ = hangup.recv() => kinds[2],
    };
    let number = u8::try_from(kind.as_raw_value()).unwrap_or_default();
    Err(Failure::new(exit::SIGNAL + number, format!("interrupted by signal {number}; no backup was saved")))
}

/// The address at which the primary responds.
async fn primary(common: &Common) -> Result<String, Failure> {
    let begun = Instant::now();
    loop {
        let cluster = gather(common).await;
        let verdict = cluster.verdict_for_operators();
        if verdict.is_serving
            && let Some(primary) = cluster.primary()
        {
            return Ok(primary.to_owned());
        }
        if begun.elapsed() >= common.connect_timeout() {
            if !cluster.has_any_response() {
                return Err(no_primary_failure(
                    "no member responded",
                    begun.elapsed(),
                    &cluster.silent_addresses(),
                    common,
                )
                .await);
            }
            let line = format!(
                "{}; to back up from a member that is not the primary, pass --member ADDRESS",
                verdict.lines.join("; ")
            );
            return Err(Failure::new(exit::UNAVAILABLE, line));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// A machine-readable description of a backup.
#[derive(Serialize)]
struct Description<'a> {
    file: &'a Path,
    cluster: String,
    name: &'a str,
    member: u64,
    view: u64,
    op: u64,
    state_bytes: u64,
    /// The last time at which the state was up to date, in ms since 1970, or null if unknown.
    state_ms: Option<u64>,
}

fn describe(file: &Path, header: &BackupHeader, common: &Common) -> Result<String, Failure> {
    let BackupHeader { cluster, name, member, view, op, state_bytes, .. } = header;
    let cluster = format!("{cluster:032x}");
    let state_ms = state_ms(header);
    if common.json {
        let member = *member;
        let view = *view;
        let op = *op;
        let state_bytes = *state_bytes;
        return Ok(json(&Description { file, cluster, name, member, view, op, state_bytes, state_ms })? + "\n");
    }
    let file = if is_dash(file) { "backup".into() } else { file.display().to_string() };
    let time = state_ms.map_or_else(|| "an unknown time".to_owned(), utc);
    Ok(format!(
        "{file}: cluster {name} ({cluster})\ntaken from member {member}, {state_bytes} bytes (log position {op}, view \
         {view})\nstate as of {time}\n"
    ))
}

fn already_exists_failure(file: &Path) -> Failure {
    Failure::usage(format!("{} already exists; choose another name, or use --overwrite", file.display()))
}

fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::system(format!("cannot write {}: {error}", path.display()))
}
