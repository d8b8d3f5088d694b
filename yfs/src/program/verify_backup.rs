//! `yfs backup --verify`: reads a whole backup, without contacting the store.

use std::error::Error;
use std::path::Path;

use super::backup::{self, Outcome};
use super::contents::Contents;
use super::progress::Progress;
use crate::store::database::FILE;

pub(super) fn verify(dir: &Path) -> Result<Outcome, Box<dyn Error>> {
    let _lock = backup::lock_to_read(dir)?;
    let contents = Contents::read(&dir.join(FILE))?;
    let mut progress = Progress::new("extents checked", Some(contents.extents.len() as u64));
    let extents = contents.extents.keys().copied().inspect(|_| progress.add(1));
    let lost: Vec<_> =
        extents.filter(|extent| !contents.missing_blocks(*extent, &contents.blocks(*extent)).is_empty()).collect();
    let effect = if contents.has_gaps {
        "'yfs restore' will list the lost files"
    } else {
        "this damage does not affect any files"
    };
    let damage = contents.damage.iter().map(|damage| format!("{FILE}: {damage}; {effect}")).collect();
    let problems = [damage, contents.describe_affected_files(&lost)?, contents.problems].concat();
    let summary = if problems.is_empty() {
        "no errors".into()
    } else {
        format!("the backup is damaged; run 'yfs backup {}' to repair and update it", dir.display())
    };
    Ok(Outcome { problems, summary })
}
