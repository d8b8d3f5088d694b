//! `yfs backup`: saves the file system as it is after one op.
//!
//! ```text
//! file-system    its id
//! state.redb     its rows, as in the directory of a member
//! extents/       all its extents, also those of a bucket
//! ```
//!
//! The rows get their name when all their extents are there, and the extents of an earlier backup are
//! removed after that. So the directory has a complete backup at any time after the first one.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::PROGRAM;
use super::flags::BackupFlags;
use super::progress::Progress;
use crate::client::copies::Copies;
use crate::client::reader::Reader;
use crate::model::change::ExtentId;
use crate::model::limits::{BLOCK_BYTES, OPERATION_TIMEOUT};
use crate::store::database::{Database, FILE};
use crate::store::extents::{self, ExtentDir};
use crate::store::state::checkpoints::Saved;
use crate::store::state::image::Image;
use crate::store::state::rows::Rows;

/// Name of the file with the id. It is locked while a command uses the directory.
pub(super) const ID: &str = "file-system";
/// Name of the rows until the backup is complete.
const UNFINISHED: &str = "state.new";
/// Extents that are copied at the same time.
const AT_ONCE: usize = 8;
/// Time between two requests that keep the reader alive.
const ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Pause before an extent is read again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(super) async fn run(flags: BackupFlags) -> ExitCode {
    PROGRAM.start_log("warn");
    match Box::pin(back_up(&flags)).await {
        Ok(line) => PROGRAM.print(&line),
        Err(line) => PROGRAM.complain(&line),
    }
}

async fn back_up(flags: &BackupFlags) -> Result<String, String> {
    let ((endpoints, tls), store, dir) = (flags.access.store()?, flags.access.client()?, &flags.directory);
    let copies = Copies::new(&endpoints, tls);
    let id = copies.wait_for_details(&store).await?.id.ok_or("the store has no database; run 'yfs upgrade' first")?;
    copies.use_bucket(flags.credentials.read()?.as_ref())?;
    copies.check_bucket().await?;
    let _lock = claim(dir, id).map_err(|error| format!("{}: {error}", dir.display()))?;
    let reader = store.read_state(true).await.map_err(|error| error.to_string())?;
    let saved = save(dir, &reader, &copies).await;
    reader.end().await;
    saved
}

/// Makes sure that the directory belongs to this file system, and locks it.
fn claim(dir: &Path, id: u128) -> io::Result<File> {
    daemon::files::create_dir(dir, 0o700)?;
    if !fs::exists(dir.join(ID))? && fs::read_dir(dir)?.flatten().any(|entry| entry.file_name() != "lost+found") {
        return Err(io::Error::other("it is not empty, and has no backup"));
    }
    let mut file = File::options().read(true).append(true).create(true).open(dir.join(ID))?;
    file.try_lock().map_err(|_| io::Error::other("another backup or a restore is using it"))?;
    let (mut found, line) = (String::new(), format!("{id:032x}\n"));
    if file.read_to_string(&mut found)? == 0 {
        file.write_all(line.as_bytes()).and_then(|()| file.sync_all())?;
    } else if found != line {
        return Err(io::Error::other("it has a backup of another file system; use a new directory"));
    }
    Ok(file)
}

async fn save(dir: &Path, reader: &Reader, copies: &Copies) -> Result<String, String> {
    let in_dir = |error: io::Error| format!("{}: {error}", dir.display());
    let extents = Arc::new(ExtentDir::open(&dir.join(extents::FOLDER)).map_err(in_dir)?);
    let mut database = Database::create(&dir.join(UNFINISHED)).map_err(in_dir)?;
    let mut progress = Progress::new("bytes of names and small files copied", None);
    reader.copy_to(&database, |bytes| progress.add(bytes)).await?;
    drop(progress);
    let checkpoint = database.read().map_err(in_dir)?;
    let totals = Saved::read(&*checkpoint)?.totals;
    let image = Image::new(Rows::on(checkpoint), totals);
    let needed: BTreeSet<ExtentId> = image.extents().collect();
    let missing: Vec<ExtentId> = needed.iter().copied().filter(|extent| !extents.has(*extent)).collect();
    let mut progress = Progress::new("extents copied", Some(missing.len() as u64));
    let copy = async |extent: &ExtentId| {
        let (extent, blocks) = (*extent, image.extent_use(*extent).unwrap_or_default().blocks);
        let (data, extents) = (read(copies, extent, blocks).await?, Arc::clone(&extents));
        spawn_blocking(move || extents.put(extent, &data)).await.map_err(|bug| bug.to_string())?.map_err(in_dir)
    };
    let copied = futures::stream::iter(&missing).map(copy).buffer_unordered(AT_ONCE).map_ok(|()| progress.add(1));
    // If the reader has ended, an extent may be deleted. That fails the backup, but cannot damage it.
    let keep_alive = async {
        loop {
            sleep(ALIVE_INTERVAL).await;
            drop(reader.next_page().await);
        }
    };
    tokio::select! {
        copied = copied.try_collect::<()>() => copied?,
        () = keep_alive => {}
    }
    database.rename(FILE).map_err(in_dir)?;
    let mut unused = extents.present().into_iter().filter(|extent| !needed.contains(extent));
    unused.try_for_each(|extent| extents.remove(extent)).map_err(in_dir)?;
    Ok(format!(
        "saved {} files in {}; {} of {} extents were new\n",
        totals.inodes,
        dir.display(),
        missing.len(),
        needed.len()
    ))
}

/// Reads a whole extent that has at least this many blocks.
async fn read(copies: &Copies, extent: ExtentId, blocks: u32) -> Result<bytes::Bytes, String> {
    let began = Instant::now();
    loop {
        match copies.get(extent, 0, u32::MAX).await {
            Some(data) if data.len() >= blocks as usize * BLOCK_BYTES => return Ok(data),
            _ if began.elapsed() < OPERATION_TIMEOUT => sleep(RETRY_PAUSE).await,
            _ => return Err(format!("extent {extent} cannot be read; repeat the backup, or run 'yfs check --data'")),
        }
    }
}
