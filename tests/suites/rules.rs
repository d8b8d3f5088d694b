//! Checks the two lists of protocol rules: L1, L2 and so on in `crates/lock-protocol/src/lib.rs`, and S1,
//! S2 and so on in `rsm/src/lib.rs`.

use std::fs;
use std::path::Path;

/// The rules' prefix letter, the file that lists them, and the base directories for the paths in that list.
const LISTS: [(char, &str, &[&str]); 2] =
    [('L', "crates/lock-protocol/src/lib.rs", &["."]), ('S', "rsm/src/lib.rs", &["rsm/src/core", "rsm/src", "."])];

#[test]
fn each_protocol_rule_names_the_existing_files_that_enforce_it() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for (letter, file, directories) in LISTS {
        let text = fs::read_to_string(root.join(file)).expect("the file with the list is readable");
        let docs: Vec<&str> = text.lines().map_while(|line| line.strip_prefix("//!")).map(str::trim).collect();
        let docs = docs.join(" ");
        let rules: Vec<&str> = docs.split(&format!(" - **{letter}")).skip(1).collect();
        assert!(rules.len() > 10, "{file} has only {} rules", rules.len());
        for (rule, number) in rules.iter().zip(1..) {
            assert!(rule.starts_with(&number.to_string()), "{letter}{number} is missing before: {rule}");
            let rule = rule.split("  ").next().expect("a split has a first part");
            let (_, enforced_by) = rule.rsplit_once(" (`").unwrap_or_else(|| panic!("{letter}{number} names no file"));
            for path in enforced_by.split('`').step_by(2).filter(|path| !path.starts_with(')')) {
                let exists = directories.iter().any(|directory| root.join(directory).join(path).exists());
                assert!(exists, "{letter}{number} names {path}, which does not exist");
            }
        }
    }
}
