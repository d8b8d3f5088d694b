//! Tests with members that wait for `lockctl init`: creating the cluster, waiting for it, and moving a prefix.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use test_cluster::wait::block_until;
use test_cluster::{Launcher, Program};

use crate::http::caller::Process;
use crate::program::{TIMEOUT, exit_of, lockctl, output, until};
use crate::server::{Server, ThisProgram};

/// Three members that are not running yet.
struct Deployment(Launcher<ThisProgram>);

impl Deployment {
    fn new() -> Deployment {
        let deployment = Deployment(Launcher::stopped(3));
        deployment.setup(3, &[]);
        deployment
    }

    /// Runs `lock-server setup` for the first `count` members.
    fn setup(&self, count: usize, flags: &[&str]) {
        let list: Vec<_> = (1..=count).zip(&self.0.endpoints).map(|(id, at)| format!("{id}={at}")).collect();
        let mut arguments =
            vec!["setup".into(), self.path("").display().to_string(), "--cluster".into(), list.join(",")];
        arguments.extend(flags.iter().map(ToString::to_string));
        assert!(ThisProgram.command(0, &arguments).stdout(Stdio::null()).status().expect("it runs").success());
        for id in 1..=count {
            let directory = self.path(&format!("member-{id}"));
            let file = self.config(id);
            let text =
                fs::read_to_string(&file).expect("read").replace("/etc/plumeria", &directory.display().to_string());
            fs::write(file, text.replace("metrics-listen", "#")).expect("written");
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.dir.path().join("locks").join(name)
    }

    fn config(&self, id: usize) -> PathBuf {
        self.path(&format!("member-{id}/plumeria.toml"))
    }

    fn set_rules(&self, id: usize, rules: &str) {
        fs::write(self.path("rules"), rules).expect("written");
        let setting = format!("access-rules = '{}'\n", self.path("rules").display());
        fs::write(self.config(id), fs::read_to_string(self.config(id)).expect("read") + &setting).expect("written");
    }

    fn start(&mut self, id: usize) {
        let config = self.config(id);
        let data_dir = self.0.data_dir(id);
        let flags = [format!("--config={}", config.display()), format!("--data-dir={}", data_dir.display())];
        self.0.auto_init = false;
        self.0.spawn_with(id, &[&flags[..], &["--log-mib=4".into()]].concat());
    }

    fn kill_and_wipe(&mut self, id: usize) {
        self.0.kill(id);
        fs::remove_dir_all(self.0.data_dir(id)).expect("removed");
    }

    /// A `lockctl` command that runs as the operator.
    fn command(&self, line: &str) -> Command {
        let mut command = lockctl("", &line.split(' ').collect::<Vec<_>>());
        command.current_dir(self.path("")).env("LOCK_CONFIG", "operator/lockctl.toml");
        command
    }

    /// Returns the exit status and all of the output.
    fn lockctl(&self, line: &str) -> (i32, String) {
        let ended = self.command(line).output().expect("it runs");
        let text = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).replace('\n', " ");
        (ended.status.code().expect("no signal"), text.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    fn expect(&self, line: &str, exit: i32, text: &str) {
        let (found, said) = self.lockctl(line);
        assert!(found == exit && said.contains(text), "{line}: {found}: {said}");
    }

    fn expect_exit_for_missing_rules(&mut self, id: usize) {
        until("the member exits", || self.0.has_ended(id).is_some());
        assert!(self.0.read_log(id).contains("has no access-rules file, but the member at"), "{}", self.0.read_log(id));
    }

    fn wait_until_all_ask_for_init(&self) {
        until("all members wait", || self.lockctl("status").1.matches("run 'lockctl init'").count() == 3);
    }
}

#[test]
fn only_the_first_init_creates_a_cluster_even_after_all_data_is_lost() {
    let mut deployment = Deployment::new();
    for id in 1..=3 {
        deployment.start(id);
    }
    deployment.wait_until_all_ask_for_init();
    deployment.expect("members wait --timeout 1s", 69, "the cluster has not formed yet");
    deployment.expect("init bootstrap-code", 0, "3 of 3 members in sync");
    assert!(!deployment.path("bootstrap-code").exists());
    deployment.expect("init bootstrap-code", 0, "the cluster already exists. bootstrap-code was not found");
    assert!(!deployment.lockctl("status --json").1.contains("may_bootstrap"));
    deployment.expect("--config member-2/lockctl.toml snapshot save saved", 0, "saved");

    deployment.kill_and_wipe(2);
    deployment.expect("members wait 1", 0, "serving");
    deployment.expect("members wait --timeout 1s", 69, "member 2");
    deployment.expect("members wait 4", 2, "no member 4");
    deployment.start(2);
    deployment.expect("members wait --timeout 1m", 0, "3 of 3 members in sync");

    for id in 1..=3 {
        deployment.kill_and_wipe(id);
    }
    for id in 1..=3 {
        deployment.start(id);
    }
    deployment.expect("init bootstrap-code", 2, "its data is lost");
    deployment.wait_until_all_ask_for_init();
}

#[test]
fn hand_configured_members_wait_for_init_at_first_start_and_after_losing_all_data() {
    let mut deployment = Deployment(Launcher::stopped(3));
    deployment.0.auto_init = false;
    let endpoints = deployment.0.endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let expect = |line: &str, exit: i32, text: &str| {
        let (found, stdout, stderr) = output(&endpoints, &line.split(' ').collect::<Vec<_>>());
        let said = stdout + &stderr;
        assert!(found == exit && said.contains(text), "{line}: {found}: {said}");
    };
    let until_all_report = |text: &str| until(text, || output(&endpoints, &["status"]).1.matches(text).count() == 3);
    let advice = "run 'lockctl init'; if the cluster had data, check the volumes or restore a backup instead";

    // The Helm chart always sets `no-bootstrap`.
    deployment.0.extra_arguments[0].push("--no-bootstrap=false".into());
    for id in 1..=3 {
        deployment.0.spawn(id);
    }
    until_all_report(advice);
    until("the log has the advice", || deployment.0.read_log(1).contains(advice));
    expect("run --connect-timeout=1s a -- true", 69, "'lockctl init'");
    for (code, problem) in [("", "is empty"), ("0123456789abcdef", "has no bootstrap-code")] {
        let file = deployment.0.dir.path().join("code");
        fs::write(&file, code).expect("written");
        expect(&format!("init {}", file.display()), 2, problem);
    }
    expect("init", 0, "3 of 3 members in sync");
    expect("init", 0, "the cluster already exists");
    expect("run a -- true", 0, "");

    for id in 1..=3 {
        deployment.kill_and_wipe(id);
    }
    for id in 1..=3 {
        deployment.0.spawn(id);
    }
    until_all_report(advice);

    deployment.0.kill(3);
    deployment.0.extra_arguments[2].push("--no-bootstrap".into());
    deployment.0.spawn(3);
    expect("init", 2, "member 3: no-bootstrap prevents creating a cluster");
    expect("members wait --timeout=1s", 69, "the cluster has not formed yet");
}

#[test]
fn an_init_with_a_missing_member_or_another_code_changes_nothing() {
    let mut deployment = Deployment::new();
    for id in 1..=2 {
        deployment.start(id);
    }
    deployment.expect("init bootstrap-code --timeout 1s", 69, &deployment.0.endpoints[2].to_string());
    deployment.expect("init bootstrap-code --timeout 1s", 69, "run this command again");
    deployment.expect("init bootstrap-code --timeout 8s", 69, "waiting up to 8");
    deployment.start(3);
    fs::write(deployment.path("other"), "0123456789abcdef\n").expect("written");
    deployment.expect("init other", 2, "a different bootstrap-code");
    deployment.expect("init", 2, "pass the file with that code");
    deployment.wait_until_all_ask_for_init();
    deployment.expect("init bootstrap-code", 0, "3 of 3 members in sync");
    deployment.expect("init other", 2, "a different bootstrap-code");
    deployment.expect("init ca/ca.key", 2, "a different bootstrap-code");
    assert!(deployment.path("other").exists() && deployment.path("ca/ca.key").exists());
}

#[test]
fn the_consent_from_a_failed_init_expires() {
    let mut deployment = Deployment::new();
    for id in 1..=3 {
        deployment.start(id);
    }
    deployment.wait_until_all_ask_for_init();
    let endpoints = &deployment.0.endpoints;
    for some in [format!("{},{}", endpoints[0], endpoints[1]), endpoints[2].to_string()] {
        deployment.expect(&format!("init bootstrap-code --timeout 2s --endpoints {some}"), 69, "not formed yet");
        deployment.wait_until_all_ask_for_init();
    }
    deployment.expect("init bootstrap-code", 0, "if interrupted, run this command again");
}

#[test]
fn each_step_of_moving_a_prefix_reports_what_could_cause_a_second_holder_or_run() {
    let mut old = Deployment::new();
    let new = Server::start_members(1);
    new.text(&["run", "c/early", "--", "true"]);
    let set_rules = |old: &Deployment, id, prefix| {
        let rule = |rest| format!("[[rule]]\nclient = 'operator'\n{rest}\n");
        let text = rule("may = ['list', 'members', 'promote']".into())
            + &rule(format!("may = ['acquire']\nprefix = '{prefix}'"));
        fs::write(old.path(&format!("rules-{id}")), text).expect("written");
    };
    for id in 1..=3 {
        set_rules(&old, id, "a/");
        let setting = format!("access-rules = '{}'\n", old.path(&format!("rules-{id}")).display());
        fs::write(old.config(id), fs::read_to_string(old.config(id)).expect("read") + &setting).expect("written");
        old.start(id);
    }
    old.expect("init bootstrap-code", 0, "in sync");
    old.expect("run --once-per 365d a/report -- true", 0, "");
    let mut holder = old.command("run --lease 1m a/held -- cat");
    let mut holder = Process(holder.stdin(Stdio::piped()).spawn().expect("it starts"));
    until("it holds the lock", || old.lockctl("locks a/").1.contains("a/held"));

    for id in 1..=2 {
        set_rules(&old, id, "b/");
    }
    until("the status warns", || old.lockctl("status").1.contains("access rules differ"));
    until("the forgotten member grants the prefix", || {
        old.lockctl("members promote 3").0 == 0 && old.lockctl("run a/other -- true").0 == 0
    });
    set_rules(&old, 3, "b/");
    until("all members deny it", || !old.lockctl("status").1.contains("access rules"));
    until("the primary refuses it", || old.lockctl("run a/other -- true").0 == 77);

    old.expect("locks a/", 0, "a/held");
    drop(holder.0.stdin.take());
    until("the holder has stopped", || !old.lockctl("locks a/").1.contains("a/held"));
    old.expect("marks a/", 0, "a/report");

    let token = |text: &str| text.split_whitespace().next().and_then(|word| word.parse::<u64>().ok()).expect(text);
    let last = token(&old.lockctl("run b/probe -- printenv LOCK_TOKEN").1);
    until("the new cluster has a greater token", || {
        token(&new.text(&["run", "c/probe", "--", "printenv", "LOCK_TOKEN"])) > last
    });
}

#[test]
fn the_status_names_the_members_that_can_create_a_cluster_by_themselves() {
    let mut server = Server::start_members(3);
    server.text(&["members", "wait"]);
    server.kill(1);
    server.cluster.extra_arguments[1].push("--auto-init=false".into());
    server.restart(1);
    server.text(&["members", "wait"]);
    until("all members answer", || server.json(&["status"])["may_bootstrap"] == serde_json::json!([1, 3]));
    until("the text says it", || server.text(&["status"]).contains("members 1, 3 could create an empty cluster"));
}

#[test]
fn one_server_grows_to_three_while_a_client_with_one_variable_keeps_its_lock() {
    let mut deployment = Deployment(Launcher::stopped(3));
    deployment.setup(1, &["--client", "nightly", "--name", "shop"]);
    deployment.start(1);
    deployment.expect("init bootstrap-code", 0, "1 of 1 members in sync");
    let mut holder = lockctl("", &["run", "--lease", "1m", "--name", "alice", "held", "--", "cat"]);
    holder.env("LOCK_CREDENTIALS", fs::read_to_string(deployment.path("nightly/credentials")).expect("read"));
    let mut holder = Process(holder.stdin(Stdio::piped()).spawn().expect("it starts"));
    until("it holds the lock", || deployment.lockctl("locks").1.contains("held"));

    let mut denied = lockctl("", &["members", "add", "2", &deployment.0.endpoints[1].to_string()]);
    denied.env("LOCK_CREDENTIALS", fs::read_to_string(deployment.path("nightly/credentials")).expect("read"));
    let denied = denied.output().expect("it runs");
    let text = String::from_utf8_lossy(&denied.stderr);
    assert!(denied.status.code() == Some(77) && text.contains("is from LOCK_CREDENTIALS"), "{text}");

    let mut named = deployment.command("--config operator/lockctl.toml locks");
    assert!(named.env("LOCK_CREDENTIALS", "of another cluster").output().expect("it runs").status.success());

    deployment.setup(3, &[]);
    for id in [2, 3] {
        deployment.expect(&format!("members add {id} {}", deployment.0.endpoints[id - 1]), 0, "was added");
        deployment.start(id);
        deployment.expect(&format!("members wait {id}"), 0, "serving");
    }
    deployment.expect(&format!("members replace 3 {}", deployment.0.endpoints[2]), 0, "nothing changed");
    deployment.expect("members promote 3", 0, "member 3 is now the primary");
    drop(holder.0.stdin.take());
    assert_eq!(exit_of(&mut holder.0), Some(0));
}

#[test]
fn the_history_and_the_log_show_a_clients_certificate() {
    let mut deployment = Deployment(Launcher::stopped(1));
    deployment.setup(1, &["--client", "nightly"]);
    let rules = "[[rule]]\nclient = 'nightly'\nmay = ['acquire']\nprefix = 'a/'\n\
                 [[rule]]\nclient = 'operator'\nmay = ['list', 'members', 'backup']\n";
    deployment.set_rules(1, rules);
    deployment.0.environment.push(("RUST_LOG".into(), String::new()));
    deployment.start(1);
    deployment.expect("init bootstrap-code", 0, "in sync");
    until("the history has a hold", || {
        deployment.expect("--credentials nightly/credentials --name alice run a/job -- sleep 2", 0, "");
        deployment.lockctl("history --json").1.contains(r#""released""#)
    });
    deployment.expect("history --wide", 0, " nightly ");
    deployment.expect("history --json", 0, "nightly");
    for _ in 0..3 {
        deployment.expect("--credentials nightly/credentials run b/job -- true", 77, "no access rule");
    }
    deployment.expect("snapshot save saved", 0, "saved");
    let lines =
        |text| deployment.0.read_log(1).lines().filter(|line| line.contains(text)).collect::<Vec<_>>().join("\n");
    until("the backup is logged", || lines("is saving a backup").contains("operator"));
    let refused = lines("a client was refused");
    assert!(refused.contains("nightly") && (1..3).contains(&refused.lines().count()), "{refused}");
}

#[test]
fn a_member_without_the_rules_file_of_the_others_cannot_take_part_in_a_new_cluster() {
    let mut deployment = Deployment::new();
    deployment.set_rules(1, "[[rule]]\nclient = 'operator'\nmay = ['list', 'members']\n");
    deployment.start(1);
    until("member 1 answers", || deployment.lockctl("status").1.contains("member 1: the data directory is new"));
    deployment.start(2);
    deployment.expect_exit_for_missing_rules(2);
}

#[test]
fn a_new_member_without_the_rules_file_does_not_join_and_an_old_one_causes_a_warning() {
    let mut deployment = Deployment(Launcher::stopped(2));
    deployment.setup(1, &[]);
    let rules = "[[rule]]\nclient = 'operator'\nmay = ['list', 'members']\n";
    deployment.set_rules(1, rules);
    deployment.start(1);
    deployment.expect("init bootstrap-code", 0, "in sync");
    deployment.setup(2, &[]);
    deployment.expect(&format!("members add 2 {}", deployment.0.endpoints[1]), 0, "was added");
    deployment.start(2);
    deployment.expect_exit_for_missing_rules(2);

    let without_rules = fs::read(deployment.config(2)).expect("read");
    deployment.set_rules(2, rules);
    deployment.start(2);
    deployment.expect("members wait 2", 0, "2 of 2 members in sync");

    // A member that has joined starts without the file, so that a rolling restart can remove the rules.
    deployment.0.kill(2);
    fs::write(deployment.config(2), without_rules).expect("written");
    deployment.start(2);
    // On a busy machine, the warning can say that a member did not report its rules.
    until("the wait names the member", || deployment.lockctl("members wait 2").1.contains("none on member 2"));

    deployment.0.kill(2);
    deployment.set_rules(2, rules);
    deployment.start(2);
    until("the warning ends", || matches!(deployment.lockctl("members wait"), (0, said) if !said.contains("warning")));
}

#[test]
fn a_preferred_member_becomes_the_primary_and_lists_that_differ_are_reported() {
    let mut deployment = Deployment(Launcher::stopped(3));
    deployment.setup(3, &["--preferred-primaries", "3"]);
    for id in 1..=3 {
        deployment.start(id);
    }
    deployment.expect("init bootstrap-code", 0, "in sync");
    // On a busy machine, this can take a second attempt.
    block_until(5 * TIMEOUT, "member 3 is the primary", || deployment.lockctl("status").1.contains("primary 3,"));
    assert!((1..=2).any(|id| deployment.0.read_log(id).contains("the setting preferred-primaries is [3]")));

    deployment.0.kill(2);
    let text = fs::read_to_string(deployment.config(2)).expect("read");
    fs::write(deployment.config(2), text.replace("primaries = [3]", "primaries = '3, 7'")).expect("written");
    deployment.start(2);
    until("the status warns", || {
        let said = deployment.lockctl("status").1;
        said.contains("[3, 7] on member 2; [3] on member 1, member 3")
            && said.contains("member 7, which is not a replica")
    });
}

#[test]
fn a_list_of_removals_that_would_fail_halfway_removes_no_member() {
    let mut cluster = Launcher::stopped(5);
    cluster.witnesses.insert(5);
    for id in 1..=5 {
        cluster.spawn(id);
    }
    let endpoint = cluster.endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let mut server = Server { endpoint, cluster };
    let assert_refused = |server: &Server, ids: &[&str], reason: &str| {
        let (exit, stdout, stderr) = crate::program::output(&server.endpoint, &[&["members", "remove"], ids].concat());
        assert!(exit == 2 && stdout.is_empty() && stderr.contains(reason), "{ids:?}: {exit}: {stdout}{stderr}");
    };
    server.text(&["members", "wait"]);
    server.text(&["members", "promote", "1"]);
    assert_refused(&server, &["5", "4", "3", "2", "1"], "no member would be left");
    assert_refused(&server, &["2", "3", "4"], "witnesses would no longer be a minority");
    server.cluster.kill(4);
    assert_refused(&server, &["5", "3", "2", "4"], "only 1 of 2 members would be up");
    let said = server.text(&["members", "remove", "4", "5"]);
    assert!(said.contains("member 5 was removed") && said.contains("update 'cluster'"), "{said}");
}
