//! Runs the runner in tiny checkouts, each with a table of its own.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(120);

const REAL_CHECKOUT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const REAL_TABLE: &str = include_str!("../../suites.toml");

const TABLE_HEAD: &str = r#"
variables = "workspace=--workspace features_of_workspace="
settings = ["CI", "PLUMERIA_SEED"]
computing_programs = []
build_limit = "10m"
selection_limit = "10m"
tiers = { quick = "", all = "", ci = "", full = "", "full/left" = "", "full/right" = "" }
"#;

const TWO_TESTS: &str = "#[test] fn first() {} #[test] fn second() {}";

/// Starts a child that ignores SIGTERM, a daemon in a session of its own, and a child without an environment. Each
/// writes its process id to the file `pids`.
const HANG: &str = r#"
    bash -c 'trap "" TERM; echo $$ >> pids; exec sleep 600' &
    setsid --fork bash -c 'echo $$ >> pids; exec sleep 600'
    env -i /bin/sh -c 'echo $$ >> pids; exec /bin/sleep 600' &
    wait
"#;

#[test]
fn a_run_that_passes_counts_each_test_and_each_script() {
    let checkout = Checkout::new(&[suite("unit", "cargo = '--lib'"), script("greeting", "echo hello")]);
    checkout.write_crate(TWO_TESTS);
    let run = checkout.run(&[]);
    run.expect(0, "tests: 3 passed, 0 failed, 0 skipped");
    assert!(!run.output.contains("hello"), "{}", run.output);
    checkout.run(&["greeting", "--verbose"]).expect(0, "hello");
}

#[test]
fn pytest_tests_are_counted_individually() {
    let summary =
        "echo '=== 2 failed, 5 passed, 3 skipped, 7 deselected, 1 error in 61.02s (0:01:01) ==='; echo end; false";
    Checkout::new(&[script("python", summary)]).run(&[]).expect(1, "tests: 5 passed, 3 failed, 3 skipped");
}

#[test]
fn a_failed_test_fails_the_run_and_its_printed_command_reruns_it() {
    let checkout = Checkout::new(&[suite("unit", "cargo = '--lib'"), script("later", "true")]);
    checkout.write_crate(r#"#[test] fn right() {} #[test] fn wrong() { panic!("the cause") }"#);
    let run = Run::finish(checkout.start(&[], &[("PLUMERIA_SEED", "7")]));
    run.expect(1, "tests: 2 passed, 1 failed, 0 skipped");
    run.expect(1, "    | the cause");
    run.expect(1, "  repeat it with: PLUMERIA_SEED=7 tests/run unit --only --lib");
    assert!(run.failure_log().contains("test wrong ... FAILED"));

    checkout.run(&["unit", "--only", "--lib"]).expect(1, "tests: 1 passed, 1 failed, 0 skipped");
}

#[test]
fn a_script_fails_at_its_first_failed_command_and_is_repeated_with_its_seed() {
    let checkout = Checkout::new(&[script("soak", "echo with $seed; false | cat; true")]);
    let run = checkout.run(&["--seed", "42"]);
    run.expect(1, "    | with 42");
    run.expect(1, "  repeat it with: tests/run --seed 42 soak");
    run.expect(1, "tests: 0 passed, 1 failed, 0 skipped");
}

#[test]
fn a_hung_suite_is_killed_with_its_processes_and_reported_by_name() {
    let checkout = Checkout::new(&[script("hung", HANG).replace("10m", "10s"), script("later", "true")]);
    let run = checkout.run(&[]);
    run.expect(1, "failed: hung (it exceeded its limit of 10s)");
    run.expect(1, "tests: 1 passed, 1 failed, 0 skipped");
    checkout.expect_no_hung_processes();
}

#[test]
fn processes_left_behind_by_a_passing_suite_are_killed() {
    let checkout = Checkout::new(&[script("leaks", "for _ in 1 2 3; do sleep 600 & echo $! >> pids; done")]);
    checkout.run(&[]).expect(0, "tests: 1 passed, 0 failed, 0 skipped");
    checkout.expect_no_hung_processes();
}

#[test]
fn an_interrupt_stops_all_processes_and_starts_no_further_suite() {
    let checkout = Checkout::new(&[script("hung", HANG), script("later", "touch later")]);
    let runner = checkout.start(&[], &[]);
    wait_until("the processes start", || checkout.read("pids").lines().count() == 3);
    kill_process(Pid::from_child(&runner), Signal::INT).unwrap();

    Run::finish(runner).expect(130, "failed: hung (interrupted)");
    checkout.expect_no_hung_processes();
    assert!(!checkout.has("later"));
}

#[test]
fn a_crashed_test_program_counts_as_a_failed_test() {
    let checkout = Checkout::new(&[suite("unit", "cargo = '--lib'")]);
    checkout.write_crate("#[test] fn crashes() { std::process::abort() }");
    let run = checkout.run(&[]);
    run.expect(1, "tests: 0 passed, 1 failed, 0 skipped");
    assert!(run.output.contains("failed: unit: --lib (signal: 6"), "{}", run.output);
}

#[test]
fn a_test_that_calls_exit_with_status_zero_fails_its_binary() {
    let checkout = Checkout::new(&[
        suite("unit", "cargo = '--lib'"),
        script("python", "echo '=== test session starts ==='; echo 'test_a.py F'"),
        script("with-doc-tests", "cargo test --color never"),
    ]);
    checkout.write_crate("#[test] fn exits() { std::process::exit(0) }");
    let run = checkout.run(&[]);
    run.expect(1, "failed: unit: --lib (it has exited before it printed its results)");
    run.expect(1, "failed: python (it has exited before it printed its results)");
    run.expect(1, "failed: with-doc-tests (it has exited before it printed its results)");
}

#[test]
fn a_failed_test_build_shows_the_compiler_message() {
    let checkout = Checkout::new(&[suite("unit", "cargo = '--lib'"), script("later", "true")]);
    checkout.write_crate(r#"compile_error!("the cause");"#);
    let run = checkout.run(&[]);
    run.expect(1, "    | error: the cause");
    run.expect(1, "failed: build of unit (exit status: 101)");
    run.expect(1, "tests: 1 passed, 1 failed, 0 skipped");
}

#[test]
fn a_build_runs_once_and_its_failure_fails_each_suite_that_needs_it() {
    let checkout = Checkout::new(&[
        "[build.right]\nrun = 'echo right >> builds'\nexports = 'GIFT=1'\n".to_owned(),
        "[build.wrong]\nrun = 'echo wrong >> builds; false'\n".to_owned(),
        script("first", "[[ $GIFT == 1 ]]") + "builds = ['right']\n",
        script("second", "touch ran") + "builds = ['right', 'wrong']\n",
        script("third", "touch ran") + "builds = ['wrong']\n",
    ]);
    let run = checkout.run(&[]);
    run.expect(1, "failed: third (it needs the build 'wrong', which has failed)");
    run.expect(1, "tests: 1 passed, 3 failed, 0 skipped");
    assert_eq!(checkout.read("builds"), "right\nwrong\n");
    assert!(!checkout.has("ran"));
}

#[test]
fn each_kind_of_skip_is_named_and_fails_only_under_ci() {
    let harness = |line: &str, counts: &str| format!("echo '{line}'; echo 'test result: ok. {counts}; 0 measured'");
    let checkout = Checkout::new(&[
        script("tool", "false") + "needs = ['no-such-tool']\n",
        script("part", "echo 'SKIPPED: one part'"),
        script("standard", &harness("SKIPPED test one: no root", "2 passed; 0 failed; 1 ignored")),
        script("go", "echo '--- PASS: TestOne (0.00s)'; echo '    --- SKIP: TestTwo/part (0.00s)'"),
        script("node", "echo '﹣ two (1ms) # SKIP'; printf 'ℹ %s\\n' 'pass 1' 'fail 0' 'cancelled 0' 'skipped 1'"),
        script("java", "printf '[WARNING] Tests run: 2, Failures: 0, Errors: 0, Skipped: 1%s\\n' ', 1 s -- in A' ''"),
    ]);
    let run = checkout.run(&[]);
    run.expect(0, "SKIPPED: tool (no no-such-tool)");
    run.expect(0, "SKIPPED: one part");
    run.expect(0, "Tests that are left to longer runs: 1");
    run.expect(0, "tests: 4 passed, 0 failed, 6 skipped");

    let run = Run::finish(checkout.start(&[], &[("CI", "true")]));
    for name in ["tool", "part", "standard", "go", "node", "java"] {
        run.expect(1, &format!("failed: {name} (CI must not skip a test)"));
    }
}

#[test]
fn a_selection_with_a_package_builds_no_other_package() {
    let checkout = Checkout::new(&[script("unused", "true")]);
    checkout.write_crate(TWO_TESTS);
    checkout.write("Cargo.toml", "[package]\nname = 'tiny'\nedition = '2024'\n[workspace]\nmembers = ['other']\n");
    checkout.write("other/Cargo.toml", "[package]\nname = 'other'\nedition = '2024'\n");
    checkout.write("other/src/lib.rs", r#"compile_error!("the other package");"#);
    checkout.run(&["-p tiny --lib first"]).expect(0, "tests: 1 passed, 0 failed, 0 skipped");
    checkout.run(&["--lib first"]).expect(1, "    | error: the other package");
}

#[test]
fn missing_quotes_are_refused_and_an_unknown_name_is_announced_as_a_filter() {
    let checkout = Checkout::new(&[script("unused", "true")]);
    checkout.write_crate(TWO_TESTS);
    let refusal = "tests/run: the arguments for Cargo must be one string, as in: tests/run '-p paxos --lib NAME'";
    checkout.run(&["-p", "tiny", "--lib", "first"]).expect(2, refusal);
    let notice = "'first' is no suite, so it selects tests in Rust by name. --list names the suites.";
    checkout.run(&["first"]).expect(0, notice);
}

#[test]
fn a_filter_without_a_match_fails() {
    let checkout = Checkout::new(&[
        suite("renamed-test", "cargo = '--lib'\nfilters.tiny = ['first', 'third']"),
        suite("renamed-program", "cargo = '--lib'\nfilters.other = ['first']"),
    ]);
    checkout.write_crate(TWO_TESTS);
    checkout.run(&["renamed-test"]).expect(1, "failed: renamed-test: --lib third (no test matches third)");
    checkout.run(&["renamed-test", "--only", "other"]).expect(1, "failed: renamed-test (no test program matches)");
    let run = checkout.run(&["renamed-program"]);
    run.expect(1, "failed: renamed-program (it has filters for 'other', but no such program)");

    checkout.run(&["--lib first"]).expect(0, "tests: 1 passed, 0 failed, 0 skipped");
    checkout.run(&["--lib -- first third"]).expect(1, "failed: --lib -- first third (no test matches third)");
    checkout.run(&["--lib -- --ignored"]).expect(1, "failed: --lib -- --ignored (no test ran)");
}

#[test]
fn a_test_runs_once_unless_its_variables_differ() {
    let checkout = Checkout::new(&[
        suite("some", "cargo = '--lib'\nfilters.tiny = ['first']"),
        suite("rest", "cargo = '--lib'"),
        suite("again", "cargo = '--lib'\nfilters.tiny = ['second']"),
        suite("different", "cargo = '--lib'\nenv = 'OTHER=1'"),
    ]);
    checkout.write_crate(TWO_TESTS);
    let run = checkout.run(&["some", "rest", "again", "--verbose"]);
    run.expect(0, "tests: 2 passed, 0 failed, 0 skipped");
    run.expect(0, "test first ... ok");
    run.expect(0, "test second ... ok");
    checkout.run(&["rest", "different"]).expect(0, "tests: 4 passed, 0 failed, 0 skipped");
}

#[test]
fn a_second_run_does_not_erase_the_failure_of_the_first() {
    let checkout = Checkout::new(&[
        script("wrong", "echo the cause; false"),
        script("waiting", "touch waiting; until [[ -e continue ]]; do sleep 0.05; done"),
        script("right", "true"),
    ]);
    let first = checkout.start(&["wrong", "waiting"], &[]);
    wait_until("the first run waits", || checkout.has("waiting"));
    let second = checkout.run(&["right"]);
    fs::write(checkout.0.path().join("continue"), "").unwrap();

    let first = Run::finish(first);
    second.expect(0, "tests: 1 passed, 0 failed, 0 skipped");
    first.expect(1, "tests: 1 passed, 1 failed, 0 skipped");
    assert_eq!(first.failure_log(), "the cause\n");
}

#[test]
fn suites_in_lanes_overlap_and_a_suite_waits_for_the_lanes_that_it_names() {
    let after = |file: &str| format!("until [[ -e {file} ]]; do sleep 0.05; done");
    let checkout = Checkout::new(&[
        script("background", &format!("{}; sleep 0.3; touch background", after("alone"))) + "lane = 'own'\n",
        script("left", &format!("touch left; {}; sleep 0.3; touch shared", after("right"))) + "lane = 'shared'\n",
        script("right", &format!("touch right; {}", after("left"))) + "lane = 'shared'\n",
        script("alone", "touch alone; [[ -e shared ]]"),
        script("last", "[[ -e background ]]") + "after = ['own']\n",
    ]);
    checkout.run(&[]).expect(0, "tests: 5 passed, 0 failed, 0 skipped");
}

#[test]
fn a_group_selects_its_suites() {
    let checkout = Checkout::new(&[
        script("first", "true") + "groups = ['pair']\n",
        script("second", "true") + "groups = ['pair']\n",
        script("other", "false"),
    ]);
    checkout.run(&["pair"]).expect(0, "tests: 2 passed, 0 failed, 0 skipped");
}

#[test]
fn a_plan_prints_the_commands_and_runs_none() {
    let checkout = Checkout::new(&[script("only", "touch ran")]);
    checkout.run(&["--plan"]).expect(0, "touch ran");
    assert!(!checkout.has("ran"));
}

#[test]
fn an_unknown_tier_is_refused_in_the_table_and_on_the_command_line() {
    let checkout = Checkout::new(&[script("lost", "true").replace("quick", "quik")]);
    checkout.run(&[]).expect(2, "tests/run: tests/suites.toml: the suite 'lost': there is no tier 'quik'");
    let checkout = Checkout::new(&[script("only", "true")]);
    checkout.run(&["--tier", "quik"]).expect(2, "tests/run: there is no tier 'quik'; --list names the tiers");
}

#[test]
fn a_tier_without_suites_fails() {
    let checkout = Checkout::new(&[script("only", "true")]);
    checkout.run(&["--all"]).expect(2, "tests/run: the tier 'all' has no suites");
    checkout.run(&["only", "--tier", "full"]).expect(2, "tests/run: the tier 'full' has no suites");
    Checkout::new(&[in_tier("ci", "only")]).run(&[]).expect(2, "tests/run: the tier 'quick' has no suites");
}

#[test]
fn a_tier_includes_its_parts() {
    let checkout = Checkout::new(&[in_tier("full/left", "left"), in_tier("full/right", "right"), in_tier("ci", "ci")]);
    assert_eq!(checkout.planned(&["--tier", "full"]), ["left", "right"]);
    assert_eq!(checkout.planned(&["--tier", "full/right"]), ["right"]);
}

#[test]
fn a_substitution_whose_failure_bash_would_ignore_is_refused() {
    let rows = [
        script("row", "echo \"$(false)\""),
        script("row", "echo `false`"),
        script("row", "export value=$(false)"),
        script("row", "value=$(echo $(false))"),
        script("row", "true") + "env = 'VALUE=$(false)'\n",
        suite("row", "cargo = '$(false)'"),
        script("row", "true") + "[build.other]\nrun = 'echo $(false)'\n",
        script("row", "true") + "[build.other]\nrun = 'true'\nexports = 'VALUE=$(false)'\n",
    ];
    for row in rows {
        let run = Checkout::new(std::slice::from_ref(&row)).run(&[]);
        assert_eq!(run.status, Some(2), "{row}");
        assert!(run.output.contains("Bash would ignore a failed substitution"), "{}", run.output);
    }

    let checkout = Checkout::new(&[script("assigned", "value=$(false)\ntouch ran $((1 + 1))")]);
    checkout.run(&[]).expect(1, "failed: assigned (exit status: 1)");
    assert!(!checkout.has("ran"));
}

#[test]
fn the_wait_for_a_lane_applies_even_if_its_suite_is_not_selected() {
    let checkout = Checkout::new(&[
        script("background", "sleep 0.5; touch background") + "lane = 'own'\n",
        script("waiting", "false") + "after = ['own']\n",
        script("last", "[[ -e background ]]"),
    ]);
    checkout.run(&["background", "last"]).expect(0, "tests: 2 passed, 0 failed, 0 skipped");
}

#[test]
fn the_summary_has_the_duration_of_every_suite_with_its_builds() {
    let mut rows: Vec<String> = (0..20).map(|number| script(&format!("short-{number}"), "true")).collect();
    rows.push(script("slow", "sleep 1") + "builds = ['slow']\n[build.slow]\nrun = 'sleep 1'\n");
    let output = Checkout::new(&rows).run(&[]).output;

    let lines: Vec<&str> = output.lines().filter(|line| line.contains(" s, CPU ")).collect();
    assert_eq!(lines.len(), rows.len(), "{output}");
    let slow = lines.iter().find(|line| line.ends_with(": slow")).unwrap();
    let seconds: u64 = slow.split_whitespace().next().unwrap().parse().unwrap();
    assert!(seconds >= 2, "{output}");
}

#[test]
fn committed_edited_and_new_files_select_the_suites_of_all_matching_rows() {
    let checkout = Checkout::with_history();
    checkout.write("pages/guide.md", "edited");
    assert_eq!(checkout.planned(&["--changed"]), ["links", "samples"]);
    checkout.git("commit -qam edit");
    assert_eq!(checkout.planned(&["--changed"]), ["links", "samples"]);

    checkout.write("go/deep/new file.go", "");
    assert_eq!(checkout.planned(&["--changed"]), ["links", "samples", "go-tests"]);
    assert_eq!(checkout.planned(&["--changed", "HEAD"]), ["go-tests"]);
    let run = checkout.run(&["--changed", "HEAD"]);
    run.expect(0, "# go/deep/new file.go: go");
    run.expect(0, "tests: 1 passed, 0 failed, 0 skipped");
}

#[test]
fn commits_on_a_clones_main_branch_count_as_changes() {
    let checkout = Checkout::with_history();
    checkout.git("switch -q main");
    checkout.git("update-ref refs/remotes/origin/main main");
    checkout.write("go/lock.go", "edited");
    checkout.git("commit -qam edit");
    assert_eq!(checkout.planned(&["--changed"]), ["go-tests"]);
}

#[test]
fn a_moved_file_selects_the_suites_of_both_paths() {
    let checkout = Checkout::with_history();
    checkout.git("mv go/lock.go lock.md");
    assert_eq!(checkout.planned(&["--changed"]), ["links", "go-tests"]);
}

#[test]
fn a_path_that_matches_no_row_selects_the_ci_tier() {
    let checkout = Checkout::with_history();
    checkout.write("pages/guide.md.orig", "");
    assert_eq!(checkout.planned(&["--changed"]), ["links", "everything"]);
    checkout.run(&["--changed"]).expect(0, "# pages/guide.md.orig: no row claims it, so the whole tier ci");
}

#[test]
fn later_commits_on_the_base_are_not_changes_and_an_empty_selection_fails() {
    let checkout = Checkout::with_history();
    checkout.git("switch -q main");
    checkout.write("go/lock.go", "edited");
    checkout.git("commit -qam edit");
    checkout.git("switch -q work");
    checkout.run(&["--changed"]).expect(2, "tests/run: nothing has changed since 'main', so no suite is selected");

    let run = checkout.run(&["--changed", "no-such-branch"]);
    assert_eq!(run.status, Some(2));
    assert!(run.output.contains("git cannot list the changes"), "{}", run.output);
}

#[test]
fn a_row_of_paths_must_select_a_suite() {
    for (suites, reason) in [("[]", "it selects no suite"), ("['renamed']", "'renamed' selects no suite")] {
        let checkout = Checkout::new(&[script("only", "true"), format!("[changes]\na = {suites}")]);
        checkout.run(&[]).expect(2, &format!("tests/run: tests/suites.toml: the change of 'a': {reason}"));
    }
}

#[test]
fn the_real_tables_jobs_cover_every_suite_in_the_full_tier() {
    let checkout = Checkout::new(&[]);
    checkout.write("tests/suites.toml", REAL_TABLE);
    let jobs = Command::new(Path::new(REAL_CHECKOUT).join(".ci/full")).arg("--list").output().unwrap();
    assert!(jobs.status.success(), "{jobs:?}");

    let mut in_jobs = BTreeSet::new();
    for job in String::from_utf8(jobs.stdout).unwrap().lines() {
        in_jobs.extend(checkout.planned(&["--tier", &format!("full/{job}")]));
    }
    assert_eq!(in_jobs, BTreeSet::from_iter(checkout.planned(&["--tier", "full"])));
}

#[test]
fn the_paths_of_the_real_table_exist() {
    let table: toml::Table = toml::from_str(REAL_TABLE).unwrap();
    for pattern in table["changes"].as_table().unwrap().keys() {
        let exists = match pattern.split_once('*') {
            Some((start, _)) => {
                let (directory, name_start) = start.rsplit_once('/').unwrap_or(("", start));
                let files = fs::read_dir(Path::new(REAL_CHECKOUT).join(directory)).into_iter().flatten();
                files.flatten().any(|file| file.file_name().to_string_lossy().starts_with(name_start))
            }
            None => Path::new(REAL_CHECKOUT).join(pattern).is_file(),
        };
        assert!(exists, "no file matches {pattern}");
    }
}

/// A row of the table, in the tier `quick`.
fn suite(name: &str, command: &str) -> String {
    format!("[[suite]]\nname = '{name}'\ncovers = ''\ntiers = ['quick']\nlimit = '10m'\n{command}\n")
}

fn script(name: &str, text: &str) -> String {
    suite(name, &format!("run = '''{text}\n'''"))
}

fn in_tier(tier: &str, name: &str) -> String {
    script(name, "true").replace("quick", tier)
}

struct Checkout(TempDir);

impl Checkout {
    fn new(rows: &[String]) -> Checkout {
        let checkout = Checkout(TempDir::new().expect("a directory"));
        checkout.write("tests/suites.toml", &format!("{TABLE_HEAD}{}", rows.concat()));
        checkout
    }

    /// A Git repository on the branch `work`, which has just branched off `main`.
    fn with_history() -> Checkout {
        let checkout = Checkout::new(&[
            in_tier("ci", "links"),
            script("samples", "true"),
            script("go-tests", "true") + "groups = ['go']\n",
            in_tier("ci", "everything"),
            "[changes]\n'*.md' = ['links']\n'pages/guide.md' = ['samples']\n'go/*' = ['go']\n".to_owned(),
        ]);
        checkout.write(".gitignore", "target/\n");
        checkout.write("pages/guide.md", "a guide");
        checkout.write("go/lock.go", "package lock");
        for command in ["init -qb main", "add .", "commit -qm first", "switch -qc work"] {
            checkout.git(command);
        }
        checkout
    }

    fn git(&self, command: &str) {
        let mut git = Command::new("git");
        // The user's settings could sign commits or run hooks, and variables such as GIT_DIR could point to another
        // repository.
        git.env_clear().env("PATH", std::env::var_os("PATH").expect("a PATH"));
        git.args(["-c", "user.name=Test", "-c", "user.email=test@example.org"]).args(command.split(' '));
        let output = git.current_dir(self.0.path()).output().expect("git runs");
        assert!(output.status.success(), "{output:?}");
    }

    /// The names of the suites that these arguments select.
    fn planned(&self, arguments: &[&str]) -> Vec<String> {
        let run = self.run(&[arguments, &["--plan"]].concat());
        assert_eq!(run.status, Some(0), "{}", run.output);
        let headings = run.output.lines().filter_map(|line| line.strip_prefix("# ")?.split_once(": lane "));
        headings.map(|(name, _)| name.to_owned()).collect()
    }

    fn write_crate(&self, source: &str) {
        self.write("Cargo.toml", "[package]\nname = 'tiny'\nedition = '2024'\n[workspace]\n");
        self.write("src/lib.rs", source);
    }

    fn write(&self, file: &str, text: &str) {
        let path = self.0.path().join(file);
        fs::create_dir_all(path.parent().expect("it is in the checkout")).expect("a directory");
        fs::write(path, text).expect("a file");
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.0.path().join(file)).unwrap_or_default()
    }

    fn has(&self, file: &str) -> bool {
        self.0.path().join(file).exists()
    }

    fn start(&self, arguments: &[&str], variables: &[(&str, &str)]) -> Child {
        let mut command = Command::new(env!("CARGO_BIN_EXE_test-runner"));
        // These belong to the run that started this test.
        for name in ["CI", "CARGO_TARGET_DIR", "CARGO_TERM_COLOR", "PLUMERIA_SEED", "SUITES_AT_ONCE"] {
            command.env_remove(name);
        }
        command.args(arguments).envs(variables.iter().copied()).current_dir(self.0.path());
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the runner starts")
    }

    fn run(&self, arguments: &[&str]) -> Run {
        Run::finish(self.start(arguments, &[]))
    }

    fn expect_no_hung_processes(&self) {
        let pids = self.read("pids");
        assert_eq!(pids.lines().count(), 3);
        for pid in pids.lines() {
            // The command line of a zombie is empty.
            let command = fs::read_to_string(Path::new("/proc").join(pid).join("cmdline")).unwrap_or_default();
            assert!(!command.contains("sleep"), "the process {pid} still runs");
        }
    }
}

/// A finished run.
struct Run {
    status: Option<i32>,
    output: String,
}

impl Run {
    fn finish(runner: Child) -> Run {
        let output = runner.wait_with_output().expect("the runner ends");
        let text = [output.stdout, output.stderr].concat();
        Run { status: output.status.code(), output: String::from_utf8_lossy(&text).into_owned() }
    }

    /// Checks the exit status, and that the output contains this exact line.
    #[track_caller]
    fn expect(&self, status: i32, line: &str) {
        assert_eq!(self.status, Some(status), "{}", self.output);
        assert!(self.output.lines().any(|other| other == line), "the line '{line}' is missing:\n{}", self.output);
    }

    fn failure_log(&self) -> String {
        let path = self.output.lines().find_map(|line| line.strip_prefix("  log: ")).expect("the summary names a log");
        fs::read_to_string(path).expect("the log exists")
    }
}

fn wait_until(what: &str, is_true: impl Fn() -> bool) {
    let started = Instant::now();
    while !is_true() {
        assert!(started.elapsed() < TIMEOUT, "no sign that {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
