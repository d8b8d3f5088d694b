//! `yfs restore`: creates the first member of a new store from a backup.
//!
//! The new file system gets a new id, so it never uses the old one's databases, locks or objects. Its directory is
//! built under a temporary name and then renamed. Damage in the backup only costs the files that it affects.

use std::error::Error;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::ExitCode;

use rsm::NodeSettings;

use super::backup::{self, Outcome};
use super::contents::Contents;
use super::flags::{RestoreFlags, StoreFlags};
use super::progress::Progress;
use super::{PROGRAM, directories};
use crate::model::change::ExtentId;
use crate::model::limits::BLOCK_BYTES;
use crate::plural::count_with_noun;
use crate::store::database::{self, Database, FILE};
use crate::store::extents::{self, ExtentDir};
use crate::store::state::checkpoints::HeadRow;
use crate::store::state::image::Image;
use crate::store::state::keys;
use crate::store::state::machine::Head;
use crate::store::state::rows::Rows;
use crate::store::state::salvage::Salvage;

/// How many bytes of salvaged rows are written per transaction.
const TRANSACTION_BYTES: usize = 32 << 20;

pub(super) fn run(flags: RestoreFlags) -> ExitCode {
    let StoreFlags { settings, config, .. } = flags.store;
    let settings = match PROGRAM.resolve(settings, config, |_| Ok(())) {
        Ok((settings, ())) => settings.node,
        Err(line) => return PROGRAM.complain(&line),
    };
    rsm_service::make_new_files_private();
    match restore(&flags.backup, &settings) {
        Ok(outcome) => outcome.print(),
        Err(error) => PROGRAM.complain(&format!("cannot restore {}: {error}", flags.backup.display())),
    }
}

fn restore(backup: &Path, settings: &NodeSettings) -> Result<Outcome, Box<dyn Error>> {
    directories::require("the backup", backup)?;
    let _lock = backup::lock_to_read(backup)?;
    let dir = std::path::absolute(&settings.data_dir)?.components().collect::<std::path::PathBuf>();
    if fs::read_dir(&dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(format!(
            "the data directory {} is not empty; set --data-dir to a new or empty directory",
            dir.display()
        )
        .into());
    }
    let parent = dir.parent().ok_or("--data-dir must not be the root directory")?;
    daemon::files::create_dir(parent, 0o755)?;
    // Only this command uses this name, so anything there is left over from an earlier attempt.
    let work = dir.with_added_extension("yfs-restore");
    fs::remove_dir_all(&work)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    daemon::files::create_dir(&work, 0o700)?;
    let made = create_data_dir(backup, &work, settings).and_then(|outcome| {
        let problem = |error| {
            format!(
                "cannot create {}: {error}; if this is a mount point, set --data-dir to a directory inside it",
                dir.display()
            )
        };
        fs::rename(work.join("member"), &dir).map_err(problem)?;
        File::open(parent)?.sync_all()?;
        Ok(outcome)
    });
    drop(fs::remove_dir_all(&work));
    made
}

/// Creates the `member` data directory in `work`, with the backup's database and extents. The outcome lists the files
/// that are lost or damaged. Fails if no file can be read.
fn create_data_dir(backup: &Path, work: &Path, settings: &NodeSettings) -> Result<Outcome, Box<dyn Error>> {
    let from = backup.join(FILE);
    let to = work.join(FILE);
    let contents = Contents::read(&from)?;
    let (mut database, mut head, mut image, mut problems) = copy_or_salvage(&contents, &from, &to)?;
    if let Some(damage) = &contents.damage {
        // Salvaging always creates a root directory, so a single inode does not count as a result.
        if contents.saved.is_none() && image.totals.inodes <= 1 {
            return Err(format!(
                "the backup's database is damaged ({damage}) and no files can be recovered; use another backup"
            )
            .into());
        }
        if contents.has_gaps {
            problems.insert(0, format!("{FILE}: {damage}; some files may be lost"));
        } else {
            PROGRAM.warn(&format!("{FILE}: {damage}, but no data was lost"));
        }
    }

    // The new file system gets a random id. It continues from the backup's op, or from 1 if that number is lost.
    head.restore_as(rand::random(), &mut image);
    let saved = HeadRow::new(contents.saved.as_ref().map_or(1, |saved| saved.op), &head, &image);
    image.rows.set(keys::HEAD, Some(saved.encode()));
    database.write(&image.rows.freeze())?;
    database.rename(FILE)?;

    // The replica starts from a snapshot that merely refers to the database's state.
    let member = work.join("member");
    let data_dir = &settings.data_dir;
    let settings = NodeSettings { data_dir: member.clone(), ..settings.clone() };
    rsm::make_restored_store(&settings, saved.op, &saved.marker().to_snapshot(), false, &[])?;
    let dir = ExtentDir::open(&member.join(extents::DIRECTORY))?;
    let mut progress = Progress::new("extents copied", Some(image.extents().count() as u64));
    let lost = copy_extents(&contents, &image, &dir, &mut progress)?;
    fs::rename(to, member.join(FILE))?;
    File::open(&member)?.sync_all()?;

    let problems = [problems, contents.describe_affected_files(&lost)?, contents.problems].concat();
    let summary = format!(
        "restored {} into {}{}; start member {}, then add the other members with 'yfs members add'",
        count_with_noun(saved.totals.inodes, "file"),
        data_dir.display(),
        if problems.is_empty() { "" } else { ", but the backup was damaged (see above)" },
        settings.member
    );
    Ok(Outcome { problems, summary })
}

/// Copies the extents used by the files in `image` from the backup to `dir`. Returns those that are missing a used
/// block.
fn copy_extents(
    contents: &Contents,
    image: &Image,
    dir: &ExtentDir,
    progress: &mut Progress,
) -> io::Result<Vec<ExtentId>> {
    let mut lost = Vec::new();
    for extent in image.extents() {
        let mut blocks = contents.blocks(extent);
        if contents.missing_blocks(extent, &blocks).is_empty() {
            // Fill missing blocks that no file uses with zeros, because members only copy undamaged extents.
            let last = blocks.last_key_value().map_or(0, |(last, _)| *last);
            for number in 0..last {
                blocks.entry(number).or_insert_with(|| vec![0; BLOCK_BYTES].into());
            }
        } else {
            lost.push(extent);
        }
        dir.put_blocks(extent, &blocks)?;
        progress.add(1);
    }
    Ok(lost)
}

/// Copies an intact database, or salvages a damaged one. Also returns one line for each loss.
fn copy_or_salvage(contents: &Contents, from: &Path, to: &Path) -> io::Result<(Database, Head, Image, Vec<String>)> {
    if contents.damage.is_none()
        && let Some(saved) = &contents.saved
    {
        // This can still fail, because the scan ignores some header fields that redb may reject.
        let copied = copy(from, to, saved);
        if let Ok((database, image)) = copied {
            return Ok((database, saved.head(), image, Vec::new()));
        }
    }
    salvage(from, to)
}

fn copy(from: &Path, to: &Path, saved: &HeadRow) -> io::Result<(Database, Image)> {
    io::copy(&mut File::open(from)?, &mut File::create(to)?)?;
    let database = Database::open(to)?;
    let image = Image::new(Rows::with_base(database.read()?), saved.totals);
    Ok((database, image))
}

/// Copies a damaged database's readable rows into a new one. Also returns one line for each loss.
fn salvage(from: &Path, to: &Path) -> io::Result<(Database, Head, Image, Vec<String>)> {
    let database = Database::create(to)?;
    let mut salvage = Salvage::default();
    let mut progress = Progress::new("rows salvaged", None);
    database::scan(from, |row| {
        salvage.add(row);
        progress.add(1);
        let rows = &mut salvage.image.rows;
        if rows.recent_bytes() >= TRANSACTION_BYTES {
            database.write(&rows.freeze())?;
            rows.rebase(database.read()?);
        }
        Ok(())
    })?;
    let (head, image, losses) = salvage.finish();
    Ok((database, head, image, losses))
}
