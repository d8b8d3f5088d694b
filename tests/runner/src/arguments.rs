//! The command line, and the suites that it selects.

use std::env;
use std::num::NonZeroUsize;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::changes::{self, ChangedPath};
use crate::table::{Suite, Table};
use crate::test_programs::OPTIONS_WITH_VALUE;

pub(crate) const USAGE: &str = "\
Builds and runs the tests. tests/suites.toml describes the suites.

  tests/run                   runs the tier 'quick'
  tests/run NAME...           runs these suites or groups of suites
  tests/run --changed [BASE]  runs the suites that cover your changes since BASE, by default origin/main or else main
  tests/run --tier TIER       runs the suites of a tier
  tests/run --all             runs the tier 'all': the short tests of all crates and libraries
  tests/run 'ARGUMENTS'...    passes each string to `cargo test`, such as '--test lab primary'

  --list         names all tiers, groups and suites
  --plan         prints the commands of the selected suites, and runs nothing
  --only LABEL   runs only the test program with this label, as a failure prints it
  --seed NUMBER  the seed of the soak suites; by default, it follows from the files of the last commit
  --verbose      also prints the output of the suites that pass

A word that names no suite selects the tests in Rust that have it in their name.
A tier or filter that selects no test is a failure. So is a skipped test, if the variable CI is set.
SUITES_AT_ONCE is the number of test programs that run at a time. It is 3 by default.";

const DEFAULT_TIER: &str = "quick";
const DEFAULT_SUITES_AT_ONCE: usize = 3;
/// Seeds derived from the working tree stay below this number, so that a command can multiply them.
const SEED_LIMIT: u64 = 1_000_000_000;

#[derive(Clone, Copy)]
pub(crate) enum Action {
    Run,
    Plan,
    List,
    Help,
}

pub(crate) struct Arguments<'a> {
    pub(crate) action: Action,
    /// The selected suites, in table order.
    pub(crate) suites: Vec<&'a Suite>,
    /// The paths that `--changed` has found.
    pub(crate) changed_paths: Vec<ChangedPath<'a>>,
    /// Argument strings for `cargo test`.
    pub(crate) cargo_selections: Vec<String>,
    /// The label of the only test binary to run.
    pub(crate) only: Option<String>,
    pub(crate) seed: u64,
    pub(crate) suites_at_once: usize,
    pub(crate) is_verbose: bool,
    /// Whether the command line selected nothing, in which case the default tier runs.
    pub(crate) is_default: bool,
}

impl<'a> Arguments<'a> {
    pub(crate) fn parse(words: impl Iterator<Item = String>, table: &'a Table) -> Result<Self> {
        let mut words = words.peekable();
        let mut changed_paths = Vec::new();
        let mut action = Action::Run;
        let mut tiers = Vec::new();
        let mut names = Vec::new();
        let mut cargo_selections = Vec::new();
        let mut only = None;
        let mut seed = None;
        let mut is_verbose = false;

        while let Some(word) = words.next() {
            let mut value = || words.next().with_context(|| format!("{word} needs a value"));
            match word.as_str() {
                "--help" => action = Action::Help,
                "--list" => action = Action::List,
                "--plan" => action = Action::Plan,
                "--all" => tiers.push("all".to_owned()),
                "--tier" => tiers.push(value()?),
                "--changed" => {
                    let base = words.next_if(|next| !next.starts_with('-'));
                    changed_paths.extend(changes::changed_since(&base.unwrap_or_else(changes::default_base), table)?);
                }
                "--only" => only = Some(value()?),
                "--seed" => seed = Some(value()?.parse().context("--seed needs a number")?),
                "--verbose" => is_verbose = true,
                name if table.suites.iter().any(|suite| suite.has_name(name)) => names.push(word),
                option if OPTIONS_WITH_VALUE.contains(&option) => {
                    bail!("the arguments for Cargo must be one string, as in: tests/run '-p paxos --lib NAME'")
                }
                _ => cargo_selections.push(word),
            }
        }

        let is_default =
            tiers.is_empty() && names.is_empty() && cargo_selections.is_empty() && changed_paths.is_empty();
        if is_default {
            tiers.push(DEFAULT_TIER.to_owned());
        }
        for tier in &tiers {
            ensure!(table.tiers.contains_key(tier), "there is no tier '{tier}'; --list names the tiers");
            ensure!(table.suites.iter().any(|suite| suite.is_in_tier(tier)), "the tier '{tier}' has no suites");
        }
        let covering: Vec<&str> = changed_paths.iter().flat_map(ChangedPath::covered_by).collect();
        for word in &covering {
            ensure!(table.has_suite_for(word), "'{word}' selects no suite");
        }
        let is_selected = |suite: &&Suite| {
            tiers.iter().any(|tier| suite.is_in_tier(tier))
                || names.iter().any(|name| suite.has_name(name))
                || covering.iter().any(|word| suite.belongs_to(word))
        };
        let suites: Vec<&Suite> = table.suites.iter().filter(is_selected).collect();
        if only.is_some() {
            let is_one_cargo_suite = suites.len() == 1 && suites[0].cargo.is_some() && cargo_selections.is_empty();
            ensure!(is_one_cargo_suite, "--only needs the name of one suite that has test programs");
        }

        Ok(Arguments {
            action,
            suites,
            changed_paths,
            cargo_selections,
            only,
            seed: seed.or_else(working_tree_seed).unwrap_or(1),
            suites_at_once: suites_at_once()?,
            is_verbose,
            is_default,
        })
    }
}

/// Any change to the files gives a new seed, while a rerun on the same files repeats the first run. Returns `None`
/// outside a Git repository.
fn working_tree_seed() -> Option<u64> {
    let output = Command::new("git").args(["rev-parse", "HEAD^{tree}"]).output().ok()?;
    let hash = String::from_utf8(output.stdout).ok()?;
    let number = u64::from_str_radix(hash.get(..10)?, 16).ok()?;
    Some(number % SEED_LIMIT)
}

fn suites_at_once() -> Result<usize> {
    let text = env::var("SUITES_AT_ONCE").unwrap_or_default();
    if text.is_empty() {
        return Ok(DEFAULT_SUITES_AT_ONCE);
    }
    let count: NonZeroUsize = text.parse().context("SUITES_AT_ONCE must be a number above 0")?;
    Ok(count.get())
}
