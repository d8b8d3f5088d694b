//! Formats the results as Markdown tables.

use test_cluster::machine::Machine;

/// One benchmark result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// What was measured.
    pub label: String,
    /// Result with its unit.
    pub value: String,
}

impl Row {
    pub(super) fn new(what: impl Into<String>, figure: impl Into<String>) -> Row {
        Row { label: what.into(), value: figure.into() }
    }
}

/// A benchmark result that has a goal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// What was measured.
    pub label: String,
    /// The goal, with its unit.
    pub goal: String,
    /// Result with its unit.
    pub value: String,
    /// Whether the result meets the goal.
    pub meets_goal: bool,
}

impl Outcome {
    pub(super) fn new(what: impl Into<String>, goal: impl Into<String>, figure: String, met: bool) -> Outcome {
        Outcome { label: what.into(), goal: goal.into(), value: figure, meets_goal: met }
    }

    /// Formats the outcome as a Markdown table row.
    pub fn line(&self) -> String {
        let verdict = if self.meets_goal { "yes" } else { "**no**" };
        format!("| {} | {} | {} | {verdict} |", self.label, self.goal, self.value)
    }
}

/// Formats the rows as Markdown, preceded by a line that describes the machine.
pub fn table(machine: &Machine, load: &str, rows: &[Row]) -> String {
    let rows: String = rows.iter().map(|row| format!("| {} | {} |\n", row.label, row.value)).collect();
    format!("{}\n\n| what | figure |\n|---|---|\n{rows}", heading(machine, load))
}

/// Formats the outcomes as Markdown, preceded by a line that describes the machine.
pub fn goal_table(machine: &Machine, load: &str, outcomes: &[Outcome]) -> String {
    let rows: String = outcomes.iter().map(|outcome| outcome.line() + "\n").collect();
    format!("{}\n\n| case | goal | result | met |\n|---|---|---|---|\n{rows}", heading(machine, load))
}

fn heading(machine: &Machine, load: &str) -> String {
    let build = if machine.optimised { "an optimised build" } else { "a debug build" };
    format!("Version {}, {} cores, {build}; {load}.", env!("CARGO_PKG_VERSION"), machine.cores)
}
