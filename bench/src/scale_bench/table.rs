//! Formats the results as Markdown tables.

use test_cluster::machine::Machine;

/// One benchmark result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// What was measured.
    pub what: String,
    /// Result with its unit.
    pub figure: String,
}

impl Row {
    pub(super) fn new(what: impl Into<String>, figure: impl Into<String>) -> Row {
        Row { what: what.into(), figure: figure.into() }
    }
}

/// A benchmark result that has a goal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// What was measured.
    pub what: String,
    /// The goal, with its unit.
    pub goal: String,
    /// Result with its unit.
    pub figure: String,
    /// Whether the result meets the goal.
    pub met: bool,
}

impl Outcome {
    pub(super) fn new(what: impl Into<String>, goal: impl Into<String>, figure: String, met: bool) -> Outcome {
        Outcome { what: what.into(), goal: goal.into(), figure, met }
    }

    /// Formats the outcome as a Markdown table row.
    pub fn line(&self) -> String {
        let verdict = if self.met { "yes" } else { "**no**" };
        format!("| {} | {} | {} | {verdict} |", self.what, self.goal, self.figure)
    }
}

/// Formats the rows as Markdown, preceded by a line that describes the machine.
pub fn table(machine: &Machine, load: &str, rows: &[Row]) -> String {
    let rows: String = rows.iter().map(|row| format!("| {} | {} |\n", row.what, row.figure)).collect();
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
