//! Formats the figures as Markdown tables.

use test_cluster::machine::Machine;

/// One figure.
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

/// One figure that has a goal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// What was measured.
    pub what: String,
    /// The goal, with its unit.
    pub goal: String,
    /// Result with its unit.
    pub figure: String,
    /// Whether the result reaches the goal.
    pub met: bool,
}

impl Outcome {
    pub(super) fn new(what: impl Into<String>, goal: impl Into<String>, figure: String, met: bool) -> Outcome {
        Outcome { what: what.into(), goal: goal.into(), figure, met }
    }

    /// The outcome as a row of a Markdown table.
    pub fn line(&self) -> String {
        let verdict = if self.met { "yes" } else { "**no**" };
        format!("| {} | {} | {} | {verdict} |", self.what, self.goal, self.figure)
    }
}

/// The rows as Markdown, after a line about the machine.
pub fn table(machine: &Machine, load: &str, rows: &[Row]) -> String {
    let rows: String = rows.iter().map(|row| format!("| {} | {} |\n", row.what, row.figure)).collect();
    format!("{}\n\n| what | figure |\n|---|---|\n{rows}", heading(machine, load))
}

/// The outcomes as Markdown, after a line about the machine.
pub fn goal_table(machine: &Machine, load: &str, outcomes: &[Outcome]) -> String {
    let rows: String = outcomes.iter().map(|outcome| outcome.line() + "\n").collect();
    format!("{}\n\n| case | goal | result | met |\n|---|---|---|---|\n{rows}", heading(machine, load))
}

fn heading(machine: &Machine, load: &str) -> String {
    let build = if machine.optimised { "an optimised build" } else { "a debug build" };
    format!("Version {}, {} cores, {build}; {load}.", env!("CARGO_PKG_VERSION"), machine.cores)
}
