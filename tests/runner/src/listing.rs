//! The output of `--list` and `--plan`.

use std::collections::BTreeMap;

use humantime::format_duration;

use crate::arguments::Arguments;
use crate::table::{Suite, Table};
use crate::test_programs::selection_command;

pub(crate) fn all_suites(table: &Table) -> String {
    let mut lines = vec!["Suites, with their tiers:".to_owned()];
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for suite in &table.suites {
        lines.push(format!("  {:<24} {:<15} {}", suite.name, suite.tiers.join(","), suite.covers));
        for group in &suite.groups {
            groups.entry(group).or_default().push(&suite.name);
        }
    }
    lines.push("\nGroups:".to_owned());
    lines.extend(groups.iter().map(|(name, suites)| format!("  {name:<12} {}", suites.join(", "))));
    lines.push("\nTiers:".to_owned());
    lines.extend(table.tiers.iter().map(|(name, description)| format!("  {name:<16} {description}")));
    lines.join("\n")
}

/// The commands of the selected suites, in the order in which they start.
pub(crate) fn plan(table: &Table, arguments: &Arguments<'_>) -> String {
    let mut lines = vec![format!("seed={}\n{}", arguments.seed, table.variables.trim())];
    for selection in &arguments.cargo_selections {
        lines.push(format!("\n{} {selection}", selection_command(selection)));
    }

    let mut built = Vec::new();
    for suite in &arguments.suites {
        lines.push(format!("\n# {}: {}", suite.name, conditions(suite)));
        for name in &suite.builds {
            if !built.contains(&name) {
                built.push(name);
                lines.push(table.builds[name].run.trim().to_owned());
            }
        }
        lines.extend(table.environment(suite).iter().map(|assignments| format!("export {assignments}")));
        if let Some(script) = &suite.run {
            lines.push(script.trim().to_owned());
        }
        if let Some(cargo) = &suite.cargo {
            lines.push(format!("cargo test {cargo}"));
        }
        for (program, filters) in &suite.filters {
            lines.push(format!("# of {program}, only: {}", filters.join(" ")));
        }
        if !suite.except.is_empty() {
            lines.push(format!("# except: {}", suite.except.join(" ")));
        }
    }
    lines.join("\n")
}

fn conditions(suite: &Suite) -> String {
    let mut parts = vec![format!("lane {}", suite.lane)];
    parts.extend(suite.after.iter().map(|lane| format!("after the lane {lane}")));
    parts.extend(suite.needs.iter().map(|tool| format!("needs {tool}")));
    if suite.nice > 0 {
        parts.push(format!("nice {}", suite.nice));
    }
    if suite.run.is_some() || suite.cargo.is_some() {
        parts.push(format!("limit {}", format_duration(suite.limit)));
    }
    parts.join(", ")
}
