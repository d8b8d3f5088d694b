//! Tests and source files that are named on pages must exist, and links must lead to a file and a
//! heading.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the tests lie in the workspace").to_path_buf()
}

/// Calls `look` for each file of the workspace with this ending.
fn each_file(dir: &Path, ending: &str, look: &mut impl FnMut(&Path, &str)) {
    for entry in fs::read_dir(dir).expect("a directory of the workspace") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() && name != "target" && name != "node_modules" && !name.starts_with('.') {
            each_file(&path, ending, look);
        } else if name.ends_with(ending) {
            look(&path, &fs::read_to_string(&path).expect("a text"));
        }
    }
}

/// Names of all functions with the attribute `test` or `tokio::test`, or in a test program with a
/// `main` of its own.
fn tests() -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    each_file(&root(), ".rs", &mut |_, text| {
        let mut is_test = false;
        let has_own_main = text.contains("\nuse libtest_mimic::");
        for line in text.lines().map(str::trim_start) {
            is_test |= line == "#[test]" || line.starts_with("#[tokio::test");
            let line = line.trim_start_matches("pub(crate) ").trim_start_matches("async ");
            if let Some(rest) = line.strip_prefix("fn ")
                && (std::mem::take(&mut is_test) || has_own_main)
            {
                names.extend(rest.split('(').next().map(str::to_owned));
            }
        }
    });
    names
}

/// Words in backticks.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.split('`').skip(1).step_by(2))
}

#[test]
fn every_guarantee_names_existing_tests() {
    let tests = tests();
    let page = fs::read_to_string(root().join("docs/internals/guarantees.md")).expect("the page");
    let table = page.lines().skip_while(|line| !line.starts_with("| guarantee")).skip(2);
    let rows: Vec<&str> = table.take_while(|line| line.starts_with('|')).collect();
    assert!(rows.len() >= 12, "only {} guarantees", rows.len());
    for row in rows {
        let column = row.trim_end_matches([' ', '|']).rsplit(" | ").next().unwrap_or_default();
        assert!(quoted(column).next().is_some(), "no test for: {row}");
        for name in quoted(column) {
            assert!(tests.contains(name), "there is no test {name}, named for: {row}");
        }
    }
}

/// Lower-case words with at least four underscores are test names or metrics.
#[test]
fn every_test_mentioned_in_the_docs_exists() {
    let is_test_name = |word: &&str| {
        word.matches('_').count() >= 4
            && word.chars().all(|letter| matches!(letter, 'a'..='z' | '0'..='9' | '_'))
            && !word.starts_with("plumeria_")
            && !word.starts_with("yfs_store_")
    };
    let tests = tests();
    let mut named = 0;
    each_file(&root(), ".md", &mut |page, text| {
        for name in quoted(text).filter(is_test_name) {
            assert!(tests.contains(name), "{}: there is no test {name}", page.display());
            named += 1;
        }
    });
    assert!(named >= 25, "only {named} tests are named");
}

/// The anchor of a heading, as GitHub and GitLab form it.
fn anchor(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    text.chars().filter(|letter| letter.is_alphanumeric() || matches!(letter, '-' | '_')).collect()
}

/// Whether the file exists, and has this anchor unless that is empty.
fn link_target_exists(file: &Path, heading: &str) -> bool {
    let has_heading = |text: String| text.lines().any(|line| line.starts_with('#') && anchor(line) == heading);
    if heading.is_empty() { file.exists() } else { fs::read_to_string(file).is_ok_and(has_heading) }
}

#[test]
fn every_docs_link_points_to_an_existing_file_and_heading() {
    let mut links = 0;
    each_file(&root(), ".md", &mut |page, text| {
        let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for target in targets.filter(|target| !target.contains("://")) {
            let (file, heading) = target.split_once('#').unwrap_or((target, ""));
            let file = if file.is_empty() { page.to_path_buf() } else { page.with_file_name(file) };
            assert!(link_target_exists(&file, heading), "{}: the link {target} is broken", page.display());
            links += 1;
        }
    });
    assert!(links >= 40, "only {links} links");
}

/// Messages, help texts, alerts and comments name pages by their path in the checkout.
#[test]
fn every_page_mentioned_in_a_program_or_script_exists() {
    let mut named = 0;
    for ending in [".rs", ".py", ".js", ".ts", ".go", ".java", ".yaml", ".json", ".service", ".example"] {
        each_file(&root(), ending, &mut |path, text| {
            let is_in_link = |letter: &char| letter.is_ascii_alphanumeric() || "/._#-".contains(*letter);
            for (start, _) in text.match_indices("docs/") {
                let link: String = text[start..].chars().take_while(is_in_link).collect();
                let link = link.trim_end_matches('.');
                let (file, heading) = link.split_once('#').unwrap_or((link, ""));
                if file.ends_with(".md") {
                    assert!(link_target_exists(&root().join(file), heading), "{} names {link}", path.display());
                    named += 1;
                }
            }
        });
    }
    assert!(named >= 20, "only {named} pages are named");
}

#[test]
fn the_index_links_to_every_page() {
    let docs = root().join("docs");
    let index = fs::read_to_string(docs.join("README.md")).expect("the index");
    each_file(&docs, ".md", &mut |page, _| {
        let name = page.strip_prefix(&docs).expect("it lies below").display().to_string();
        assert!(name == "README.md" || index.contains(&format!("]({name})")), "the index lacks {name}");
    });
}

#[test]
fn every_source_file_mentioned_in_the_docs_exists() {
    const DIRECTORIES: &[&str] = &[
        "crates/",
        "nvm-log/",
        "paxos/",
        "rsm/",
        "lock-client/",
        "lock-server/",
        "lockctl/",
        "lock-journal/",
        "clients/",
        "yfs/",
        "tests/",
        "contrib/",
        "bench/",
        "spec/",
    ];
    let is_source = |word: &&str| {
        DIRECTORIES.iter().any(|directory| word.starts_with(directory)) && !word.contains([' ', '*', '{'])
    };
    let mut named = 0;
    each_file(&root(), ".md", &mut |page, text| {
        for path in quoted(text).filter(is_source) {
            // Pages of a package may name its files relative to the package.
            let exists = root().join(path).exists() || page.with_file_name(path).exists();
            assert!(exists, "{} names {path}, which does not exist", page.display());
            named += 1;
        }
    });
    assert!(named >= 30, "only {named} files are named");
}

/// The table of refusals quotes messages. Each must still be printed by some program.
#[test]
fn every_message_in_the_troubleshooting_table_exists() {
    let page = fs::read_to_string(root().join("docs/operate/troubleshooting.md")).expect("the page");
    let rows = page.lines().skip_while(|line| !line.starts_with("| message")).skip(2);
    let cells = rows.take_while(|line| line.starts_with('|')).filter_map(|row| row.split('|').nth(1));
    let mut missing: BTreeSet<String> = cells.flat_map(quoted).map(str::to_owned).collect();
    assert!(missing.len() >= 8, "only {} messages", missing.len());
    each_file(&root(), ".rs", &mut |path, text| {
        if path.components().any(|part| part.as_os_str() == "src") {
            missing.retain(|message| !text.contains(message.as_str()));
        }
    });
    assert!(missing.is_empty(), "no program prints {missing:?}");
}
