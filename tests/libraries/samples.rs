//! Checks the fenced samples of the README and of all pages outside the internals and the generated help.
//!
//! Each sample in a programming language has a test in `PROGRAMS`. In every other sample, `lockctl` and `lock-server`
//! must accept their arguments. The shell samples in `SCRIPTS` also run, and `tests/transcripts` runs those in the
//! language `console`. The others need root, other hosts or a build, or have a test beside their feature.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use libtest_mimic::{Failed, Trial};

use crate::{CHECKOUT, PATH, empty_directory, run};

/// Languages of the samples that are commands, configuration or output.
const COMMANDS: &[&str] = &["sh", "console", "text", "ini", "nginx", "toml", "yaml"];

/// Page, language, number of tested samples, and their test. Without a number, the test finds new samples by itself.
const PROGRAMS: &[(&str, &str, Option<usize>, &str)] = &[
    ("README.md", "python", Some(1), "clients/python/tests/test_leaders.py"),
    ("docs/tutorial.md", "python", Some(2), "clients/python/tests/test_leaders.py"),
    ("docs/clients/python.md", "python", Some(13), "clients/python/tests/test_guide.py"),
    ("docs/clients/contract.md", "python", None, "clients/python/tests/test_guide.py"),
    ("docs/clients/node.md", "js", Some(11), "clients/node/tests/guide.test.mjs"),
    ("docs/clients/http.md", "php", Some(1), "lockctl/tests/commands/http/samples.rs"),
    ("docs/clients/go.md", "go", None, "clients/go/plumeriatest/guide_test.go"),
    ("docs/clients/java.md", "java", None, "clients/java/tests/src/test/java/org/example/plumeria/SamplesTest.java"),
    ("docs/clients/java.md", "kotlin", Some(1), "clients/java/kotlintest/src/test/kotlin/CoroutinesTest.kt"),
    ("docs/clients/rust.md", "rust", None, "clients/rust/tests/library/guide.rs"),
    ("docs/guides/background-jobs.md", "python", Some(1), "tests/queues/test_guide.py"),
    ("docs/guides/coming-from-redis.md", "python", Some(1), "tests/queues/test_move.py"),
    ("docs/guides/coming-from-redis.md", "js", Some(1), "tests/queues/test_move.py"),
    ("docs/guides/fencing.md", "python", Some(3), "tests/fencing/recipes.py"),
    ("docs/guides/fencing.md", "sql", Some(1), "tests/fencing/test_recipes.py"),
    ("docs/guides/fencing-stores.md", "python", Some(2), "tests/fencing/recipes.py"),
    ("docs/guides/observing.md", "python", Some(1), "clients/python/tests/test_listener.py"),
    ("docs/guides/outages.md", "python", Some(1), "clients/python/tests/test_guide.py"),
    ("docs/guides/recovery-groups.md", "rust,no_run", None, "tests/src/lib.rs"),
    ("docs/guides/testing.md", "python", Some(2), "tests/fencing/test_rolled_back.py"),
    ("docs/reference/fences.md", "sql", Some(2), "tests/fencing/test_table.py"),
    ("docs/reference/fences.md", "python", Some(1), "tests/fencing/test_fenced.py"),
    ("docs/reference/fences.md", "js", Some(2), "tests/fencing/test_libraries.py"),
    ("docs/reference/libraries.md", "python", None, "clients/python/tests/test_guide.py"),
    ("docs/reference/schedules.md", "python", Some(1), "clients/python/tests/test_guide.py"),
    ("docs/journal.md", "rust,no_run", None, "lock-journal/src/lib.rs"),
];

/// The shell samples of a page, which run as one script in an empty directory, beside a cluster.
struct Script {
    page: &'static str,
    /// Only samples with this text run.
    with: &'static str,
    /// Replacements, each of which must apply.
    edits: &'static [(&'static str, &'static str)],
    prints: &'static [&'static str],
}

const SCRIPTS: &[Script] = &[
    Script { page: "operate/backup", with: "snapshot", edits: &[("/backup/", "")], prints: &["plumeria.backup"] },
    // Sockets in the script's directory replace the fixed ports.
    Script {
        page: "reference/operation",
        with: "",
        edits: &[("127.0.0.1:710", "unix:/proc/$$/cwd/"), ("lockctl run", "lockctl --connect-timeout 1m run")],
        prints: &["mine\n"],
    },
];

/// Creates each `./program` of the script in `$0`, runs it, and stops what it has left in the background.
const RUNNER: &str = r#"
    for program in $(grep -oE '\./[a-z.-]+' <<< "$0"); do
        printf '#!/bin/sh\necho ran "$0" "$@"\n' > "$program"
        chmod +x "$program"
    done
    trap 'jobs -p | xargs -r kill -KILL' EXIT
    eval "$0"
"#;

pub(crate) fn trials() -> impl Iterator<Item = Trial> {
    let scripts = SCRIPTS
        .iter()
        .map(|script| Trial::test(format!("samples_of_{}_run", script.page.replace(['/', '-'], "_")), || script.run()));
    scripts.chain([
        Trial::test("samples_in_a_programming_language_have_a_test", programs_have_a_test),
        Trial::test("samples_have_valid_arguments", arguments_are_valid),
    ])
}

impl Script {
    fn run(&self) -> Result<(), Failed> {
        let samples = samples_of(&format!("docs/{}.md", self.page)).into_iter();
        let selected = samples.filter(|sample| sample.language == "sh" && sample.text.contains(self.with));
        let mut text: String = selected.map(|sample| sample.text).collect();
        for (old, new) in self.edits {
            assert!(text.contains(old), "no sample has {old:?}");
            text = text.replace(old, new);
        }
        let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("samples").join(self.page);
        empty_directory(&directory)?;
        let mut dev = Command::new("lock-server");
        dev.args(["dev", "--replicas=1", "--base-port=0", "--exec", r#"exec bash -ec "$RUNNER" "$SCRIPT""#]);
        dev.env("RUNNER", RUNNER).env("SCRIPT", text).env("LOCK_SERVER_ALLOW_VOLATILE", "true");
        let output = run(dev.current_dir(&directory).env("PATH", &*PATH).env("LOCK_CONFIG", "/dev/null"))?;
        fs::remove_dir_all(directory)?;
        match self.prints.iter().find(|text| !output.contains(*text)) {
            Some(missing) => Err(format!("no {missing:?} in:\n{output}").into()),
            None => Ok(()),
        }
    }
}

fn programs_have_a_test() -> Result<(), Failed> {
    let mut found = BTreeMap::new();
    for sample in samples_below("docs").into_iter().chain(samples_of("README.md")) {
        if !COMMANDS.contains(&sample.language.as_str()) {
            *found.entry((sample.page, sample.language)).or_insert(0) += 1;
        }
    }
    for &(page, language, tested, test) in PROGRAMS {
        assert!(Path::new(CHECKOUT).join(test).exists(), "{test} does not exist");
        let count = found.remove(&(page.into(), language.into())).unwrap_or(0);
        assert!(count > 0, "{page} has no sample in {language}");
        assert_eq!(count, tested.unwrap_or(count), "run each sample of {page} in {test}, then update PROGRAMS");
    }
    if found.is_empty() {
        Ok(())
    } else {
        Err(format!("test these samples, and add them to PROGRAMS: {found:?}").into())
    }
}

/// With `--help` at its end, a program checks its subcommand, flags and values, and does nothing else.
fn arguments_are_valid() -> Result<(), Failed> {
    let mut checked = 0;
    for sample in samples_below("docs").into_iter().chain(samples_of("README.md")) {
        if COMMANDS.contains(&sample.language.as_str()) {
            for call in sample.commands().iter().flat_map(|line| calls_in(line)) {
                run(Command::new(&call[0]).args(&call[1..]).arg("--help").env("PATH", &*PATH))
                    .map_err(|error| format!("{}: {error}", sample.page))?;
                checked += 1;
            }
        }
    }
    if checked >= 40 { Ok(()) } else { Err(format!("only {checked} calls were found").into()) }
}

/// Returns the calls of `lockctl` and `lock-server` in one line of a sample.
/// It replaces each variable with an example value.
fn calls_in(line: &str) -> Vec<Vec<String>> {
    let line = line.split("# ").next().unwrap_or_default().replace(", ", " ").replace("$LIST", "1=127.0.0.1:1");
    let line = line.replace("$MAX_LEASE", "15s");
    let words: Vec<&str> = line.split_whitespace().collect();
    let mut calls = Vec::new();
    for (index, word) in words.iter().enumerate() {
        let last_part = word.rsplit(['=', '(', '[', '\'']).next().unwrap_or_default();
        let program = last_part.trim_start_matches("/usr/bin/");
        if matches!(program, "lockctl" | "lock-server") && !words.starts_with(&["cargo", "install"]) {
            let arguments = words[index + 1..]
                .iter()
                .take_while(|word| !matches!(**word, "--" | "--exec") && !word.starts_with(['|', '&', ';', '>', '<']));
            let values = arguments.map(|word| if word.contains('$') { "1" } else { word.trim_end_matches([')', ']']) });
            let text = values.collect::<Vec<_>>().join(" ");
            // Every second part stands between quotes, so it is one argument.
            let parts = text.split(['\'', '"']).zip([' ', '\''].into_iter().cycle());
            let values = parts.flat_map(|(part, separator)| part.split(separator)).filter(|word| !word.is_empty());
            let mut call: Vec<_> = [program].into_iter().chain(values).map(str::to_owned).collect();
            // After a second lock name, `lockctl run` assumes that `--help` belongs to a command.
            if let Some(flag) = call.iter().position(|word| word == "--all") {
                call.truncate(flag + 2);
            }
            calls.push(call);
        }
    }
    calls
}

struct Sample {
    /// Path of the page in the checkout.
    page: String,
    language: String,
    text: String,
}

impl Sample {
    /// Returns the lines that can have a call. It leaves out output, in which a message can name a program in prose.
    fn commands(&self) -> Vec<String> {
        let has_prompts = self.text.trim_start().starts_with("$ ");
        let is_message = |line: &str| line.starts_with("lockctl: ") || line.starts_with("lock-server: ");
        let is_command = |line: &str| if has_prompts { line.starts_with("$ ") } else { !is_message(line) };
        let joined = self.text.replace("\\\n", " ");
        joined.lines().map(str::trim_start).filter(|line| is_command(line)).map(str::to_owned).collect()
    }
}

fn samples_below(directory: &str) -> Vec<Sample> {
    let entries = fs::read_dir(Path::new(CHECKOUT).join(directory)).expect("a directory of the docs");
    let samples = entries.map(|entry| entry.expect("an entry")).flat_map(|entry| {
        let path = format!("{directory}/{}", entry.file_name().display());
        if entry.path().is_dir() && !matches!(path.as_str(), "docs/internals" | "docs/reference/commands") {
            samples_below(&path)
        } else if path.ends_with(".md") {
            samples_of(&path)
        } else {
            Vec::new()
        }
    });
    samples.collect()
}

fn samples_of(page: &str) -> Vec<Sample> {
    let text = fs::read_to_string(Path::new(CHECKOUT).join(page)).expect("a page");
    let blocks = text.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').expect("a fenced block"));
    blocks.map(|(language, text)| Sample { page: page.into(), language: language.into(), text: text.into() }).collect()
}
