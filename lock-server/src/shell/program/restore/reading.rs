//! Reads the sources of a restore without changing them. Each is read into memory as a whole.

use std::fs::File;
use std::io::{Read, stdin};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rsm::NodeSettings;

use super::warn;
use crate::core::restore::sources::Source;
use crate::shell::backup;

/// Also returns whether the member's own data directory is one of the sources.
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
    let id_of = |dir: &Path| dir.metadata().ok().map(|found| (found.dev(), found.ino()));
    let mut own = None;
    for dir in dirs {
        let source = directory_source(dir, &node.memory_dir)?;
        let is_own = id_of(dir).is_some_and(|id| Some(id) == id_of(&node.data_dir));
        if is_own
            && !source.as_ref().is_some_and(Source::has_state)
            && let Some((aside, was_interrupted)) = rsm::store_before_restore(dir)
            && !dirs.iter().any(|named| id_of(named) == id_of(&aside))
        {
            let at = aside.display();
            if was_interrupted {
                warn(&format!("an earlier restore was interrupted, so {at} is a source"));
                sources.extend(directory_source(&aside, &node.memory_dir)?);
            } else {
                warn(&format!(
                    "the state from before an earlier restore is left out; to use it, add --old-data-dir {at}"
                ));
            }
        }
        match source {
            Some(source) => {
                own = own.or(is_own.then_some(sources.len()));
                sources.push(source);
            }
            // On a new disk, the other sources are all there is.
            None if is_own && (!sources.is_empty() || dirs.iter().any(|other| id_of(other) != id_of(dir))) => {}
            None => {
                return Err(format!(
                    "{} has no store: name a data directory that has survived, or a backup",
                    dir.display()
                ));
            }
        }
    }
    // Each host has a backup-file, so it must not make a restore on the wrong host succeed.
    match own {
        Some(index) => {
            sources[index].check_replacement(&sources)?;
            sources[index].allow_new();
        }
        None if rsm::highest_op(&node.data_dir).is_ok() => {
            return Err(format!(
                "{0} is not empty: to use its data, add --old-data-dir {0}; otherwise move its files away",
                node.data_dir.display()
            ));
        }
        None => {}
    }
    let is_named = |path: &Path| file.is_some_and(|file| id_of(file) == id_of(path));
    if let Some(path) = timer_file.filter(|path| !matches!(path.try_exists(), Ok(false)) && !is_named(path)) {
        let name = format!("the backup-file {}", path.display());
        match read(path).and_then(|bytes| backup_source(name.clone(), &bytes)) {
            Ok(backup) if backup.fits(&sources) => sources.push(backup),
            Ok(backup) => {
                // Its members may still serve.
                sources.push(backup.only_members());
                warn(&format!(
                    "the state in {name} is left out, because the sources are not of its cluster; to use it, name it"
                ))
            }
            Err(problem) => warn(&format!("the backup-file is left out: {problem}")),
        }
    }
    Ok((sources, own.is_some()))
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
    let mut bytes = Vec::new();
    let read = match path.as_os_str() == "-" {
        true => stdin().lock().read_to_end(&mut bytes),
        false => File::open(path).and_then(|mut file| file.read_to_end(&mut bytes)),
    };
    read.map(|_| bytes)
        .map_err(|error| format!("{}: {error}; name a file from 'lockctl snapshot save'", path.display()))
}
