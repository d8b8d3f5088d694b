//! Reads the sources of a restore without modifying them. Each is loaded into memory in full.

use std::fs::File;
use std::io::stdin;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use lock_protocol::read_backup;
use rsm::NodeSettings;

use super::warn;
use crate::core::restore::sources::Source;
use crate::shell::{backup, replaced};

/// Reads the backup `file` and the data directories that the operator specified. Then adds `timer_file`, the periodic
/// backup from the member's `backup-file` setting.
///
/// Also returns whether the member's own data directory is one of the sources, in which case the restore replaces its
/// store.
pub(super) fn read_sources(
    file: Option<&Path>,
    dirs: &[PathBuf],
    timer_file: Option<&Path>,
    node: &NodeSettings,
) -> Result<(Vec<Source>, bool), String> {
    let mut sources = Vec::new();
    if let Some(file) = file {
        let name = if file.as_os_str() == "-" { "the backup".to_owned() } else { file.display().to_string() };
        sources.push(backup_source(name, &read(file)?)?);
    }
    let own = add_directories(&mut sources, dirs, node)?;

    match own {
        Some(index) => {
            // Our own store is only replaced if a source has a state, and never with another cluster's state. This
            // check comes before `timer_file` is added, whose state would hide that the operator chose a host without
            // one.
            sources[index].check_replacement(&sources)?;
            // On a new disk, our own directory is expected to have no state, so that needs no warning.
            sources[index].allow_new();
        }
        // Our own directory has a store that the operator did not specify.
        None if has_readable_store(&node.data_dir) => {
            return Err(format!(
                "{0} is not empty: to use its data, add --old-data-dir {0}; otherwise move its files away",
                node.data_dir.display()
            ));
        }
        None => {}
    }

    if let Some(path) = timer_file {
        let is_missing = matches!(path.try_exists(), Ok(false));
        let is_named = file.is_some_and(|file| file_id(file) == file_id(path));
        if !is_missing && !is_named {
            add_timer_file(&mut sources, path);
        }
    }
    Ok((sources, own.is_some()))
}

fn has_readable_store(dir: &Path) -> bool {
    rsm::highest_op(dir).is_ok()
}

/// Adds the store of each directory. Returns the index in `sources` of the member's own store, if that is among them.
fn add_directories(sources: &mut Vec<Source>, dirs: &[PathBuf], node: &NodeSettings) -> Result<Option<usize>, String> {
    let mut own = None;
    // The sources whose cluster was replaced, each with its message for the operator.
    let mut outdated = Vec::new();
    for dir in dirs {
        // In the `ring` durability mode, the log and the snapshot are in `memory_dir`, on tmpfs.
        let source = directory_source(dir, &node.memory_dir)?;
        let id = file_id(dir);
        let is_own = id.is_some() && id == file_id(&node.data_dir);

        // An earlier restore may have moved the state into a subdirectory.
        let has_state = source.as_ref().is_some_and(Source::has_state);
        if is_own && !has_state {
            sources.extend(source_of_interrupted_restore(dir, dirs, &node.memory_dir)?);
        }

        let Some(source) = source else {
            // On a new disk, our own directory is empty, and the other sources are all there is.
            let has_other_source = !sources.is_empty() || dirs.iter().any(|other| file_id(other) != id);
            if is_own && has_other_source {
                continue;
            }
            return Err(format!(
                "{} contains no member data; pass a surviving data directory or a backup file",
                dir.display()
            ));
        };
        // The operator may have specified our own directory twice. The first one counts.
        if is_own && own.is_none() {
            own = Some(sources.len());
        }
        if let Some(line) = replaced::against_restore(dir) {
            outdated.push((sources.len(), line));
        }
        sources.push(source);
    }

    // A replaced cluster can still contribute tokens, leases and members to the restore of another one.
    match outdated.into_iter().find(|(index, _)| sources[*index].is_same_cluster(sources)) {
        Some((_, line)) => Err(line),
        None => Ok(own),
    }
}

/// Reads the store that an interrupted restore has moved into a subdirectory of `dir`, unless it is among `named_dirs`.
/// If that restore was completed, the operator only gets a warning.
fn source_of_interrupted_restore(
    dir: &Path,
    named_dirs: &[PathBuf],
    memory_dir: &Path,
) -> Result<Option<Source>, String> {
    let Some((aside, was_interrupted)) = rsm::store_before_restore(dir) else { return Ok(None) };
    if named_dirs.iter().any(|named| file_id(named) == file_id(&aside)) {
        return Ok(None);
    }

    let at = aside.display();
    if !was_interrupted {
        warn(&format!("ignoring the data that an earlier restore moved aside; to use it, add --old-data-dir {at}"));
        return Ok(None);
    }
    warn(&format!("an earlier restore was interrupted, so the data in {at} is used as well"));
    directory_source(&aside, memory_dir)
}

/// Adds the periodic backup. The operator did not specify it, so a problem with it is only a warning.
fn add_timer_file(sources: &mut Vec<Source>, path: &Path) {
    let name = format!("the backup-file {}", path.display());
    match read(path).and_then(|bytes| backup_source(name.clone(), &bytes)) {
        Ok(backup) if backup.is_same_cluster(sources) => sources.push(backup),
        Ok(backup) => {
            // Its members may still be serving.
            sources.push(backup.keep_only_members());
            warn(&format!(
                "the state in {name} is left out, because it belongs to a different cluster than the other sources; \
                 to use it, pass it as an argument"
            ))
        }
        Err(problem) => warn(&format!("ignoring the configured backup-file: {problem}")),
    }
}

/// Returns the device and inode, which are the same for all paths to one file or directory.
fn file_id(path: &Path) -> Option<(u64, u64)> {
    let metadata = path.metadata().ok()?;
    Some((metadata.dev(), metadata.ino()))
}

fn backup_source(name: String, bytes: &[u8]) -> Result<Source, String> {
    let (header, view, snapshot) = backup::read_file(bytes).map_err(|error| format!("{name}: {error}"))?;
    Source::backup(name, &header, view, snapshot)
}

/// `None` if the directory has no store.
fn directory_source(dir: &Path, memory_dir: &Path) -> Result<Option<Source>, String> {
    let store = rsm::read_old_store(dir, memory_dir).map_err(|error| error.to_string())?;
    store.map(|store| Source::directory(dir.display().to_string(), store)).transpose()
}

/// Reads a backup file, or standard input for `-`.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, String> {
    let read =
        if path.as_os_str() == "-" { read_backup(stdin().lock()) } else { File::open(path).and_then(read_backup) };
    read.map_err(|error| format!("cannot read {}: {error}; pass a file from 'lockctl snapshot save'", path.display()))
}
