//! `yfs backup`: saves the file system as of a single op.
//!
//! ```text
//! file-system    its id
//! state.redb     its rows, as in the directory of a member
//! extents/       all its extents, also those of a bucket
//! before-OP/     the earlier backup, if the store had lost data that it may have older versions of
//! ```
//!
//! Rows are the keys and values in the store's database, an extent is an immutable sequence of a file's blocks, and an
//! op is a numbered command in the store's log. A *reader* returns the rows as of one op. The *head* (`HeadRow`) is the
//! row that holds that op and the file system's totals.
//!
//! The new database is renamed to `state.redb` once all its readable extents are in place, and only then are the
//! previous backup's extents removed. After the first backup, the directory therefore always contains a complete one.
//!
//! A backup pins its extents with a single command instead of joining as a mount, so it needs no lock service.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::contents::Contents;
use super::flags::BackupFlags;
use super::progress::Progress;
use super::{PROGRAM, check, directories, verify_backup};
use crate::client::bucket::ReadError;
use crate::client::copies::Copies;
use crate::client::primary::{Extents, StoreClient};
use crate::client::reader::Reader;
use crate::model::change::ExtentId;
use crate::model::limits::OPERATION_TIMEOUT;
use crate::plural::count_with_noun;
use crate::store::database::{Database, FILE};
use crate::store::extents::{self, ExtentDir};
use crate::store::state::checkpoints::HeadRow;

/// Name of the file that holds the id. It is locked while a command is using the directory.
const ID_FILE: &str = "file-system";
/// Name of the database file until the backup is complete.
const UNFINISHED_DATABASE: &str = "state.new";
/// Number of extents to copy concurrently.
const CONCURRENT_COPIES: usize = 8;
/// Interval between the requests that keep the reader alive.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before retrying a read of an extent.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The result of a command that works on a backup.
pub(super) struct Outcome {
    /// One line for each damaged file or other problem.
    pub(super) problems: Vec<String>,
    pub(super) summary: String,
}

impl Outcome {
    /// Prints the lines, and returns the exit status.
    pub(super) fn print(self) -> ExitCode {
        let is_whole = self.problems.is_empty();
        let printed = PROGRAM.print(&([self.problems, vec![self.summary]].concat().join("\n") + "\n"));
        if is_whole { printed } else { ExitCode::from(rsm_service::EXIT_FAULT) }
    }
}

pub(super) async fn run(flags: BackupFlags) -> ExitCode {
    PROGRAM.start_log("warn,tarpc=off");
    let outcome = if flags.verify { verify(&flags.directory) } else { Box::pin(back_up(&flags)).await };
    outcome.map_or_else(|line| PROGRAM.complain(&line), Outcome::print)
}

fn verify(dir: &Path) -> Result<Outcome, String> {
    directories::require("the backup", dir)?;
    verify_backup::verify(dir).map_err(|error| format!("cannot verify {}: {error}", dir.display()))
}

/// Prevents other commands from changing a complete backup.
pub(super) fn lock_to_read(dir: &Path) -> Result<File, &'static str> {
    let lock = match File::open(dir.join(ID_FILE)) {
        Ok(lock) if dir.join(FILE).exists() => lock,
        _ => return Err("no complete backup found; specify the directory of a completed 'yfs backup'"),
    };
    lock.try_lock_shared().map_err(|_| "a backup is still writing to this directory; wait for it to finish")?;
    Ok(lock)
}

async fn back_up(flags: &BackupFlags) -> Result<Outcome, String> {
    directories::exists("the backup", &flags.directory)?;
    let (endpoints, tls) = flags.access.store()?;
    let store = flags.access.client()?;
    let dir = &flags.directory;
    let copies = Copies::new(&endpoints, tls);
    let id =
        copies.wait_for_details(&store).await?.id.ok_or("the store uses an older format; run 'yfs upgrade' first")?;
    copies.use_bucket(flags.credentials.read()?.as_ref())?;
    copies.check_bucket().await?;
    let (_lock, earlier) =
        lock_backup_dir(dir, id).map_err(|error| format!("cannot back up to {}: {error}", dir.display()))?;
    let reader = store.read_state(Extents::Pinned).await.map_err(|error| error.to_string())?;
    let saved = save(dir, earlier, &reader, &copies, &store).await;
    reader.end().await;
    saved
}

/// Creates and locks the backup directory, and marks it with the file system's id.
///
/// Returns the locked file, and the previous backup if there is one. Fails if the directory is in use, contains
/// unrelated files, or belongs to another file system.
fn lock_backup_dir(dir: &Path, id: u128) -> io::Result<(File, Option<Contents>)> {
    daemon::files::create_dir(dir, 0o700)?;
    if !fs::exists(dir.join(ID_FILE))? && fs::read_dir(dir)?.flatten().any(|entry| entry.file_name() != "lost+found") {
        return Err(io::Error::other(
            "the directory is not empty and contains no backup; use a new or empty directory",
        ));
    }
    let mut file = File::options().read(true).append(true).create(true).open(dir.join(ID_FILE))?;
    file.try_lock()
        .map_err(|_| io::Error::other("another backup or a restore is using this directory; wait for it to finish"))?;

    // An unreadable backup counts as an empty one, so that a new backup can replace it.
    let mut earlier = None;
    if fs::exists(dir.join(FILE))? {
        earlier = Some(Contents::read(&dir.join(FILE)).unwrap_or_default());
    }
    let id_line = format!("{id:032x}\n");
    let mut found = Vec::new();
    // Reading one extra byte is enough to reject a longer file.
    (&file).take(id_line.len() as u64 + 1).read_to_end(&mut found)?;
    let file_has_id = found == id_line.as_bytes();

    // The id in the database takes precedence, because it has a checksum and the id file does not.
    let is_same_file_system = match &earlier {
        Some(Contents { saved: Some(saved), .. }) => saved.marker().id == id,
        _ => found.is_empty() || file_has_id,
    };
    if !is_same_file_system {
        return Err(io::Error::other("the directory contains a backup of another file system; use a new directory"));
    }

    // The id file is new or damaged.
    if !file_has_id {
        file.set_len(0)?;
        file.write_all(id_line.as_bytes())?;
        file.sync_all()?;
    }
    Ok((file, earlier))
}

/// Copies the rows of `reader` and their extents into `dir`, and then replaces the `earlier` backup there.
///
/// Data that the store has lost is not an error; the outcome lists the damaged files. `store` is the client for the
/// primary, and `copies` is the client for all members and their extents.
async fn save(
    dir: &Path,
    earlier: Option<Contents>,
    reader: &Reader,
    copies: &Copies,
    store: &StoreClient,
) -> Result<Outcome, String> {
    let in_dir = |error: io::Error| format!("cannot back up to {}: {error}", dir.display());
    let extents = Arc::new(ExtentDir::open(&dir.join(extents::DIRECTORY)).map_err(in_dir)?);
    let path = dir.join(UNFINISHED_DATABASE);
    let mut database = Database::create(&path).map_err(in_dir)?;
    let mut progress = Progress::new("bytes of metadata and small files copied", None);
    reader.copy_to(&database, |bytes| progress.add(bytes)).await?;
    drop(progress);

    let copy = async {
        let contents = Arc::new(run_blocking(move || Contents::read(&path)).await.map_err(in_dir)?);
        let saved = check_new_database(dir, &contents, earlier.as_ref())?;
        let (copied, lost) = copy_extents(&contents, &extents, copies).await?;
        Ok::<_, String>((contents, saved, copied, lost))
    };
    let (contents, saved, copied, lost) = tokio::select! {
        copied = copy => copied?,
        never = keep_alive(reader) => match never {},
    };

    // While the reader exists, the store reports every extent as needed and deletes none, so if it reports a lost
    // extent as unneeded, the reader was closed early. That is not damage, and a retry can succeed.
    if !check::unneeded(store, &lost).await?.is_empty() {
        return Err(
            "the backup was interrupted, probably by a failover, and the store has since cleaned up old data that the \
             backup needed; run the backup again"
                .into(),
        );
    }

    let problems = [contents.describe_affected_files(&lost).map_err(in_dir)?, contents.problems.clone()].concat();
    let files = count_with_noun(saved.totals.inodes, "file");
    let all = count_with_noun(contents.extents.len(), "extent");
    let mut summary = format!("saved {files} to {}; copied {copied} of {all}", dir.display());
    if !problems.is_empty() {
        summary += "; some data is damaged (see above)";
    }
    if let Some(earlier) = &earlier
        && has_new_damage(&contents, &lost, earlier)
    {
        let kept = dir.join(format!("before-{}", saved.op));
        preserve_backup(dir, &kept, &extents.present()).map_err(in_dir)?;
        summary += &format!(", so the previous backup was kept in {}", kept.display());
    }

    // The rename completes the new backup. Until then, the earlier backup needs its extents.
    database.rename(FILE).map_err(in_dir)?;
    for extent in extents.present() {
        if !contents.extents.contains_key(&extent) {
            extents.remove(extent).map_err(in_dir)?;
        }
    }
    Ok(Outcome { problems, summary })
}

/// Keeps a reader alive, because the member would close an idle reader and could then delete its extents.
async fn keep_alive(reader: &Reader) -> ! {
    loop {
        sleep(KEEP_ALIVE_INTERVAL).await;
        drop(reader.next_page().await);
    }
}

/// Returns the new database's head. Fails if it is damaged, or older than the earlier backup.
fn check_new_database(dir: &Path, new: &Contents, earlier: Option<&Contents>) -> Result<HeadRow, String> {
    let Contents { saved: Some(saved), damage: None, .. } = new else {
        return Err(format!(
            "the new backup's database in {} was corrupted on disk; check the disk, then run the backup again",
            dir.display()
        ));
    };
    if let Some(Contents { saved: Some(earlier), .. }) = earlier
        && earlier.op > saved.op
    {
        return Err(format!(
            "the existing backup in {} is newer than the store's current state, so it was not overwritten; use a new \
             directory",
            dir.display()
        ));
    }
    Ok(saved.clone())
}

/// Whether the new backup has damage that the earlier one does not. An earlier backup with the same damage is not worth
/// keeping. The two share their extents, so a `lost` extent that both refer to is damaged in both.
fn has_new_damage(new: &Contents, lost: &[ExtentId], earlier: &Contents) -> bool {
    let has_lost_new_extent = lost.iter().any(|extent| !earlier.extents.contains_key(extent));
    has_lost_new_extent || earlier.problems.len() < new.problems.len()
}

/// Copies the blocks that are missing or damaged in the directory. Returns the number of extents written, and the
/// extents in which the store has lost such a block.
async fn copy_extents(
    contents: &Arc<Contents>,
    dir: &Arc<ExtentDir>,
    copies: &Copies,
) -> Result<(usize, Vec<ExtentId>), String> {
    let copy = |extent| copy_extent(contents, dir, copies, extent);
    let mut progress = Progress::new("extents saved", Some(contents.extents.len() as u64));
    let mut results =
        futures::stream::iter(contents.extents.keys().copied()).map(copy).buffer_unordered(CONCURRENT_COPIES);
    let mut copied = 0;
    let mut lost = Vec::new();
    while let Some((is_new, missing)) = results.try_next().await? {
        copied += usize::from(is_new);
        lost.extend(missing);
        progress.add(1);
    }
    Ok((copied, lost))
}

/// Copies the blocks of one extent that are missing from the directory. Returns whether any block was added, and also
/// the extent's id if the store could not supply a block that its file uses.
async fn copy_extent(
    contents: &Arc<Contents>,
    dir: &Arc<ExtentDir>,
    copies: &Copies,
    extent: ExtentId,
) -> Result<(bool, Option<ExtentId>), String> {
    // An earlier backup may have left the extent in the directory, so `blocks` starts out with its intact blocks.
    let own = Arc::clone(contents);
    let dir = Arc::clone(dir);
    let mut blocks = spawn_blocking(move || own.blocks(extent)).await.map_err(|bug| bug.to_string())?;
    let wanted = contents.missing_blocks(extent, &blocks);
    if wanted.is_empty() {
        return Ok((false, None));
    }

    let fetched = match read(copies, extent).await? {
        Some(data) => extents::split(&data),
        // No copy is complete, but individual blocks may be intact.
        None => copies.salvage(extent, &wanted).await,
    };
    blocks.extend(fetched);

    let lacking = contents.missing_blocks(extent, &blocks);
    let has_new_blocks = lacking != wanted;
    if has_new_blocks {
        let put = run_blocking(move || dir.put_blocks(extent, &blocks)).await;
        put.map_err(|error| format!("cannot write file data to the backup (extent {extent}): {error}"))?;
    }
    let lost = if lacking.is_empty() { None } else { Some(extent) };
    Ok((has_new_blocks, lost))
}

/// Reads a whole extent. Returns `None` only if the bucket or a majority of the members reports that it is missing or
/// damaged. An outage is an error, so that the earlier backup is kept.
async fn read(copies: &Copies, extent: ExtentId) -> Result<Option<Bytes>, String> {
    let began = Instant::now();
    loop {
        let is_last_attempt = began.elapsed() >= OPERATION_TIMEOUT;
        let problem = if let Some(bucket) = copies.bucket_of(extent) {
            match bucket.get(extent, 0, u32::MAX).await {
                Ok(data) => return Ok(Some(data)),
                Err(ReadError::Lost(_)) => {
                    // A server that has lost the whole bucket gives the same response, and that case must be an error.
                    bucket.check().await?;
                    return Ok(None);
                }
                Err(error) => error.to_string(),
            }
        } else if let Some(data) = copies.get(extent, 0, u32::MAX).await {
            return Ok(Some(data));
        } else {
            // A failed read does not distinguish damage from an outage, so ask each member about its copy.
            let answers = copies.verify(&[extent]).await;
            let is_intact_by_member: Vec<bool> = answers.into_iter().filter_map(Result::ok).flatten().collect();
            let has_intact_copy = is_intact_by_member.contains(&true);
            if !has_intact_copy && is_intact_by_member.len() as u64 >= copies.details().majority {
                return Ok(None);
            }
            "too few members are responding".into()
        };

        if is_last_attempt {
            return Err(format!(
                "cannot read file data from the store (extent {extent}): {problem}; check 'yfs status', then \
                 run the backup again"
            ));
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Preserves the current files of `dir` as a backup in `kept`, using hard links if possible.
fn preserve_backup(dir: &Path, kept: &Path, extents: &[ExtentId]) -> io::Result<()> {
    let link = |name: &Path| {
        let from = dir.join(name);
        let to = kept.join(name);
        fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).and_then(|_| File::open(&to)?.sync_all()))
    };
    let extents_dir = Path::new(extents::DIRECTORY);
    fs::create_dir(kept).and_then(|()| fs::create_dir(kept.join(extents_dir)))?;
    extents.iter().try_for_each(|extent| link(&extents_dir.join(extents::name(*extent))))?;
    File::open(kept.join(extents_dir))?.sync_all()?;
    daemon::files::create(&kept.join(ID_FILE), &fs::read(dir.join(ID_FILE))?, 0o600)?;
    link(Path::new(FILE))?;
    [kept, dir].into_iter().try_for_each(|dir| File::open(dir)?.sync_all())
}

async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await?
}
