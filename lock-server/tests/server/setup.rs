//! `lock-server setup`. The `lockctl init` tests start members from its directories.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::cluster::{directory, output};

const THREE: &str = "1=10.0.0.1:7101,2=db2.example:7101,3=[fd00::3]:7101/witness";

/// Returns whether it succeeded, and everything it printed.
fn setup(dir: &Path, flags: &str) -> (bool, String) {
    let dir = dir.display().to_string();
    let ended = output(&["setup", &dir].into_iter().chain(flags.split(' ')).collect::<Vec<_>>());
    (ended.status.success(), String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned())
}

/// What `check-config` says about a member's directory when it stands in for /etc/plumeria.
fn check_config(dir: &Path) -> String {
    let text = fs::read_to_string(dir.join("plumeria.toml")).expect("read");
    let file = dir.join("checked.toml");
    let here = dir.display().to_string();
    fs::write(&file, text.replace("/etc/plumeria", &here).replace("/var/lib", &here)).expect("written");
    let ended = output(&["check-config", &file.display().to_string()]);
    assert!(ended.status.success(), "{ended:?}");
    String::from_utf8_lossy(&ended.stdout).into_owned()
}

#[test]
fn each_directory_is_valid_and_private_and_a_later_member_never_creates_a_cluster() {
    let parent = directory();
    let dir = parent.path().join("locks");
    let (is_ok, text) = setup(&dir, &format!("--cluster {THREE} --name orders --client nightly"));
    assert!(is_ok && text.contains("lockctl init"), "{text}");
    for (id, metrics) in [(1, "10.0.0.1:7111"), (2, "db2.example:7111"), (3, "[fd00::3]:7111")] {
        let text = check_config(&dir.join(format!("member-{id}")));
        for expected in [&format!("member {id} of cluster 'orders'"), THREE, metrics, "with TLS", "by lockctl init"] {
            assert!(text.contains(expected), "{text}");
        }
    }
    for secret in ["ca", "ca/ca.key", "member-1", "member-1/tls/member-1.key", "operator/tls/operator.key"] {
        assert_eq!(fs::metadata(dir.join(secret)).expect(secret).permissions().mode() & 0o077, 0, "{secret}");
    }

    let kept = ["ca/ca.key", "member-1/plumeria.toml", "member-1/tls/member-1.key"];
    let read = || kept.map(|file| fs::read(dir.join(file)).expect(file));
    let before = read();
    fs::remove_file(dir.join("bootstrap-code")).expect("removed, as lockctl init does");
    let (is_ok, text) = setup(&dir, &format!("--cluster {THREE},4=10.0.0.4:7101 --name orders --client shop"));
    assert!(
        is_ok && text.contains("member-1: already exists and was not changed") && !text.contains("lockctl init"),
        "{text}"
    );
    assert_eq!(read(), before);
    assert!(check_config(&dir.join("member-4")).contains("bootstrap   forbidden"));
    assert!(dir.join("shop/lockctl.toml").exists() && !dir.join("bootstrap-code").exists());

    fs::remove_dir_all(dir.join("member-1")).expect("removed for a renewal");
    let (is_ok, text) = setup(&dir, &format!("--cluster {THREE} --name plumeria"));
    assert!(!is_ok && text.contains("is for the cluster 'orders'") && !dir.join("member-1").exists(), "{text}");
    let (is_ok, text) = setup(&dir, &format!("--cluster {THREE}"));
    assert!(is_ok && check_config(&dir.join("member-1")).contains("member 1 of cluster 'orders'"), "{text}");

    fs::rename(dir.join("ca"), parent.path().join("safe")).expect("moved");
    let (is_ok, text) = setup(&dir, &format!("--cluster {THREE}"));
    assert!(!is_ok && text.contains("has no CA; restore") && !dir.join("bootstrap-code").exists(), "{text}");
}

#[test]
fn setup_reports_the_settings_that_an_existing_directory_lacks() {
    let parent = directory();
    let dir = parent.path().join("locks");
    let first = format!("--cluster {THREE} --client shop");
    let second = format!("{first} --address locks.example:7121 --preferred-primaries 1");
    assert!(setup(&dir, &first).0);
    assert!(!setup(&dir, &first).1.contains("lacks"));
    let (is_ok, text) = setup(&dir, &second);
    assert!(is_ok, "{text}");
    for expected in [
        r#"member-2: already exists and was not changed, so it lacks preferred-primaries = [1] and forward-listen = "db2.example:7121";"#,
        r#"shop: already exists and was not changed, so it lacks endpoints = "locks.example:7121";"#,
    ] {
        assert!(text.contains(expected), "{text}");
    }

    let dir = parent.path().join("others");
    assert!(setup(&dir, &second).0);
    assert!(!setup(&dir, &second).1.contains("lacks"));
}

#[test]
fn setup_reports_an_existing_directory_whose_member_has_a_different_address() {
    let parent = directory();
    let dir = parent.path().join("locks");
    assert!(setup(&dir, &format!("--cluster {THREE}")).0);
    let (is_ok, text) = setup(&dir, &format!("--cluster {}", THREE.replace("db2", "db9")));
    let expected = "member-2: already exists, but it is for db2.example:7101, not db9.example:7101; delete it";
    assert!(is_ok && text.contains(expected) && text.matches("but it is for").count() == 1, "{text}");
}

#[test]
fn invalid_settings_are_rejected_before_any_file_is_written() {
    let parent = directory();
    for (flags, expected) in [
        ("--cluster 1=0.0.0.0:7101", "use the address of the member's host"),
        ("--cluster 1=unix:/run/a", "use HOST:PORT"),
        ("--cluster 1=a:65530", "choose a port from 1024"),
        ("--cluster 1=a:80", "choose a port from 1024"),
        ("--cluster 1=a:7101/witness", "must be fewer than half"),
        ("--cluster 1=a:7101 --name a\"b", "cannot be used in a certificate"),
        ("--cluster 1=a:7101 --client member-2", "reserved"),
        ("--cluster 1=a:7101 --client bootstrap-code", "reserved"),
    ] {
        let (is_ok, text) = setup(&parent.path().join("locks"), flags);
        assert!(!is_ok && text.contains(expected), "{flags}: {text}");
        assert_eq!(fs::read_dir(parent.path()).expect("listed").count(), 0, "{flags}");
    }
}

/// Runs a directory's script with `etc` in place of /etc/plumeria, and without users or services.
fn install(dir: &Path, etc: &Path) -> String {
    let script = fs::read_to_string(dir.join("install")).expect("read");
    assert!(script.contains("\nto=/etc/plumeria\n"), "the script would write to another directory");
    let script = script.replace("to=/etc/plumeria", "to=$1").replace("-g plumeria", "");
    let script = format!("id() {{ echo 0; }}; systemctl() {{ :; }}; exec 2>&1\n{script}");
    let ended = Command::new("sh").args(["-c", &script]).arg(dir.join("install")).arg(etc).output().expect("it runs");
    assert!(ended.status.success(), "{ended:?}");
    String::from_utf8_lossy(&ended.stdout).into_owned()
}

#[test]
fn install_suggests_starting_over_for_a_changed_member_list_only_before_the_cluster_exists() {
    let parent = directory();
    let dir = parent.path().join("locks");
    let renew = |list: &str| {
        assert!(setup(&dir, &format!("--cluster {list}")).0);
        let text = install(&dir.join("member-1"), Path::new("../../etc"));
        fs::remove_dir_all(dir.join("member-1")).expect("removed");
        text
    };
    assert_eq!(renew("1=10.0.0.1:7101"), "");
    assert!(renew(THREE).contains("another list of members"));
    fs::remove_file(dir.join("bootstrap-code")).expect("removed, as lockctl init does");
    let text = renew(THREE);
    assert!(!text.contains("remove") && text.contains(&format!("set cluster = \"{THREE}\"")), "{text}");
}

#[test]
fn later_directories_get_the_address_and_the_preferred_primaries_of_earlier_calls() {
    let parent = directory();
    let dir = parent.path().join("locks");
    let assert_member = |flags: &str, id: u64, preferred: &str| {
        let (is_ok, said) = setup(&dir, flags);
        assert!(is_ok, "{said}");
        let text = check_config(&dir.join(format!("member-{id}")));
        assert!(text.contains(":7121, to the primary") && text.contains(&format!("one of {preferred}")), "{text}");
        said
    };
    assert_member("--cluster 1=10.0.0.1:7101 --address first:7121 --preferred-primaries 1", 1, "[1]");
    fs::remove_dir_all(dir.join("member-1")).expect("removed for a renewal");
    let said = assert_member(&format!("--cluster {THREE} --client shop"), 2, "[1]");
    assert!(said.contains("shop: for a client of first:7121;"), "{said}");

    assert!(setup(&dir, &format!("--cluster {THREE} --address second:7121 --preferred-primaries 1,2")).0);
    assert!(!setup(&dir, &format!("--cluster {THREE} --address refused:7121 --preferred-primaries 9")).0);
    let said = assert_member("--cluster 2=db2.example:7101,4=d:7101 --client mail", 4, "[1, 2]");
    assert!(said.contains("mail: for a client of second:7121;"), "{said}");

    for file in ["ca/address", "ca/preferred-primaries"] {
        fs::remove_file(dir.join(file)).expect("removed, as in a directory of an earlier version");
    }
    assert_member("--cluster 4=d:7101,5=e:7101", 5, "[1, 2]");
}
