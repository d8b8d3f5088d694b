//! Checks the dependencies between crates. Add a new dependency here and to ARCHITECTURE.md.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Each crate, and the crates of this workspace that it may use.
const ALLOWED: [(&str, &[&str]); 13] = [
    ("test-size", &[]),
    ("bug-switch", &[]),
    ("wire", &[]),
    ("nvm-log", &["bug-switch"]),
    ("paxos", &["bug-switch"]),
    ("lock-protocol", &["wire"]),
    ("rsm", &["bug-switch", "paxos", "nvm-log", "wire"]),
    ("rsm-service", &["rsm", "wire"]),
    ("lock-client", &["bug-switch", "lock-protocol", "wire"]),
    ("lock-server", &["bug-switch", "rsm", "rsm-service", "lock-protocol", "wire"]),
    ("lockctl", &["lock-client"]),
    ("yfs", &["lock-client", "lock-server", "rsm", "rsm-service", "wire"]),
    ("plumeria-tests", &["wire", "nvm-log", "paxos", "lock-protocol", "rsm", "lock-client", "lock-server", "lockctl"]),
];

/// Folders and files of deciding code.
const CORES: &[&str] = &[
    "lock-client/src/core",
    "lock-protocol/src",
    "lock-server/src/core",
    "lockctl/src/core",
    "nvm-log/src/core",
    "paxos/src",
    "rsm-service/src/reachability.rs",
    "rsm/src/core",
    "wire/src/endpoint.rs",
    "wire/src/pem.rs",
    "wire/src/route.rs",
    "wire/src/status.rs",
    "yfs/src/core",
];

/// Words that must not appear there, except in tests. Each would allow I/O, time or randomness.
const FORBIDDEN: [&str; 10] = [
    "tokio",
    "std::thread",
    "std::net",
    "std::fs",
    "Instant",
    "SystemTime",
    "HashMap",
    "rand::",
    "crate::api",
    "crate::shell",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the tests lie in the workspace").to_path_buf()
}

/// Names of the packages in the dependency sections of a manifest, except for `dev-dependencies`.
fn dependencies(manifest: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut section = String::new();
    for line in manifest.lines().map(str::trim) {
        if line.starts_with('[') {
            section = line.trim_matches(['[', ']']).to_owned();
            if let Some(name) = section.strip_prefix("dependencies.") {
                found.insert(name.to_owned());
            }
        } else if section == "dependencies" || section.starts_with("target.") && section.ends_with(".dependencies") {
            let name = line.split(['=', '.']).next().unwrap_or_default().trim().trim_matches('"');
            if !name.is_empty() && !name.starts_with('#') {
                found.insert(name.to_owned());
            }
        }
    }
    found
}

fn package_name(manifest: &str) -> &str {
    let line = manifest.lines().find(|line| line.starts_with("name")).expect("a manifest names its package");
    line.split('"').nth(1).expect("the name is quoted")
}

fn members() -> BTreeMap<String, BTreeSet<String>> {
    let workspace = fs::read_to_string(root().join("Cargo.toml")).expect("the workspace has a manifest");
    let list = workspace.split("members = [").nth(1).and_then(|rest| rest.split(']').next()).expect("it lists members");
    list.split(',')
        .map(|item| item.trim().trim_matches('"'))
        .filter(|item| !item.is_empty())
        .map(|folder| {
            let manifest = fs::read_to_string(root().join(folder).join("Cargo.toml")).expect("a member has a manifest");
            (package_name(&manifest).to_owned(), dependencies(&manifest))
        })
        .collect()
}

fn sources(folder: &Path, found: &mut Vec<PathBuf>) {
    if folder.is_file() {
        found.push(folder.to_path_buf());
        return;
    }
    for entry in fs::read_dir(folder).expect("a folder of sources") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

#[test]
fn every_crate_depends_only_on_those_below_it() {
    let allowed: BTreeMap<&str, BTreeSet<&str>> =
        ALLOWED.iter().map(|(name, below)| (*name, below.iter().copied().collect())).collect();
    let members = members();
    let ours: BTreeSet<&str> = members.keys().map(String::as_str).collect();
    assert_eq!(ours, allowed.keys().copied().collect(), "each crate of the workspace has a line in ALLOWED");
    for (name, dependencies) in &members {
        let used: BTreeSet<&str> = dependencies.iter().map(String::as_str).filter(|name| ours.contains(name)).collect();
        let new: Vec<&&str> = used.difference(&allowed[name.as_str()]).collect();
        assert!(new.is_empty(), "{name} must not depend on {new:?}: the arrow goes up, or was not argued for");
    }
}

#[test]
fn cores_use_no_io_clock_thread_or_random_numbers() {
    for folder in CORES {
        let mut files = Vec::new();
        sources(&root().join(folder), &mut files);
        files.retain(|file| !file.components().any(|part| part.as_os_str() == "tests"));
        assert!(!files.is_empty(), "{folder} has sources");
        for file in files {
            let text = fs::read_to_string(&file).expect("a source");
            let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
            for (number, line) in code.enumerate() {
                for word in FORBIDDEN {
                    assert!(!line.contains(word), "{}: code line {}: '{word}' in a core", file.display(), number + 1);
                }
            }
        }
    }
}

#[test]
fn the_check_finds_a_forbidden_dependency() {
    let manifest = "[package]\nname = \"rsm\"\n\n[dependencies]\nserde.workspace = true\nlock-server = { path = \"x\" }\n\n\
                    [dev-dependencies]\nlock-client.workspace = true\n";
    assert_eq!(package_name(manifest), "rsm");
    assert_eq!(dependencies(manifest), ["lock-server".to_owned(), "serde".to_owned()].into());
}
