//! Checks the dependencies between crates. Add a new dependency here and to ARCHITECTURE.md.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Each crate, and the crates of this workspace that it may use.
const ALLOWED: &[(&str, &[&str])] = &[
    ("test-size", &[]),
    ("test-runner", &[]),
    ("workspace-features", &[]),
    (
        "plumeria-bench",
        &[
            "lock-client",
            "lock-protocol",
            "lock-server",
            "plumeria-tests",
            "rsm",
            "test-bucket",
            "test-cluster",
            "wire",
        ],
    ),
    ("test-cluster", &["lock-protocol", "wire"]),
    ("connection-test", &["lock-client", "lock-protocol", "test-size", "wire"]),
    ("test-bucket", &["test-cluster"]),
    ("bug-switch", &[]),
    ("wire", &[]),
    ("daemon", &["wire"]),
    ("nvm-log", &[]),
    ("paxos", &[]),
    ("lock-protocol", &["wire"]),
    ("rsm", &["bug-switch", "paxos", "nvm-log", "wire"]),
    ("rsm-service", &["daemon", "rsm", "wire"]),
    ("lock-client", &["lock-protocol", "wire"]),
    ("lock-server", &["rsm", "rsm-service", "lock-protocol", "wire"]),
    ("lock-http", &["daemon", "lock-client", "wire"]),
    ("lock-journal", &["lock-client", "wire"]),
    ("lockctl", &["daemon", "lock-client", "lock-http", "wire"]),
    ("plumeria", &["lock-client", "wire"]),
    ("plumeria-node", &["lock-client", "plumeria"]),
    ("plumeria-python", &["lock-client", "plumeria"]),
    ("yfs", &["daemon", "lock-client", "lock-server", "rsm", "rsm-service", "wire"]),
    (
        "plumeria-tests",
        &["wire", "nvm-log", "paxos", "lock-protocol", "rsm", "lock-client", "lock-server", "lockctl", "test-cluster"],
    ),
];

/// The directories of a crate from top to bottom. Each uses only those after it.
const DIRECTORIES: &[(&str, &[&str])] = &[
    ("lock-client", &["api", "shell", "core"]),
    ("lockctl", &["run", "acquire", "commands", "cluster", "options", "process", "platform", "output"]),
];

/// Directories and files of deciding code.
const CORES: &[&str] = &[
    "lock-client/src/core",
    "lockctl/http/src/listed.rs",
    "lockctl/http/src/overview.rs",
    "lockctl/http/src/protection.rs",
    "lockctl/http/src/requests/mod.rs",
    "lockctl/http/src/routes.rs",
    "lockctl/http/src/sessions",
    "crates/lock-protocol/src",
    "lock-server/src/core",
    "lockctl/src/cluster/status/mod.rs",
    "lockctl/src/commands/lock_json.rs",
    "lockctl/src/commands/watch_lines.rs",
    "lockctl/src/options/arguments.rs",
    "lockctl/src/options/help.rs",
    "lockctl/src/options/usage.rs",
    "lockctl/src/options/values.rs",
    "lockctl/src/output/failure.rs",
    "lockctl/src/output/table.rs",
    "lockctl/src/output/text.rs",
    "lockctl/src/run/core",
    "nvm-log/src/core",
    "paxos/src",
    "rsm/service/src/reachability.rs",
    "rsm/src/core",
    "crates/wire/src/endpoint.rs",
    "crates/wire/src/pem.rs",
    "crates/wire/src/route.rs",
    "crates/wire/src/status.rs",
    "yfs/src/store/state",
];

/// Words that must not appear there, except in tests. Each would allow I/O, time or randomness.
const FORBIDDEN: [&str; 11] = [
    "tokio",
    "std::thread",
    "std::net",
    "std::fs",
    "Instant",
    "SystemTime::now",
    ".elapsed(",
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
        .map(|directory| {
            let manifest =
                fs::read_to_string(root().join(directory).join("Cargo.toml")).expect("a member has a manifest");
            (package_name(&manifest).to_owned(), dependencies(&manifest))
        })
        .collect()
}

fn sources(directory: &Path, found: &mut Vec<PathBuf>) {
    if directory.is_file() {
        found.push(directory.to_path_buf());
        return;
    }
    for entry in fs::read_dir(directory).expect("a directory of sources") {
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

/// With these features, tokio keeps a descriptor for the whole process. A program that closes all
/// descriptors, as a daemon does, would break the client's next runtime.
#[test]
fn c9_the_client_libraries_do_not_turn_on_signals_or_processes_in_tokio() {
    let mut cargo = std::process::Command::new(env!("CARGO"));
    cargo.current_dir(root()).env("CARGO_RESOLVER_FEATURE_UNIFICATION", "selected");
    cargo.args(["tree", "--offline", "--edges=normal", "--prefix=none", "--format={p} {f}"]);
    cargo.args(["plumeria", "plumeria-node", "plumeria-python"].map(|name| format!("--package={name}")));
    let output = cargo.output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8_lossy(&output.stdout);
    let tokio = tree.lines().find(|line| line.starts_with("tokio v")).expect("the client uses tokio");
    assert!(!tokio.contains("signal") && !tokio.contains("process"), "{tokio}");
}

/// Each line of code in a directory or file, without comments and tests, after its file and number.
fn code_lines(directory: &str) -> Vec<(String, String)> {
    let mut files = Vec::new();
    sources(&root().join(directory), &mut files);
    let is_test = |file: &Path| file.iter().any(|part| part == "tests" || part == "tests.rs");
    files.retain(|file| !is_test(file.strip_prefix(root()).expect("a file of the workspace")));
    assert!(!files.is_empty(), "{directory} has sources");
    let mut lines = Vec::new();
    for file in files {
        let text = fs::read_to_string(&file).expect("a source");
        let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let code = (1..).zip(text.lines()).filter(|(_, line)| !line.trim_start().starts_with("//"));
        lines.extend(code.map(|(number, line)| (format!("{}:{number}", file.display()), line.to_owned())));
    }
    lines
}

#[test]
fn no_product_uses_a_hidden_item_of_the_lock_client() {
    let hidden = code_lines("lock-client/src").into_iter().filter(|(_, line)| line.contains("doc(hidden)"));
    assert_eq!(hidden.count(), 1, "only the module `cores` is hidden");
    let products = ["clients/rust", "clients/python", "clients/node", "lockctl", "lockctl/http", "lock-journal", "yfs"];
    for (location, line) in products.iter().flat_map(|product| code_lines(&format!("{product}/src"))) {
        assert!(!line.contains("cores::"), "{location}");
    }
}

#[test]
fn cores_use_no_io_clock_thread_or_random_numbers() {
    for (location, line) in CORES.iter().flat_map(|directory| code_lines(directory)) {
        for word in FORBIDDEN {
            assert!(!line.contains(word), "{location}: '{word}' in a core");
        }
    }
}

#[test]
fn no_directory_uses_one_above_it() {
    for (name, directories) in DIRECTORIES {
        for (depth, directory) in directories.iter().enumerate() {
            for (location, line) in code_lines(&format!("{name}/src/{directory}")) {
                let above = directories[..depth].iter().find(|above| line.contains(&format!("crate::{above}::")));
                assert_eq!(above, None, "{location} uses a folder above {directory}");
            }
        }
    }
}

/// The other modules of its crate that each file of a directory names. `prefix` is the directory's module path.
fn imports(directory: &str, prefix: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut paths: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (location, line) in code_lines(directory) {
        let file = location.rsplit_once(directory).and_then(|(_, file)| file.split_once(".rs:")).expect("a source").0;
        let module = format!("{prefix}{}", file.trim_end_matches("/mod").replace('/', "::"));
        let parent = module.rsplit_once("::").expect("a parent").0;
        let line = line.replace("use super::", &format!("use {parent}::"));
        let words = line.split(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter));
        paths.entry(module).or_default().extend(words.filter(|word| word.starts_with(prefix)).map(str::to_owned));
    }
    let module_of =
        |path: &String| paths.keys().rfind(|module| format!("{path}::").starts_with(&format!("{module}::")));
    let others =
        |module: &String| paths[module].iter().filter_map(module_of).filter(|it| *it != module).cloned().collect();
    paths.keys().map(|module| (module.clone(), others(module))).collect()
}

/// The modules that are in a cycle, or that import one.
fn in_cycles(mut imports: BTreeMap<String, BTreeSet<String>>) -> Vec<String> {
    while let Some(leaf) = imports.keys().find(|it| imports[*it].iter().all(|used| !imports.contains_key(used))) {
        imports.remove(&leaf.clone());
    }
    imports.into_keys().collect()
}

#[test]
fn client_modules_have_no_import_cycles() {
    for (directory, prefix, low, high) in [
        ("lock-client/src/shell", "crate::shell", "shared", "clerk"),
        ("clients/python/src", "crate", "holds", "release"),
    ] {
        let mut imports = imports(directory, prefix);
        assert_eq!(in_cycles(imports.clone()), [""; 0], "{imports:#?}");
        imports.entry(format!("{prefix}::{low}")).or_default().insert(format!("{prefix}::{high}"));
        assert!(!in_cycles(imports).is_empty(), "the check misses a cycle in {directory}");
    }
}

#[test]
fn the_check_finds_a_forbidden_dependency() {
    let manifest = "[package]\nname = \"rsm\"\n\n[dependencies]\nserde.workspace = true\nlock-server = { path = \"x\" }\n\n\
                    [dev-dependencies]\nlock-client.workspace = true\n";
    assert_eq!(package_name(manifest), "rsm");
    assert_eq!(dependencies(manifest), ["lock-server".to_owned(), "serde".to_owned()].into());
}
