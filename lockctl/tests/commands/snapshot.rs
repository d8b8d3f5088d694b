//! Tests for `lockctl snapshot`: where a backup is written, and what is left untouched.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::{Command, Stdio};

use lock_protocol::BackupHeader;
use rustix::fs::{CWD, Mode, mkfifoat};

use crate::member;
use crate::member::{STATE, backup_header};

/// Returns the exit status and all of the output.
fn lockctl(endpoints: &str, arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_lockctl"));
    command.env("LOCK_ENDPOINTS", endpoints).env_remove("RUST_LOG").args(arguments).stdin(Stdio::null());
    let output = command.output().expect("it runs");
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(text).expect("text"))
}

fn files(dir: &Path) -> Vec<String> {
    let names = fs::read_dir(dir).expect("listed").map(|entry| entry.expect("an entry").file_name());
    names.map(|name| name.into_string().expect("text")).collect()
}

#[test]
fn a_backup_is_complete_private_and_can_be_described() {
    let members = member::start(2);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("backup");
    let at = file.display().to_string();
    let (exit, text) = lockctl(&members.addresses[1], &["snapshot", "save", &at]);
    assert!(exit == Some(0) && text.contains("cluster test") && text.contains("position 9, view 4"), "{text}");
    assert_eq!(lockctl("127.0.0.1:1", &["snapshot", "show", &at]), (exit, text), "no cluster is asked");
    let bytes = fs::read(&file).expect("it is there");
    assert_eq!(BackupHeader::read(&bytes), Ok((backup_header(), STATE)));
    assert_eq!(file.metadata().expect("it is there").permissions().mode() & 0o777, 0o600);
    assert_eq!(files(dir.path()), ["backup"], "nothing else is left");

    let (exit, text) = lockctl(&members.addresses[0], &["snapshot", "save", &at]);
    assert!(exit == Some(2) && text.contains("exists") && text.lines().count() == 1, "{text}");
    fs::write(&file, "old").expect("written");
    let (exit, text) = lockctl(&members.addresses[0], &["--json", "snapshot", "save", "--overwrite", &at]);
    assert!(exit == Some(0) && text.contains(r#""op":9,"state_bytes":16"#), "{text}");
    assert_eq!(fs::read(&file).expect("it is there"), bytes);
}

#[test]
fn overwrite_moves_aside_a_backup_of_another_cluster_or_a_later_state() {
    let members = member::start(2);
    for (old, expected) in [
        (BackupHeader { cluster: 8, op: 1, ..backup_header() }, Some("was a backup of another cluster")),
        (BackupHeader { view: 5, op: 1, ..backup_header() }, Some("was newer than this backup")),
        (BackupHeader { op: 8, ..backup_header() }, None),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("backup");
        let bytes = [&old.encode()[..], STATE].concat();
        fs::write(&file, &bytes).expect("written");
        let (exit, text) =
            lockctl(&members.addresses[0], &["snapshot", "save", "--overwrite", &file.display().to_string()]);
        assert!(exit == Some(0) && text.contains(expected.unwrap_or("log position 9")), "{text}");
        assert_eq!(BackupHeader::read(&fs::read(&file).expect("it is there")), Ok((backup_header(), STATE)));
        let others = files(dir.path()).into_iter().filter(|name| name != "backup");
        let kept: Vec<_> = others.map(|name| fs::read(dir.path().join(name)).expect("it is there")).collect();
        assert_eq!(kept, Vec::from_iter(expected.map(|_| bytes)));
    }
}

#[test]
fn overwrite_moves_aside_a_backup_in_a_newer_format() {
    let members = member::start(2);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("backup");
    fs::write(&file, b"PLUMBAK\x03").expect("written");
    let (exit, text) =
        lockctl(&members.addresses[0], &["snapshot", "save", "--overwrite", &file.display().to_string()]);
    assert!(exit == Some(0) && text.contains("was unreadable") && files(dir.path()).len() == 2, "{text}");
}

#[test]
fn a_backup_of_an_outdated_member_has_the_time_of_its_state_and_a_warning() {
    let members = member::start(2);
    let (exit, text) =
        lockctl(&members.addresses[0], &["snapshot", "save", "/dev/null", "--member", &members.addresses[0]]);
    assert!(exit == Some(0) && text.contains("state as of 1970-") && text.contains(" old, because"), "{text}");
}

#[test]
fn a_failure_is_one_line_and_leaves_no_file() {
    let members = member::start(2);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("backup").display().to_string();
    let nowhere = dir.path().join("no/backup");
    let nowhere = nowhere.display().to_string();
    let second = &members.addresses[1];
    for (endpoint, arguments, status, expected) in [
        (second, &["snapshot", "save", &file, "--member", second][..], 69, "another backup is being fetched"),
        (second, &["snapshot", "save", &nowhere], 71, "No such file"),
        (
            &"127.0.0.1:1".to_owned(),
            &["snapshot", "save", "--connect-timeout", "100ms", &file],
            69,
            "no member responded",
        ),
        (second, &["snapshot", "save", &format!("{file}\r")], 2, "Windows line end"),
        (second, &["snapshot", "show", &file], 2, "No such file"),
        (second, &["snapshot", "show", "/dev/zero"], 2, "not a backup of a Plumeria cluster"),
        (second, &["snapshot", "show", env!("CARGO_MANIFEST_PATH")], 2, "not a backup of a Plumeria cluster"),
    ] {
        let (exit, text) = lockctl(endpoint, arguments);
        assert!(exit == Some(status) && text.contains(expected) && text.lines().count() == 1, "{exit:?} {text}");
    }
    assert_eq!(files(dir.path()), [""; 0]);
}

#[test]
fn a_link_is_followed_and_stays_a_link() {
    let members = member::start(2);
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name).display().to_string();
    for (link, target) in [("link", "target"), ("dangling", "new")] {
        symlink(target, at(link)).expect("a link");
    }
    fs::write(at("target"), "old").expect("written");
    let (exit, text) = lockctl(&members.addresses[0], &["snapshot", "save", &at("link")]);
    assert!(exit == Some(2) && text.contains("exists"), "{text}");
    for (link, target) in [("link", "target"), ("dangling", "new")] {
        let (exit, text) = lockctl(&members.addresses[0], &["snapshot", "save", "--overwrite", &at(link)]);
        assert_eq!(exit, Some(0), "{text}");
        assert_eq!(fs::read_link(at(link)).expect("still a link"), Path::new(target));
        let bytes = fs::read(at(target)).expect("it is there");
        assert_eq!(BackupHeader::read(&bytes), Ok((backup_header(), STATE)));
    }
    assert_eq!(files(dir.path()).len(), 4, "nothing else is left");
}

#[test]
fn a_pipe_is_written_to_and_stays_a_pipe() {
    let members = member::start(2);
    let dir = tempfile::tempdir().expect("a directory");
    let pipe = dir.path().join("pipe");
    mkfifoat(CWD, &pipe, Mode::RUSR | Mode::WUSR).expect("a pipe");
    for overwrite in [&[][..], &["--overwrite"]] {
        let reader = std::thread::spawn({
            let pipe = pipe.clone();
            move || fs::read(pipe).expect("a backup")
        });
        let at = pipe.display().to_string();
        let (exit, text) = lockctl(&members.addresses[0], &[&["snapshot", "save", &at], overwrite].concat());
        assert_eq!(exit, Some(0), "{text}");
        let bytes = reader.join().expect("it has read");
        assert_eq!(BackupHeader::read(&bytes), Ok((backup_header(), STATE)));
        assert!(fs::metadata(&pipe).expect("it is there").file_type().is_fifo());
    }
}

#[test]
fn a_dash_stands_for_standard_output_and_input() {
    let members = member::start(2);
    let dir = tempfile::tempdir().expect("a directory");
    let program = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_lockctl"));
        command.env("LOCK_ENDPOINTS", &members.addresses[0]).current_dir(dir.path());
        command
    };
    let saved = program().args(["snapshot", "save", "-"]).output().expect("it runs");
    assert_eq!(BackupHeader::read(&saved.stdout), Ok((backup_header(), STATE)));
    assert!(String::from_utf8_lossy(&saved.stderr).contains("position 9, view 4"));
    assert_eq!(files(dir.path()), [""; 0], "no file named '-'");
    fs::write(dir.path().join("backup"), &saved.stdout).expect("written");
    let input = fs::File::open(dir.path().join("backup")).expect("it is there");
    let shown = program().args(["snapshot", "show", "-"]).stdin(input).output().expect("it runs");
    assert!(shown.status.success() && String::from_utf8_lossy(&shown.stdout).contains("position 9, view 4"));
}

#[test]
fn a_backup_comes_from_the_primary_behind_its_published_port() {
    let members = member::start_behind_published_ports(2);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("backup").display().to_string();
    let (exit, text) = lockctl(&members.addresses[..2].join(","), &["snapshot", "save", &file]);
    assert!(exit == Some(0) && text.contains("position 9, view 4"), "{text}");
}

#[test]
fn an_unwritable_destination_is_rejected_before_contacting_a_member() {
    // This address accepts connections but never responds, so a query would time out with a different status.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = silent.local_addr().expect("it has one").to_string();
    let (exit, text) = lockctl(&address, &["snapshot", "save", "/no/such/dir/backup"]);
    assert!(exit == Some(71) && text.contains("No such file"), "{text}");
    silent.set_nonblocking(true).expect("a socket");
    assert!(silent.accept().is_err(), "no connection was made");
}
