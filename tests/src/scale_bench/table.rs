//! Writes the figures as a table into a page.

use std::time::{Duration, UNIX_EPOCH};

use test_cluster::machine::Machine;

/// The table stands between these lines of the page.
const BEGIN: &str = "<!-- scale -->";
const END: &str = "<!-- end of scale -->";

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

/// The rows as Markdown, after a line about the machine.
pub fn table(machine: &Machine, load: &str, rows: &[Row]) -> String {
    let build = if machine.optimised { "an optimised build" } else { "a debug build" };
    let mut text = format!(
        "Taken on {}, {} cores (load before the run {:.1}), Linux {}, {build}; {load}.\n\n| what | figure |\n|---|---|\n",
        day(machine.unix_time_s),
        machine.cores,
        machine.load,
        machine.kernel
    );
    for row in rows {
        text += &format!("| {} | {} |\n", row.what, row.figure);
    }
    text
}

/// The page with a new table, or `None` if it has no place for one.
pub fn page_with(page: &str, table: &str) -> Option<String> {
    let (before, rest) = page.split_once(BEGIN)?;
    let (_, after) = rest.split_once(END)?;
    Some(format!("{before}{BEGIN}\n{table}{END}{after}"))
}

fn day(unix_time_s: u64) -> String {
    let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(unix_time_s)).to_string();
    time.split('T').next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_table_replaces_only_the_old_table() {
        let page = "a\n<!-- scale -->\nold\n<!-- end of scale -->\nb\n";
        let new = page_with(page, "| new |\n").expect("there is a place");
        assert_eq!(new, "a\n<!-- scale -->\n| new |\n<!-- end of scale -->\nb\n");
        assert_eq!(page_with(&new, "| new |\n"), Some(new.clone()));
        assert_eq!(page_with("a page without a place\n", "| new |\n"), None);
    }

    #[test]
    fn the_guide_has_a_place_for_the_table() {
        let guide = include_str!("../../../docs/performance.md");
        assert!(page_with(guide, "").is_some());
    }
}
