//! Writes the figures as a table into a page.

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

/// The page with a new table between the markers of this name, or `None` if it has no such markers.
pub fn page_with(page: &str, name: &str, table: &str) -> Option<String> {
    let (begin, end) = (format!("<!-- {name} -->"), format!("<!-- end of {name} -->"));
    let (before, rest) = page.split_once(&begin)?;
    let (_, after) = rest.split_once(&end)?;
    Some(format!("{before}{begin}\n{table}{end}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_table_replaces_only_the_old_table() {
        let page = "a\n<!-- scale -->\nold\n<!-- end of scale -->\nb\n";
        let new = page_with(page, "scale", "| new |\n").expect("there is a place");
        assert_eq!(new, "a\n<!-- scale -->\n| new |\n<!-- end of scale -->\nb\n");
        assert_eq!(page_with(&new, "scale", "| new |\n"), Some(new.clone()));
        assert_eq!(page_with("a page without a place\n", "scale", "| new |\n"), None);
    }

    #[test]
    fn the_guide_has_a_place_for_the_table() {
        let guide = include_str!("../../../docs/internals/benchmarks.md");
        assert!(page_with(guide, "scale", "").is_some());
    }
}
