//! Changes that were reported as durable survive the mount, and losses are reported.

use std::fs::{self, File};
use std::io::{IoSlice, Write};
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::path::Path;
use std::process::Command;

use rustix::io::{ReadWriteFlags, pwritev2};
use rustix::process::Signal;

use crate::cluster::{Cluster, Mount, program, wait_until};

const TEXT: &[u8] = b"durable";

/// A name, mount options, and a function that receives a file's path on that mount and on another one.
type Case<'a> = (&'a str, &'a [&'a str], &'a (dyn Fn(&Path, &Path) + Sync));

/// For each case, starts a mount with the case's options, has the case write to `file`, and kills the mount. The file
/// must survive.
fn assert_survives_kill(cases: &[Case<'_>]) {
    let Some(cluster) = Cluster::small() else { return };
    let (cluster, living) = (&cluster, &cluster.mount(1));
    for (name, ..) in cases {
        fs::create_dir(living.join(name)).expect("created");
    }
    std::thread::scope(|scope| {
        for (name, options, write) in cases {
            scope.spawn(move || {
                let mount = Mount::start(cluster, name, &[&["--lease", "3"], *options].concat());
                let [own, other] = [&mount.dir, living].map(|dir| dir.join(name).join("file"));
                write(&own, &other);
                drop(mount);
                assert_eq!(fs::read(other).ok().as_deref(), Some(TEXT), "{name}");
            });
        }
    });
    assert_eq!(cluster.check(), "no errors\n");
}

fn create(path: &Path, flags: i32) -> File {
    File::options().write(true).create_new(true).custom_flags(flags).open(path).expect("created")
}

#[test]
fn synchronous_writes_survive_a_kill_of_the_mount() {
    let write = |path: &Path, flags| {
        let mut file = create(path, flags);
        for byte in TEXT.chunks(1) {
            file.write_all(byte).expect("written");
        }
    };
    assert_survives_kill(&[
        ("o-sync", &[], &|own, _| write(own, libc::O_SYNC)),
        ("o-dsync", &[], &|own, _| write(own, libc::O_DSYNC | libc::O_APPEND)),
        ("rwf-dsync", &[], &|own, _| {
            pwritev2(create(own, 0), &[IoSlice::new(TEXT)], 0, ReadWriteFlags::DSYNC).expect("written");
        }),
    ]);
}

#[test]
fn the_options_sync_and_dirsync_store_each_change_before_it_returns() {
    assert_survives_kill(&[
        ("sync", &["--options", "sync"], &|own, _| {
            fs::write(own, [TEXT, b" and more"].concat()).expect("written");
            File::options().write(true).open(own).and_then(|file| file.set_len(TEXT.len() as u64)).expect("cut");
        }),
        ("dirsync", &["--options", "dirsync"], &|own, _| {
            fs::write(own.with_extension("new"), TEXT).expect("written");
            fs::rename(own.with_extension("new"), own).expect("renamed");
        }),
    ]);
}

#[test]
fn fsync_covers_the_writes_of_another_mount() {
    assert_survives_kill(&[("other", &[], &|own, other| {
        let mut file = create(own, 0);
        let reader = File::open(other).expect("opened");
        file.write_all(TEXT).expect("written");
        drop(file);
        reader.sync_all().expect("synced");
    })]);
}

#[test]
fn fsync_of_the_root_directory_covers_the_whole_mount() {
    assert_survives_kill(&[("root", &[], &|own, _| {
        let root = File::open(own.ancestors().nth(2).expect("the root")).expect("opened");
        fs::write(own, TEXT).expect("written");
        root.sync_all().expect("synced");
    })]);
}

#[test]
fn the_manuals_replacement_for_mv_survives_a_kill_of_the_mount() {
    assert_survives_kill(&[("moved", &[], &|own, _| {
        let source = tempfile::tempdir().expect("a directory");
        fs::write(source.path().join("file"), TEXT).expect("written");
        let mut command = Command::new("sh");
        command.args(["-c", r#"cp file "$0" && sync "$1" && rm file"#]).args(own.ancestors().skip(1).take(2));
        assert!(command.current_dir(&source).status().expect("sh runs").success());
    })]);
}

#[test]
fn with_errors_continue_a_loss_is_reported_once_to_each_open_file() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = Mount::start(&cluster, "paused", &["--lease", "2", "--errors", "continue"]);
    let [path, closed, intact] = ["file", "closed", "intact"].map(|name| mount.dir.join(name));
    let mut writer = create(&path, 0);
    let mut earlier = create(&closed, 0);
    let intact = create(&intact, 0);
    let [reader, other] = [(); 2].map(|()| File::open(&path).expect("opened"));
    intact.sync_all().expect("synced");
    mount.link.set_cut(true);
    writer.write_all(b"lost").expect("written");
    earlier.write_all(b"lost").expect("written");
    drop(earlier);
    mount.signal(Signal::STOP);
    assert_eq!(fs::read(cluster.mount(1).join("file")).expect("the lock is free after the lease"), b"");
    mount.link.set_cut(false);
    mount.signal(Signal::CONT);
    wait_until("the mount has a new session", || fs::metadata(&path).is_ok_and(|found| found.len() == 0));

    assert_eq!(nix::unistd::close(other), Ok(()), "a reader has lost nothing");
    assert_eq!(nix::unistd::close(writer.try_clone().expect("duplicated")), Err(nix::Error::EIO));
    let reopened = File::open(&closed).expect("opened");
    let root = File::open(&mount.dir).expect("opened");
    for (name, file) in [("root", &root), ("writer", &writer), ("reader", &reader), ("reopened", &reopened)] {
        assert_eq!(file.sync_all().map_err(|error| error.raw_os_error()), Err(Some(libc::EIO)), "{name}");
        file.sync_all().expect("the loss was reported");
    }
    assert_eq!(nix::unistd::close(writer), Ok(()));
    File::open(&path).and_then(|file| file.sync_all()).expect("the loss was reported");
    intact.sync_all().expect("this file has lost nothing");
}

/// The script runs in its own mount namespace, where the helpers are installed.
#[test]
fn umount_returns_when_the_changes_are_stored() {
    let Some(cluster) = Cluster::small() else { return };
    let [helpers, dir] = ["sbin", "helper"].map(|name| cluster.dir().join(name));
    for dir in [&helpers, &dir] {
        fs::create_dir(dir).expect("created");
    }
    for name in ["mount.yfs", "umount.yfs"] {
        symlink(program(), helpers.join(name)).expect("linked");
    }
    let (store, locks) = cluster.addresses();
    let link = crate::link::Link::to(store);
    link.set_delay_ms(200);
    // The script kills the mount, as a power failure would. The slow link keeps the mount from finishing first.
    let script = r#"
        mount --bind "$1" /sbin; mount -t tmpfs none /run
        mount -t yfs -o "lease=3,log=$1/log" "$2" "$3"
        process=$("$4" status --json --store "$5" | sed 's/.*"pid":\([0-9]*\).*/\1/')
        trap 'kill -9 $process || true' EXIT
        if (cd "$3"; umount "$3"); then exit 1; fi
        head -c 3000000 /dev/zero > "$3/large"
        printf durable > "$3/file"
        umount "$3"
        test ! -e "$3/file""#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", script, "sh"]).arg(&helpers).arg(format!("{locks}/{}", link.address));
    let output = command
        .env("YFS_BUCKET_CREDENTIALS", crate::bucket::CREDENTIALS)
        .arg(&dir)
        .arg(program())
        .arg(store)
        .output()
        .expect("unshare runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(fs::read(cluster.mount(1).join("file")).ok().as_deref(), Some(TEXT));
}
