//! Tests with a cluster that only accepts TLS, and with the configuration file that makes this easy.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use test_cluster::Launcher;

use crate::program::{NO_SERVER, lockctl, output, until};
use crate::server::ThisProgram;

/// Starts a single-member cluster. Its directory contains `ca.pem`, plus `me.pem` and `me.key` for a client. The
/// certificate named by `expiring` is valid for ten more days.
fn start(expiring: &str) -> Launcher<ThisProgram> {
    start_with_rules(expiring, None)
}

pub(crate) fn start_with_rules(expiring: &str, rules: Option<&str>) -> Launcher<ThisProgram> {
    let mut cluster = Launcher::<ThisProgram>::stopped(1);
    let file = |name: &str| cluster.dir.path().join(name).display().to_string();
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.distinguished_name.push(DnType::CommonName, "authority");
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate().expect("a key")).expect("a CA");
    fs::write(file("ca.pem"), authority.pem()).expect("written");
    let names = [wire::member_name(1, "plumeria"), wire::any_member_name("plumeria")];
    let member = CertificateParams::new(names).expect("valid names");
    for (name, mut parameters) in
        [("member", member), ("me", CertificateParams::new(["me".to_owned()]).expect("a name"))]
    {
        if name == expiring {
            parameters.not_after = (SystemTime::now() + Duration::from_secs(10 * 24 * 3600)).into();
        }
        let key = KeyPair::generate().expect("a key");
        let certificate = parameters.signed_by(&key, &authority).expect("signed");
        fs::write(file(&format!("{name}.pem")), certificate.pem()).expect("written");
        fs::write(file(&format!("{name}.key")), key.serialize_pem()).expect("written");
    }
    let flags = [("cert", "member.pem"), ("key", "member.key"), ("ca", "ca.pem")];
    cluster.extra_arguments[0] = flags.map(|(flag, name)| format!("--tls-{flag}={}", file(name))).into();
    if let Some(rules) = rules {
        fs::write(file("rules.toml"), rules).expect("written");
        cluster.extra_arguments[0].push(format!("--access-rules={}", file("rules.toml")));
    }
    cluster.spawn(1);
    let text = format!(
        "endpoints = [\"{}\"]\ntls-cert = '../me.pem'\ntls-key = '../me.key'\ntls-ca = '../ca.pem'\n",
        cluster.endpoints[0]
    );
    fs::create_dir(cluster.dir.path().join("plumeria")).expect("made");
    fs::write(cluster.dir.path().join("plumeria/lockctl.toml"), text).expect("written");
    until("the cluster serves", || status_and_output(&mut configured(cluster.dir.path(), &["status"])).0 == Some(0));
    cluster
}

/// A `lockctl` command for a user whose configuration is in this directory.
pub(crate) fn configured(dir: &Path, arguments: &[&str]) -> Command {
    let mut command = lockctl("", arguments);
    command.env_remove("LOCK_CONFIG").env("XDG_CONFIG_HOME", dir);
    command
}

fn status_and_output(command: &mut Command) -> (Option<i32>, String) {
    let output = command.output().expect("it runs");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn the_users_config_file_is_enough_and_variables_and_flags_take_precedence() {
    let cluster = start("");
    let dir = cluster.dir.path();
    let endpoint = cluster.endpoints[0].to_string();
    assert_eq!(
        status_and_output(&mut configured(dir, &["run", "a", "--", "echo", "done"])),
        (Some(0), "done\n".to_owned())
    );
    let (exit, text) = status_and_output(configured(dir, &["status"]).env("LOCK_ENDPOINTS", NO_SERVER));
    assert!(exit == Some(69) && text.contains(NO_SERVER), "{text}");
    assert_eq!(
        status_and_output(configured(dir, &["status", "--endpoints", &endpoint]).env("LOCK_ENDPOINTS", NO_SERVER)).0,
        Some(0)
    );
    let (exit, text) =
        status_and_output(configured(dir, &["status", "--endpoints", &endpoint]).env("LOCK_CONFIG", dir.join("none")));
    assert!(exit == Some(2) && text.contains("none: there is no such file"), "{text}");
}

#[test]
fn the_history_needs_a_certificate_that_may_list_the_names() {
    let cluster = start_with_rules("", Some("[[rule]]\nclient = 'me'\nmay = ['list']\nprefix = 'ours/'\n"));
    for (prefix, expected) in [("ours/", 0), ("ours", 77), ("", 77)] {
        let (exit, text) = status_and_output(&mut configured(cluster.dir.path(), &["history", prefix]));
        assert_eq!(exit, Some(expected), "{text}");
    }
    let (exit, _, stderr) = output(&cluster.endpoints[0].to_string(), &["history"]);
    assert!(exit == 69 && stderr.contains("set LOCK_TLS_CERT"), "{stderr}");
}

#[test]
fn a_tls_connection_error_is_short_and_names_the_variables() {
    let cluster = start("");
    let endpoint = cluster.endpoints[0].to_string();
    for command in [
        &["status"][..],
        &["locks"],
        &["run", "a", "--", "true"],
        &["members", "promote", "1"],
        &["snapshot", "save", "-"],
    ] {
        let (exit, _, stderr) = output(&endpoint, &[&["--connect-timeout", "200ms"], command].concat());
        assert!(exit == 69 && stderr.contains("set LOCK_TLS_CERT") && stderr.len() < 130, "{stderr}");
    }
    let (exit, text) = status_and_output(&mut configured(cluster.dir.path(), &["status", "--tls-cluster", "other"]));
    assert!(exit == Some(69) && text.contains("LOCK_TLS_CLUSTER") && !text.contains("cluster is running"), "{text}");
}

#[test]
fn a_client_limited_to_one_prefix_can_run_jobs_and_use_why_only_there() {
    let cluster = start_with_rules("", Some("[[rule]]\nclient = 'me'\nprefix = 'team/'\nmay = ['acquire', 'list']"));
    for (line, status, expected) in [
        ("run --limit 2 team/s -- echo ran", 0, "ran"),
        ("run --once-per 1d team/job -- echo ran", 0, "ran"),
        ("inspect team/job", 0, "mark of team/job"),
        ("why team/s", 0, "may not be shown; pass a --prefix"),
        ("why --prefix team/", 0, "no clients are waiting"),
        ("deadlocks team/", 0, "no deadlocks found"),
        ("why --prefix team/ other", 2, "does not start with"),
        ("why other", 77, "no access rule allows"),
        ("run --limit 2 other -- echo ran", 77, "no access rule allows"),
        ("run --once-per 1d other -- echo ran", 77, "no access rule allows"),
        ("delete-mark team/job", 77, "no access rule allows"),
    ] {
        let (exit, text) = status_and_output(&mut configured(cluster.dir.path(), &line.split(' ').collect::<Vec<_>>()));
        assert!(exit == Some(status) && text.contains(expected), "{line}: {exit:?} {text}");
    }
}

#[test]
fn a_client_that_may_not_list_is_quiet_only_about_a_run_of_its_own_period() {
    let cluster = start_with_rules("", Some("[[rule]]\nclient = 'me'\nprefix = ''\nmay = ['acquire']"));
    let job = |schedule| ["run", "--quiet", "--retry-failed", "--time-zone=UTC", "--schedule", schedule, "job", "--"];
    let during_a_run = |schedule| {
        let other_host = ["env", "-u", "LOCKCTL_HELD", env!("CARGO_BIN_EXE_lockctl")];
        // In the year after a leap day, the two schedules overlap, which gives status 78.
        let fail_afterwards = ["sh", "-c", "\"$@\" false; case $? in 0|78) exit 9; esac", "sh"];
        let line = [&job("0 0 29 2 *")[..], &fail_afterwards, &other_host, &job(schedule)].concat();
        status_and_output(&mut configured(cluster.dir.path(), &line))
    };
    assert_eq!(during_a_run("0 0 29 2 *"), (Some(9), String::new()));
    let (exit, text) = during_a_run("@daily");
    assert!(exit == Some(9) && text.contains("a run is still active: another client started it"), "{text}");
}

/// Checks that `status` warns about this certificate and no other.
fn status_warns(expiring: &str, owner: &str) {
    let cluster = start(expiring);
    for arguments in [&["status"][..], &["status", "--json"]] {
        let (exit, text) = status_and_output(&mut configured(cluster.dir.path(), arguments));
        assert!(exit == Some(0) && text.contains(&format!("the certificate of {owner} expires at 2")), "{text}");
        assert_eq!(text.matches("the certificate of").count(), 1, "{text}");
    }
}

#[test]
fn status_warns_if_its_own_certificate_expires_soon() {
    status_warns("me", "this client");
}

#[test]
fn status_warns_if_the_certificate_of_a_member_expires_soon() {
    status_warns("member", "member 1");
}

#[test]
fn an_operator_whose_own_quota_is_used_up_sees_that_and_ends_the_sessions_of_the_identity() {
    let rules = "[[rule]]\nclient = 'me'\nmay = ['acquire', 'list', 'force-release']\nquota = { sessions = 1 }";
    let cluster = start_with_rules("", Some(rules));
    let command = |line: &str| configured(cluster.dir.path(), &line.split(' ').collect::<Vec<_>>());
    let mut holder = crate::http::caller::Process(command("run --lease 5s a -- sleep 60").spawn().expect("it starts"));
    until("it holds the lock", || status_and_output(&mut command("sessions")).1.ends_with("  me\n"));
    for (line, status, expected) in [
        ("run b -- true", 69, "quota"),
        ("usage", 0, " 1/1 "),
        ("__complete -- lockctl end-session --identity m", 0, "me\t"),
        ("end-session --identity m", 1, "has no active sessions"),
        ("end-session --identity me", 0, "stay held until the lease expires"),
    ] {
        let (exit, text) = status_and_output(&mut command(line));
        assert!(exit == Some(status) && text.contains(expected), "{line}: {exit:?} {text}");
    }
    assert_eq!(crate::program::exit_of(&mut holder.0), Some(76));
}

#[test]
fn a_client_limited_to_one_prefix_sees_its_own_usage_and_ends_no_sessions_outside_it() {
    let cluster =
        start_with_rules("", Some("[[rule]]\nclient = 'me'\nprefix = 'team/'\nmay = ['list', 'force-release']"));
    for (line, status) in
        [("usage", 0), ("end-session 1", 77), ("delete-mark --prefix t", 77), ("delete-mark --prefix team/", 1)]
    {
        let (exit, text) = status_and_output(&mut configured(cluster.dir.path(), &line.split(' ').collect::<Vec<_>>()));
        assert_eq!(exit, Some(status), "{line}: {text}");
    }
}

#[test]
fn a_run_that_loses_its_lock_after_a_ca_change_reports_the_tls_failure() {
    let mut cluster = start("");
    let other = start("");
    let started = cluster.dir.path().join("started");
    let job = format!("touch {}; sleep 600", started.display());
    let mut command = configured(cluster.dir.path(), &["run", "--lease=8s", "a", "--", "sh", "-c", &job]);
    let run = std::thread::spawn(move || status_and_output(&mut command));
    until("the command runs", || started.exists());
    cluster.kill(1);
    cluster.extra_arguments[0] = other.extra_arguments[0].clone();
    cluster.spawn(1);
    let (exit, text) = run.join().expect("it ends");
    let refusal = format!("last rejection: {}: ", cluster.endpoints[0]);
    assert!(exit == Some(76) && text.contains(&refusal) && text.contains("--outage-grace"), "{exit:?} {text}");
}

#[test]
fn a_run_warns_if_its_certificate_expires_soon() {
    let cluster = start("me");
    let (exit, text) = status_and_output(&mut configured(cluster.dir.path(), &["run", "--quiet", "a", "--", "true"]));
    assert!(exit == Some(0) && text.matches("the certificate of this client expires at 2").count() == 1, "{text}");
}

#[test]
fn any_certificate_is_packed_into_a_line_and_no_flag_accepts_a_private_key() {
    let cluster = start("");
    let dir = cluster.dir.path();
    let read = |name| fs::read_to_string(dir.join(name)).expect("read");
    fs::write(dir.join("with-key.pem"), read("member.key") + &read("ca.pem")).expect("written");
    let pack = |flag| status_and_output(configured(dir, &["credentials", flag]).current_dir(dir));
    let (_, line) = pack("--tls-ca=with-key.pem");
    assert_eq!(line.parse::<wire::credentials::Credentials>().expect("a line").authority, read("ca.pem"));
    let run = ["run", "a", "--", "true"];
    assert_eq!(status_and_output(lockctl("", &run).env("LOCK_CREDENTIALS", &line)), (Some(0), String::new()));
    for command in [&run[..], &["release", "--pid", "1", "a"]] {
        let (exit, text) = status_and_output(&mut lockctl("", &[&["--credentials", &line], command].concat()));
        assert!(exit == Some(2) && text.contains("LOCK_CREDENTIALS") && !text.contains(&line[10..30]), "{text}");
    }
    let (exit, text) =
        status_and_output(&mut lockctl("", &["--credentials", "LOCK_CREDENTIALS=plc1_SECRET", "status"]));
    assert!(exit == Some(2) && text.contains("must be a path") && !text.contains("SECRET"), "{text}");
    let key = read("member.key");
    let secret = key.lines().nth(1).expect("a line of base64");
    for flag in ["--credentials", "--tls-key", "--tls-cert", "--tls-ca", "--config"] {
        let (exit, text) =
            status_and_output(&mut configured(dir, &[&[format!("{flag}={key}").as_str()], &run[..]].concat()));
        assert!(exit == Some(2) && !text.contains(secret), "{flag}: {text}");
    }
    let (exit, text) = pack("--tls-key=member.key");
    assert!(exit == Some(2) && text.contains("this is not the private key"), "{text}");
    assert_eq!(output(NO_SERVER, &["credentials"]).0, 2);
}
