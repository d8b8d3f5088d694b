//! Selects suites by the paths that have changed, for `--changed`.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::table::Table;

/// The tier that covers any path not claimed by a row of the table.
const FALLBACK_TIER: &str = "ci";

pub(crate) struct ChangedPath<'a> {
    pub(crate) path: String,
    /// The suites, groups and tiers that the table lists for this path. It is empty if no row claims the path.
    claims: BTreeSet<&'a str>,
}

impl<'a> ChangedPath<'a> {
    /// The suites, groups and tiers that cover this path.
    pub(crate) fn covered_by(&self) -> Vec<&'a str> {
        if self.claims.is_empty() { vec![FALLBACK_TIER] } else { self.claims.iter().copied().collect() }
    }

    pub(crate) fn describe(&self) -> String {
        if self.claims.is_empty() {
            format!("{}: no row claims it, so the whole tier {FALLBACK_TIER}", self.path)
        } else {
            format!("{}: {}", self.path, self.covered_by().join(" "))
        }
    }
}

/// Prefers the remote branch, because commits on the local `main` are changes too.
pub(crate) fn default_base() -> String {
    let has_remote = paths_from_git(&["rev-parse", "--verify", "origin/main"]).is_ok();
    if has_remote { "origin/main" } else { "main" }.to_owned()
}

/// The paths that have changed since the branch left `base`, including uncommitted changes and untracked files.
pub(crate) fn changed_since<'a>(base: &str, table: &'a Table) -> Result<Vec<ChangedPath<'a>>> {
    // With rename detection, Git would list only the new path of a moved file.
    let mut paths = paths_from_git(&["diff", "-z", "--name-only", "--no-renames", "--merge-base", base, "--"])?;
    paths.extend(paths_from_git(&["ls-files", "-z", "--others", "--exclude-standard"])?);
    ensure!(!paths.is_empty(), "nothing has changed since '{base}', so no suite is selected");
    Ok(paths.into_iter().map(|path| ChangedPath { claims: suites_for_path(&path, table), path }).collect())
}

fn suites_for_path<'a>(path: &str, table: &'a Table) -> BTreeSet<&'a str> {
    let rows = table.changes.iter().filter(|(pattern, _)| matches(pattern, path));
    rows.flat_map(|(_, suites)| suites).map(String::as_str).collect()
}

fn matches(pattern: &str, path: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => path.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => path == pattern,
    }
}

fn paths_from_git(arguments: &[&str]) -> Result<BTreeSet<String>> {
    let output = Command::new("git").args(arguments).output().context("--changed needs git")?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "git cannot list the changes: {}", error.lines().next().unwrap_or_default());
    Ok(String::from_utf8_lossy(&output.stdout).split_terminator('\0').map(str::to_owned).collect())
}
