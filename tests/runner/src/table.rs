//! The table of suites. The header of `tests/suites.toml` explains each key.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Deserializer};

const PATH: &str = "tests/suites.toml";

/// The lane for a suite that waits for the shared lane, and then holds up all later suites until it has finished.
pub(crate) const ALONE: &str = "alone";
/// The lane in which several jobs run at a time. All other lanes run one job at a time, in the background.
pub(crate) const SHARED: &str = "shared";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Table {
    /// Shell variable assignments that precede each command.
    pub(crate) variables: String,
    /// Names of the environment variables that change what a test does.
    pub(crate) settings: Vec<String>,
    /// Names of the test binaries that never wait for a timer.
    pub(crate) computing_programs: Vec<String>,
    #[serde(deserialize_with = "duration")]
    pub(crate) build_limit: Duration,
    /// Time limit for a `cargo test` from the command line, including its build.
    #[serde(deserialize_with = "duration")]
    pub(crate) selection_limit: Duration,
    /// The description of each tier, by name.
    pub(crate) tiers: BTreeMap<String, String>,
    #[serde(default, rename = "build")]
    pub(crate) builds: BTreeMap<String, Build>,
    #[serde(rename = "suite")]
    pub(crate) suites: Vec<Suite>,
    /// For each path pattern, the suites, groups or tiers that cover changes to matching paths. A `*` matches any text.
    #[serde(default)]
    pub(crate) changes: BTreeMap<String, Vec<String>>,
}

/// A command that prepares files for suites. It is executed at most once per run.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Build {
    pub(crate) run: String,
    /// Environment variable assignments for the suites that use this build.
    #[serde(default)]
    pub(crate) exports: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Suite {
    pub(crate) name: String,
    pub(crate) covers: String,
    #[serde(default)]
    pub(crate) tiers: Vec<String>,
    #[serde(default)]
    pub(crate) groups: Vec<String>,
    /// Time limit for the script, or for each test binary, excluding builds.
    #[serde(default = "default_limit", deserialize_with = "duration")]
    pub(crate) limit: Duration,
    /// Tools without which the suite is skipped.
    #[serde(default)]
    pub(crate) needs: Vec<String>,
    #[serde(default)]
    pub(crate) builds: Vec<String>,
    /// Environment variable assignments.
    #[serde(default)]
    pub(crate) env: String,

    /// A Bash script.
    pub(crate) run: Option<String>,

    /// `cargo test` arguments that select test binaries.
    pub(crate) cargo: Option<String>,
    /// Filters for each test binary that should run only some of its tests.
    #[serde(default)]
    pub(crate) filters: BTreeMap<String, Vec<String>>,
    /// Names of the test binaries that the suite leaves out.
    #[serde(default)]
    pub(crate) except: Vec<String>,

    #[serde(default = "alone")]
    pub(crate) lane: String,
    /// Lanes that must be empty before this suite, or any later one, starts.
    #[serde(default)]
    pub(crate) after: Vec<String>,
    #[serde(default)]
    pub(crate) nice: u8,
}

impl Table {
    pub(crate) fn read() -> Result<Table> {
        let text = fs::read_to_string(PATH).context(PATH)?;
        let table: Table = toml::from_str(&text).context(PATH)?;

        let mut names = BTreeSet::new();
        for suite in &table.suites {
            ensure!(names.insert(&suite.name), "{PATH}: two suites have the name '{}'", suite.name);
            table.check(suite).with_context(|| format!("{PATH}: the suite '{}'", suite.name))?;
        }
        for (name, build) in &table.builds {
            check_substitutions(&build.run, &[&build.exports])
                .with_context(|| format!("{PATH}: the build '{name}'"))?;
        }
        check_substitutions(&table.variables, &[]).with_context(|| format!("{PATH}: the variables"))?;
        for (pattern, suites) in &table.changes {
            table.check_change(pattern, suites).with_context(|| format!("{PATH}: the change of '{pattern}'"))?;
        }
        Ok(table)
    }

    /// Rejects mistakes that would make a suite silently not run, or run at the wrong time.
    fn check(&self, suite: &Suite) -> Result<()> {
        for tier in &suite.tiers {
            ensure!(self.tiers.contains_key(tier), "there is no tier '{tier}'");
        }
        for group in &suite.groups {
            ensure!(self.suites.iter().all(|other| other.name != *group), "its group '{group}' is also a suite");
        }
        for build in &suite.builds {
            ensure!(self.builds.contains_key(build), "there is no build '{build}'");
        }
        for lane in &suite.after {
            ensure!(self.suites.iter().any(|other| other.lane == *lane), "no suite has the lane '{lane}'");
        }

        ensure!(suite.run.is_none() || suite.cargo.is_none(), "it has both `run` and `cargo`");
        if suite.run.is_none() && suite.cargo.is_none() {
            ensure!(!suite.builds.is_empty(), "it needs `run`, `cargo` or `builds`");
        }
        let cargo = suite.cargo.as_deref().unwrap_or_default();
        check_substitutions(suite.run.as_deref().unwrap_or_default(), &[&suite.env, cargo])
    }

    fn check_change(&self, pattern: &str, suites: &[String]) -> Result<()> {
        ensure!(!suites.is_empty(), "it selects no suite");
        for word in suites {
            ensure!(self.has_suite_for(word), "'{word}' selects no suite");
        }
        ensure!(pattern.matches('*').count() <= 1, "it has more than one *");
        Ok(())
    }

    /// Whether this suite, group or tier name selects anything.
    pub(crate) fn has_suite_for(&self, word: &str) -> bool {
        self.suites.iter().any(|suite| suite.belongs_to(word))
    }

    /// All environment variable assignments for a suite. Its own come last, so they can refer to the others.
    pub(crate) fn environment<'a>(&'a self, suite: &'a Suite) -> Vec<&'a str> {
        let exports = suite.builds.iter().map(|name| self.builds[name].exports.as_str());
        exports.chain([suite.env.as_str()]).filter(|assignments| !assignments.is_empty()).collect()
    }
}

impl Suite {
    /// Whether this word is the name of the suite, or of one of its groups.
    pub(crate) fn has_name(&self, word: &str) -> bool {
        self.name == word || self.groups.iter().any(|group| group == word)
    }

    /// A tier includes its parts, so `full` contains the suites of `full/upgrades`.
    pub(crate) fn is_in_tier(&self, tier: &str) -> bool {
        self.tiers.iter().any(|own| own == tier || own.split_once('/').is_some_and(|(whole, _)| whole == tier))
    }

    /// Whether this word names the suite, one of its groups or one of its tiers.
    pub(crate) fn belongs_to(&self, word: &str) -> bool {
        self.has_name(word) || self.is_in_tier(word)
    }
}

/// Rejects any `$(...)` whose failure Bash would ignore, letting the command continue with an empty string.
///
/// Only a plain assignment propagates the exit status of its substitution. The `fragments` become arguments to `export`
/// or Cargo, so they must not contain any substitutions.
fn check_substitutions(script: &str, fragments: &[&str]) -> Result<()> {
    let commands = script.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    let commands = commands.map(|line| assigned_command(line).unwrap_or(line));
    for text in commands.chain(fragments.iter().copied()) {
        // `$((...))` is arithmetic.
        let has_substitution = text.replace("$((", "").contains("$(") || text.contains('`');
        ensure!(!has_substitution, "Bash would ignore a failed substitution in `{text}`; assign its output first");
    }
    Ok(())
}

/// The command in a line of the form `NAME=$(COMMAND)`.
fn assigned_command(line: &str) -> Option<&str> {
    let (name, command) = line.strip_suffix(')')?.split_once("=$(")?;
    name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_').then_some(command)
}

fn default_limit() -> Duration {
    Duration::from_mins(45)
}

fn alone() -> String {
    ALONE.to_owned()
}

fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    humantime::parse_duration(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}
