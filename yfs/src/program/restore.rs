//! `yfs restore`: creates the first member of a new store from a backup.
//!
//! The new file system has a new id, so it never uses databases, locks or objects of the old one. Its
//! directory is made under another name and then renamed.

use std::error::Error;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::ExitCode;

use rsm::NodeSettings;

use super::flags::RestoreFlags;
use super::progress::Progress;
use super::{PROGRAM, backup};
use crate::model::limits::BLOCK_BYTES;
use crate::store::database::{Database, FILE};
use crate::store::extents::{self, ExtentDir};
use crate::store::state::checkpoints::Saved;
use crate::store::state::image::Image;
use crate::store::state::keys;
use crate::store::state::rows::{Order, Rows};

pub(super) fn run(flags: RestoreFlags) -> ExitCode {
    let settings = match PROGRAM.resolve(flags.store.serve, flags.store.config, |_| Ok(())) {
        Ok((settings, ())) => settings.node,
        Err(line) => return PROGRAM.complain(&line),
    };
    rsm_service::make_new_files_private();
    match restore(&flags.backup, &settings) {
        Ok(files) => PROGRAM.print(&format!(
            "restored {files} files into {}; start member {}, then add the others with 'yfs members add'\n",
            settings.data_dir.display(),
            settings.member
        )),
        Err(error) => PROGRAM.complain(&format!("{} cannot be restored: {error}", flags.backup.display())),
    }
}

/// Returns the number of files.
fn restore(backup: &Path, settings: &NodeSettings) -> Result<u64, Box<dyn Error>> {
    let lock = File::open(backup.join(backup::ID)).ok().filter(|_| backup.join(FILE).exists());
    let lock = lock.ok_or("it has no complete backup")?;
    lock.try_lock_shared().map_err(|_| "a backup is writing to it")?;
    let dir = std::path::absolute(&settings.data_dir)?.components().collect::<std::path::PathBuf>();
    if fs::read_dir(&dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(format!("{} is not empty; name a new data directory", dir.display()).into());
    }
    let parent = dir.parent().ok_or("the data directory has no parent")?;
    daemon::files::create_dir(parent, 0o755)?;
    // Only this command uses the name, so it has at most the remains of an earlier attempt.
    let work = dir.with_added_extension("yfs-restore");
    fs::remove_dir_all(&work)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    daemon::files::create_dir(&work, 0o700)?;
    let made = make(backup, &work, settings).and_then(|files| {
        let problem = |error| format!("{}: {error}; if it is a mount point, name a directory in it", dir.display());
        fs::rename(work.join("member"), &dir).map_err(problem)?;
        File::open(parent)?.sync_all()?;
        Ok(files)
    });
    drop(fs::remove_dir_all(&work));
    made
}

/// Creates the directory `member` in `work`.
fn make(backup: &Path, work: &Path, settings: &NodeSettings) -> Result<u64, Box<dyn Error>> {
    fs::copy(backup.join(FILE), work.join(FILE))?;
    let database = Database::open(&work.join(FILE))?;
    let checkpoint = database.read()?;
    let saved = Saved::read(&*checkpoint)?;
    let (mut head, mut image) = (saved.head(), Image::new(Rows::on(checkpoint), saved.totals));
    // Reading a row verifies it.
    let mut progress = Progress::new("rows checked", None);
    image.rows.range(keys::HEAD, keys::END, Order::Ascending).for_each(|_| progress.add(1));
    drop(progress);
    head.restore_as(rand::random(), &mut image);
    let saved = Saved::new(saved.op, &head, &image);
    image.rows.set(keys::HEAD, Some(keys::encode(&saved)));
    database.write(&image.rows.freeze())?;

    let member = work.join("member");
    let settings = NodeSettings { data_dir: member.clone(), ..settings.clone() };
    rsm::make_restored_store(&settings, saved.op, &saved.marker().to_snapshot())?;
    let (from, to) = (ExtentDir::open(&backup.join(extents::FOLDER))?, ExtentDir::open(&member.join(extents::FOLDER))?);
    let mut progress = Progress::new("extents copied", Some(image.extents().count() as u64));
    for extent in image.extents() {
        let bytes = image.extent_use(extent).unwrap_or_default().blocks as usize * BLOCK_BYTES;
        let data = from.get(extent, 0, u32::MAX).filter(|data| data.len() >= bytes);
        to.put(extent, &data.ok_or_else(|| format!("its extent {extent} is missing or damaged"))?)?;
        progress.add(1);
    }
    fs::rename(work.join(FILE), member.join(FILE))?;
    File::open(&member)?.sync_all()?;
    Ok(saved.totals.inodes)
}
