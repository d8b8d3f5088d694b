//! Reads commands from the operator's manual.

use std::path::Path;

use super::site::Member;
use crate::lab::{Checked, Failure};

/// Reads a file of the repository.
pub(super) fn read(path: &str) -> Checked<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    std::fs::read_to_string(&path).map_err(|error| Failure::Wrong(format!("{}: {error}", path.display())))
}

/// The first shell sample with these words on a page of `docs/operate`, adapted to this member and list of members.
pub(super) fn commands(page: &str, words: &str, member: Member, list: &str) -> Checked<String> {
    let samples = test_cluster::manual::samples(&format!("docs/operate/{page}.md"), "sh");
    let sample = samples.iter().find(|sample| sample.contains(words));
    let sample = sample.ok_or_else(|| Failure::Wrong(format!("{page}.md has no sample with '{words}'")))?;
    Ok(sample.lines().map(|line| adapt_line(line, member, list)).collect::<Vec<_>>().join("\n"))
}

fn adapt_line(line: &str, member: Member, list: &str) -> String {
    let mut words: Vec<String> = Vec::new();
    for word in line.split(' ') {
        // A number after `-mindepth` or `-maxdepth` is no member's id.
        let is_depth = words.last().is_some_and(|flag| flag.ends_with("depth"));
        words.push(if is_depth { word.into() } else { adapt(word, member, list) });
    }
    words.join(" ")
}

fn adapt(word: &str, member: Member, list: &str) -> String {
    let after_number = |text: &str| text.trim_start_matches(|it: char| it.is_ascii_digit()).to_owned();
    if word.starts_with("1=") {
        list.into()
    } else if let Some(rest) = word.strip_prefix("10.0.0.") {
        format!("{}{}", member.address(), after_number(rest))
    } else if let Some((before, rest)) = word.split_once("member-").filter(|(_, rest)| *rest != "*") {
        format!("{before}member-{}{}", member.id, after_number(rest))
    } else if word.len() == 1 && after_number(word).is_empty() {
        member.id.to_string()
    } else if word == "/var/lib/plumeria" {
        member.data_dir().into()
    } else if word == "\"$MAX_LEASE\"" {
        format!("{}s", super::keepers::LEASE.as_secs())
    } else {
        word.into()
    }
}
