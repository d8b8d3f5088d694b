//! Tests for what the clients from `lock-server setup` may do, with the built-in rules and with a rules file.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use test_cluster::{Launcher, Program};

use crate::program::{lockctl, until};
use crate::server::ThisProgram;

/// A running single-member cluster, with the clients `operator`, `nightly` and `shop`.
pub(crate) struct Site(Launcher<ThisProgram>);

impl Site {
    pub(crate) fn start(rules: Option<&str>) -> Site {
        let mut site = Site(Launcher::stopped(1));
        let dir = site.path("").display().to_string();
        let members = format!("1={}", site.0.endpoints[0]);
        let setup = ["setup", &dir, "--cluster", &members, "--client=nightly", "--client=shop"].map(str::to_owned);
        assert!(ThisProgram.command(0, &setup).stdout(Stdio::null()).status().expect("it runs").success());

        let files = [("cert", "member-1.crt"), ("key", "member-1.key"), ("ca", "ca.crt")];
        site.0.extra_arguments[0].extend(files.map(|(flag, file)| format!("--tls-{flag}={dir}/member-1/tls/{file}")));
        if let Some(rules) = rules {
            fs::write(site.path("rules.toml"), rules).expect("written");
            site.0.extra_arguments[0].push(format!("--access-rules={dir}/rules.toml"));
        }
        site.0.spawn(1);
        until("the cluster serves", || site.run("operator", "status").0 == 0);
        site
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.dir.path().join("locks").join(name)
    }

    /// A `lockctl` command that uses the configuration in this client's or member's directory.
    pub(crate) fn command(&self, client: &str, line: &str) -> Command {
        let mut command = lockctl("", &line.split(' ').collect::<Vec<_>>());
        command.current_dir(self.path("")).env("LOCK_CONFIG", format!("{client}/lockctl.toml"));
        command
    }

    /// Returns the exit code and all output, joined into one line.
    fn run(&self, client: &str, line: &str) -> (i32, String) {
        let ended = self.command(client, line).output().expect("it runs");
        let text = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
        (ended.status.code().expect("no signal"), text.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    #[track_caller]
    pub(crate) fn expect(&self, client: &str, line: &str, exit: i32, text: &str) {
        let (found, said) = self.run(client, line);
        assert!(found == exit && said.contains(text), "{client}: {line}: {found}: {said}");
    }

    #[track_caller]
    pub(crate) fn json(&self, client: &str, line: &str) -> serde_json::Value {
        let ended = self.command(client, &format!("{line} --json")).output().expect("it runs");
        assert!(ended.status.success(), "{client}: {line}: {}", String::from_utf8_lossy(&ended.stderr));
        serde_json::from_slice(&ended.stdout).expect("JSON")
    }
}

pub(crate) const REMEDY: &str = "use the credentials of the client 'operator', or allow it in an access-rules file";

#[test]
fn without_a_rules_file_only_the_operator_and_the_members_manage_the_cluster() {
    let site = Site::start(None);
    let freeze = site.json("shop", "reserve deploy --as ann --forever");
    let force = format!("force-release deploy --token {}", freeze["token"]);
    site.expect("nightly", "run --once-per 366d job -- true", 0, "");
    for line in [
        &force,
        &format!("end-session {}", freeze["id"]),
        "delete-mark job",
        "delete-mark --prefix j",
        "snapshot save stolen",
        "members add 2 127.0.0.1:1",
        "upgrade --yes",
    ] {
        site.expect("nightly", line, 77, REMEDY);
    }
    assert!(!site.path("stolen").exists());

    site.expect("member-1", "snapshot save hourly", 0, "cluster plumeria");
    site.expect("operator", "snapshot save saved", 0, "cluster plumeria");
    site.expect("operator", "delete-mark job", 0, "job");
    site.expect("operator", "upgrade --yes", 0, "");
    site.expect("operator", &force, 0, "revoked from");
}

#[test]
fn without_a_rules_file_every_client_uses_and_lists_everything() {
    let site = Site::start(None);
    for client in ["nightly", "operator"] {
        for line in [
            "run a -- true",
            "run --limit 2 s -- true",
            "reserve staging --as ann --for 1h",
            "run --as ann staging -- true",
            "reservations",
            "unreserve staging --as ann",
            "locks",
            "sessions",
            "history",
            "deadlocks",
            "members wait",
        ] {
            site.expect(client, line, 0, "");
        }
    }
    assert!(!site.run("nightly", "status").1.contains("warning"));
}

#[test]
fn without_a_rules_file_a_client_takes_over_only_the_reservations_of_its_identity() {
    let site = Site::start(None);
    site.expect("shop", "reserve deploy --as ann --forever --take-over", 0, "reserved by ann");
    site.expect("shop", "reserve deploy --as bob --forever --take-over", 0, "reserved by bob");
    site.expect("nightly", "reserve deploy --as bob --forever --take-over", 77, REMEDY);
    site.expect("nightly", "reserve deploy --as eve --forever --take-over --now", 77, "belongs to the identity 'shop'");
    assert_eq!(site.json("nightly", "reservations")[0]["identity"], "shop");
    site.expect("operator", "reserve deploy --as boss --forever --take-over", 0, "reserved by boss");
}

#[test]
fn end_session_frees_no_parked_lock_that_its_caller_may_not_list() {
    let rules =
        "rule = [{ client = 'shop', may = ['acquire', 'list'] }, { client = 'operator', may = ['force-release'] }]";
    let site = Site::start(Some(rules));
    site.expect("shop", "run --transfer ticket --within 10m parked -- true", 0, "");
    let session = &site.json("shop", "inspect parked")["parked"]["session"];

    site.expect("operator", &format!("end-session {session}"), 77, "pass --parked");
    site.expect("shop", "run --try parked -- true", 75, "");
    site.expect("operator", &format!("end-session --parked {session}"), 0, "ended session");
    site.expect("shop", "run --wait 20s parked -- true", 0, "");
}
