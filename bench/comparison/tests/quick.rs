//! A short run of the comparison. `bench/run compare` measures the published figures.
//!
//! It needs `lock-server` in the same target directory, so set `CARGO_TARGET_DIR` for both builds.

use std::path::Path;
use std::process::Command;

/// Exit status of `bench/scripts/fetch-peers` if a peer cannot be fetched.
const MISSING: i32 = 77;

fn run(command: &mut Command) -> i32 {
    let status = command.status().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    status.code().unwrap_or_else(|| panic!("{command:?} was killed"))
}

#[test]
fn a_short_comparison_fills_the_tables_of_both_pages() {
    let bench = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("it lies in bench");
    let peers = Path::new(env!("CARGO_TARGET_TMPDIR")).join("peers");
    let fetched = run(Command::new(bench.join("fetch-peers")).arg(&peers));
    // The script has named the missing peers.
    let may_skip = std::env::var_os("CI").is_none();
    assert!(fetched == 0 || (fetched == MISSING && may_skip), "fetch-peers ended with {fetched}");
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let [results, page, readme] = ["comparison.jsonl", "page.md", "README.md"].map(|name| dir.path().join(name));
    let mut comparison = Command::new(env!("CARGO_BIN_EXE_comparison"));
    comparison.args(["--quick", "--rounds=1", "--peers"]).arg(&peers);
    assert_eq!(run(comparison.arg("--data").arg(dir.path()).arg("--out").arg(&results)), 0);
    let places = |names: &[&str]| {
        let place = |name: &&str| format!("<!-- {name} -->\n<!-- end of {name} -->\n");
        names.iter().map(place).collect::<String>()
    };
    std::fs::write(&page, places(&["comparison", "growth", "workloads", "ratios"])).expect("a page");
    std::fs::write(&readme, places(&["figures"])).expect("a page");
    let mut plot = Command::new(bench.join("plot-comparison"));
    assert_eq!(run(plot.arg(&results).arg(&page).arg(&readme)), 0);
    let page = std::fs::read_to_string(page).expect("the page");
    let readme = std::fs::read_to_string(readme).expect("the page");
    let cells = |text: &str, row: &str| {
        let row = text.lines().find(|line| line.contains(row)).unwrap_or_else(|| panic!("no row '{row}': {text}"));
        row.split('|').filter(|cell| cell.contains(|letter: char| letter.is_ascii_digit())).count()
    };
    let peers = if fetched == 0 { 2 } else { 0 };
    assert!(cells(&page, "| acquire a lock from the servers |") >= 2 + peers, "{page}");
    assert!(cells(&page, "| per second, each name once |") >= 3 + 2 * peers, "{page}");
    assert!(cells(&page, "| permits of a semaphore") == 2, "{page}");
    assert!(cells(&page, "| cache hits of the names that stay") == 1, "{page}");
    assert!(cells(&readme, "| names move between clients |") > 2 * peers, "{readme}");
    assert!(cells(&page, "with three and with five members") == 3, "{page}");
}
