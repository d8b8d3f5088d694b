//! Disconnections that outlast the lease. Every change that an application saw succeed must be in the file system,
//! unless its mount reports a loss.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use lock_client::{ForceRelease, LockClient};
use rustix::fs::{FallocateFlags, FlockOperation, fallocate, fcntl_lock, flock};
use rustix::io::Errno;
use rustix::process::Signal;

use crate::cluster::{Cluster, Mount, wait_until, yfs_command};
use crate::database::{old_store, repeated};
use crate::open_files::{open, set_lock};
use crate::python::Python;

/// Starts a mount with a short lease. It holds the directory `own`, and can change it without the store.
pub(crate) fn start(cluster: &Cluster, arguments: &[&str]) -> Mount {
    let mount = Mount::start(cluster, "cut", &[&["--lease", "3", "--outage-grace", "5m"], arguments].concat());
    fs::create_dir(mount.dir.join("own")).and_then(|()| fs::write(mount.dir.join("bait"), "")).expect("created");
    sync(&mount);
    mount
}

pub(crate) fn sync(mount: &Mount) {
    File::open(&mount.dir).and_then(|root| root.sync_all()).expect("stored");
}

/// Pauses a mount whose link is cut, until another mount has recovered its session and `meanwhile` has run.
pub(crate) fn outlast_lease(cluster: &Cluster, mount: &Mount, meanwhile: impl FnOnce(&Path)) {
    mount.signal(Signal::STOP);
    // The paused mount holds this file's lock.
    fs::read(cluster.mount(1).join("bait")).expect("the lock is free after the lease");
    meanwhile(&cluster.mount(1));
    mount.link.set_delay_ms(0);
    mount.link.set_cut(false);
    mount.signal(Signal::CONT);
}

pub(crate) fn wait_for_session(mount: &Mount) {
    wait_until("the mount has a new session", || mount.log().contains("available again"));
}

/// The exit status and output of `yfs losses`.
pub(crate) fn losses(dir: &Path, flags: &[&str]) -> (Option<i32>, String) {
    let output = yfs_command().arg("losses").args(flags).arg(dir).output().expect("yfs runs");
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

pub(crate) fn error_code<T>(result: io::Result<T>) -> Option<i32> {
    result.err().and_then(|error| error.raw_os_error())
}

fn content(number: usize) -> Vec<u8> {
    repeated(&number.to_string(), [1_500_000, 100, 20_000][number % 3])
}

#[test]
fn an_application_survives_a_disconnect_and_a_second_one_during_the_replay() {
    const FILES: usize = 12;
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let own = mount.dir.join("own");
    let done = AtomicUsize::new(0);
    // The store executes this record, but its response is lost. Executing it again would fail.
    mount.link.set_delay_ms(2500);
    fs::create_dir(own.join("unconfirmed")).expect("created");
    let files = || cluster.status()["space"]["files"].clone();
    wait_until("the store has the directory", || files() == 4);
    mount.link.set_cut(true);
    mount.link.set_delay_ms(0);
    outlast_lease(&cluster, &mount, |_| {});
    wait_for_session(&mount);
    // After this file, the mount knows that its link is fast, and accepts a large file while it is cut off.
    fs::write(own.join("first"), vec![1; 4 << 20]).expect("created");
    sync(&mount);

    mount.link.set_cut(true);
    let began = Instant::now();
    let has_large_file = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut unnamed = open(&own.join("unnamed"));
            fs::remove_file(own.join("unnamed")).and_then(|()| unnamed.write_all(b"text")).expect("written");
            for number in 0..FILES {
                let new = own.join("new");
                fs::write(&new, content(number))
                    .and_then(|()| fs::rename(new, own.join(number.to_string())))
                    .expect("written");
                done.store(number + 1, Ordering::SeqCst);
            }
        });
        // On a slow machine, the writer may block before it has written these files.
        wait_until("the program waits", || done.load(Ordering::SeqCst) >= 3 || began.elapsed().as_secs() >= 5);
        // Data for a bucket does not go through the link, so it cannot trigger the second cut.
        let has_large_file = done.load(Ordering::SeqCst) > 0 && !cluster.has_bucket();
        let remove_mounts = || assert!(cluster.run_yfs(&["remove-mounts"]).contains("/cut on"));
        remove_mounts();
        mount.link.cut_after(1 << 20);
        mount.link.set_cut(false);
        wait_until("the link is cut during the replay", || {
            // The mount may have sent the data before it learned that it was removed.
            if mount.link.is_cut() && !mount.log().contains("replaying") {
                mount.link.cut_after(1 << 20);
                mount.link.set_cut(false);
            }
            mount.link.is_cut() && mount.log().contains("replaying") || !has_large_file
        });
        has_large_file.then(remove_mounts);
        mount.link.cut_after(0);
        mount.link.set_cut(false);
        has_large_file
    });
    sync(&mount);
    assert!(!has_large_file || mount.log().matches("replaying").count() >= 2);
    let other = cluster.mount(1).join("own");
    for number in 0..FILES {
        assert!(fs::read(other.join(number.to_string())).expect("read") == content(number), "{number}");
    }
    assert_eq!(fs::read_dir(other).expect("listed").count(), FILES + 2);
    assert_eq!(losses(&mount.dir, &[]), (Some(0), String::new()));
    assert_eq!(cluster.run_yfs(&["check", "--data"]), "no errors\n");
}

#[test]
fn access_by_another_mount_aborts_the_replay_and_changes_fail_until_the_loss_is_acknowledged() {
    type Use = fn(&Path) -> io::Result<()>;
    let uses: [(Use, Option<&str>); 3] = [
        (|path| fs::read(path).map(drop), Some("old")),
        (|path| fs::write(path, "rival"), Some("rival")),
        (|path| fs::remove_file(path), None),
    ];
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let other = cluster.mount(1);
    for (rival_uses, expected) in uses {
        for name in ["shared", "own/before", "own/after", "bait"] {
            fs::write(mount.dir.join(name), "old").expect("written");
        }
        let files = ["own/before", "shared", "own/after"].map(|name| open(&mount.dir.join(name)));
        sync(&mount);
        let reader = File::open(mount.dir.join("own/after")).expect("opened");
        let written = |file: &File| file.write_all_at(b"new", 0).expect("written");
        mount.link.set_cut(true);
        for file in &files {
            written(file);
        }
        drop(files);
        outlast_lease(&cluster, &mount, |other| rival_uses(&other.join("shared")).expect("used"));

        let lost = "/own/after\n/shared\n".to_owned();
        wait_until("the loss is reported", || losses(&mount.dir, &[]) == (Some(1), lost.clone()));
        let read = |name| fs::read_to_string(other.join(name)).ok();
        assert_eq!(
            ["own/before", "shared", "own/after"].map(read),
            [Some("new"), expected, Some("old")].map(|it| it.map(String::from))
        );
        assert_eq!(error_code(fs::write(mount.dir.join("own/before"), "later")), Some(libc::EROFS));
        assert_eq!(error_code(fs::remove_file(mount.dir.join("bait"))), Some(libc::EROFS));
        assert_eq!(fs::read(mount.dir.join("own/before")).expect("reads work"), b"new");
        for _ in 0..2 {
            let synced =
                ["", "own/after"].map(|name| error_code(File::open(mount.dir.join(name)).and_then(|it| it.sync_all())));
            assert_eq!(synced, [Some(libc::EIO); 2]);
            assert_eq!(error_code(fs::read(mount.dir.join("own/after"))), Some(libc::EIO));
        }
        let root = File::open(&mount.dir).expect("opened");
        assert_eq!(losses(&mount.dir, &["--acknowledge"]), (Some(0), lost));
        assert_eq!(losses(&mount.dir, &[]), (Some(0), String::new()));
        sync(&mount);
        root.sync_all().expect("the loss is acknowledged");
        assert_eq!(error_code(reader.sync_all()), Some(libc::EIO));
        assert_eq!(fs::read(mount.dir.join("own/after")).expect("read"), b"old");
    }
    assert!(!mount.log().contains("can be lost in an outage"));
    assert!(mount.log().contains("lost changes: /own/after"));
    assert_eq!(losses(&mount.dir.join("own"), &[]).0, Some(2));
    assert_eq!(cluster.check(), "no errors\n");
}

#[test]
fn upgrading_an_older_store_enables_replays() {
    let Some(cluster) = old_store() else { return };
    let mount = start(&cluster, &["--errors", "continue"]);
    wait_until("the mount asks for the upgrade", || mount.log().contains("changes can be lost in an outage"));
    for (name, is_replayed) in [("own/before", false), ("own/after", true)] {
        // The first new file in a session needs the store.
        fs::write(mount.dir.join(name).with_extension("first"), "")
            .and_then(|()| fs::write(mount.dir.join("bait"), ""))
            .expect("written");
        drop(File::open(&mount.dir).and_then(|root| root.sync_all()));
        drop(fs::metadata(mount.dir.join(name)));
        mount.link.set_cut(true);
        fs::write(mount.dir.join(name), "text").expect("written");
        outlast_lease(&cluster, &mount, |_| {});
        wait_until("the mount has a new session", || {
            mount.log().matches("available again").count() > is_replayed.into()
        });
        assert_eq!(cluster.mount(1).join(name).exists(), is_replayed);
        assert_eq!(losses(&mount.dir, &[]), (Some(1), "/own/before\n".into()));
        assert!(cluster.run_yfs(&["upgrade"]).starts_with("the store now uses"));
    }
}

#[test]
fn a_mount_stopped_while_disconnected_replays_its_log_before_exiting() {
    let Some(cluster) = Cluster::small() else { return };
    let mut mount = start(&cluster, &[]);
    mount.link.set_cut(true);
    fs::write(mount.dir.join("own/file"), "text").expect("written");
    outlast_lease(&cluster, &mount, |_| mount.signal(Signal::TERM));
    assert!(mount.process.wait().expect("it ends").success());
    assert_eq!(fs::read(cluster.mount(1).join("own/file")).expect("read"), b"text");
}

#[test]
fn a_descriptor_whose_lock_was_lost_fails_until_it_is_closed() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &["--errors", "continue"]);
    let files = ["flock", "ofd", "posix", "posix", "flock", "unlocked"].map(|name| open(&mount.dir.join(name)));
    let [whole, range, process, same_process, without_lock, unlocked] = &files;
    flock(whole, FlockOperation::LockExclusive).expect("locked");
    set_lock(range, libc::F_RDLCK, 0, 1).expect("locked");
    fcntl_lock(process, FlockOperation::LockShared).expect("locked");
    flock(unlocked, FlockOperation::LockExclusive)
        .and_then(|()| flock(unlocked, FlockOperation::Unlock))
        .expect("done");
    sync(&mount);
    mount.link.set_cut(true);
    outlast_lease(&cluster, &mount, |other| {
        for file in ["flock", "ofd", "posix", "unlocked"].map(|name| open(&other.join(name))) {
            flock(&file, FlockOperation::LockExclusive)
                .and_then(|()| set_lock(&file, libc::F_WRLCK, 0, 0))
                .expect("locked");
        }
    });
    wait_for_session(&mount);
    for file in [whole, range, process, same_process] {
        assert_eq!(
            [error_code(file.write_at(b"late", 0)), error_code(file.read_at(&mut [0], 0))],
            [Some(libc::EIO); 2]
        );
    }
    assert_eq!([error_code(whole.set_len(1)), error_code(whole.sync_all())], [Some(libc::EIO); 2]);
    assert_eq!(flock(whole, FlockOperation::LockExclusive), Err(Errno::IO));
    assert_eq!(fcntl_lock(same_process, FlockOperation::LockExclusive), Err(Errno::IO));
    for file in [without_lock, unlocked] {
        file.write_all_at(b"text", 0).expect("it has lost no lock");
    }
    let path = mount.dir.join("posix");
    let new = open(&path);
    // The test's thread is not its process's main thread.
    assert_eq!(
        [error_code(new.write_at(b"late", 0)), error_code(new.set_len(0)), error_code(File::create(&path))],
        [Some(libc::EIO); 3]
    );
    assert_eq!(fallocate(&new, FallocateFlags::empty(), 0, 1), Err(Errno::IO));
    drop((files, new));
    let reopened = File::create(&path).expect("truncated");
    fcntl_lock(&reopened, FlockOperation::LockExclusive).expect("locked");
    reopened.write_all_at(b"text", 0).expect("written");
}

#[test]
fn pages_under_a_lost_lock_are_reported_as_lost_and_do_not_overwrite_the_next_holder() {
    // The file's name, the call that locks it, and which of its two descriptors is mapped.
    const CASES: [(&str, &str, usize); 3] = [("other", "flock", 1), ("posix", "lockf", 1), ("same", "flock", 0)];
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    // A failed access to a mapping kills the process, so the mappings live in a separate one.
    let Some(mut python) = Python::start() else { return };
    let mut run = |line: &str| python.run(line);
    let map = |(name, lock, mapped): (&str, &str, usize)| {
        let path = mount.dir.join(name);
        format!(
            "{name} = [os.open('{}', os.O_RDWR) for _ in range(2)]; fcntl.{lock}({name}[0], fcntl.LOCK_EX); \
             {name}_map = mmap.mmap({name}[{mapped}], 4096); {name}_map[0]",
            path.display()
        )
    };
    for case in CASES {
        fs::write(mount.dir.join(case.0), [0; 4096]).expect("written");
        assert_eq!(run(&map(case)), 0);
    }
    sync(&mount);
    mount.link.set_cut(true);
    assert_eq!(run("other_map[0] = posix_map[0] = same_map[0] = 1"), 0);
    outlast_lease(&cluster, &mount, |other| {
        for (name, ..) in CASES {
            let file = open(&other.join(name));
            flock(&file, FlockOperation::LockExclusive).expect("locked");
            fcntl_lock(&file, FlockOperation::LockExclusive).expect("locked");
            file.write_all_at(&[2], 100).and_then(|()| file.sync_all()).expect("stored");
        }
    });
    wait_for_session(&mount);
    let bytes = |name| fs::read(cluster.mount(1).join(name)).map(|data| [data[0], data[100]]).expect("read");
    for (name, ..) in CASES {
        assert_eq!((run(&format!("{name}_map.flush()")), bytes(name)), (libc::EIO, [0, 2]), "{name}");
    }
    assert_eq!(error_code(fs::write(mount.dir.join("own/later"), "")), Some(libc::EROFS));
    assert_eq!(error_code(File::open(&mount.dir).and_then(|root| root.sync_all())), Some(libc::EIO));
    let (status, lost) = losses(&mount.dir, &["--acknowledge"]);
    let mut lost: Vec<&str> = lost.lines().collect();
    lost.sort_unstable();
    assert_eq!((status, lost), (Some(0), vec!["/other", "/posix", "/same"]));

    assert_eq!([run("os.ftruncate(posix[1], 0)"), run("os.posix_fallocate(posix[1], 0, 8192)")], [libc::EIO; 2]);
    // A system call gets an error where a direct access would get SIGBUS.
    wait_until("the page is dropped", || run("os.write(os.pipe()[1], posix_map)") == libc::EFAULT);
    open(&mount.dir.join("posix")).set_len(4096).expect("a new descriptor of another process works");
    assert_eq!(run("os.close(posix[0])"), libc::EIO);
    assert_eq!(run("posix_map.close(); os.close(posix[1])"), 0);
    assert_eq!([run(&map(CASES[1])), run("posix_map[0] = 3; posix_map.flush()")], [0; 2]);
    assert_eq!((bytes("posix"), losses(&mount.dir, &[]).0), ([3, 2], Some(0)));
}

#[test]
fn changes_under_an_fcntl_write_lock_are_stored_when_its_file_is_closed() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let database = open(&mount.dir.join("own/database"));
    fcntl_lock(&database, FlockOperation::LockExclusive).expect("locked");
    fs::write(mount.dir.join("own/journal"), "").expect("written");
    sync(&mount);
    fs::remove_file(mount.dir.join("own/journal")).expect("removed");
    drop(database);
    drop(mount);
    assert!(!cluster.mount(1).join("own/journal").exists());
}

#[test]
fn changes_under_an_fcntl_write_lock_are_stored_when_it_is_released() {
    for next in [libc::F_UNLCK, libc::F_RDLCK] {
        let Some(cluster) = Cluster::small() else { return };
        let mount = start(&cluster, &[]);
        let database = open(&mount.dir.join("own/database"));
        set_lock(&database, libc::F_WRLCK, 0, 0).expect("locked");
        fs::write(mount.dir.join("own/journal"), "").expect("written");
        sync(&mount);
        fs::remove_file(mount.dir.join("own/journal")).expect("removed");
        set_lock(&database, next, 0, 0).expect("given up");
        drop((mount, database));
        assert!(!cluster.mount(1).join("own/journal").exists());
    }
}

#[test]
fn a_forced_release_cannot_skip_the_changes_of_a_mount() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = Mount::start(&cluster, "cut", &[]);
    let file = open(&mount.dir.join("file"));
    let suffix = format!("/{}", file.metadata().expect("it exists").ino());
    sync(&mount);
    mount.link.set_cut(true);
    file.write_all_at(b"text", 0).expect("written");

    let forced = tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let operator = LockClient::builder([cluster.addresses().1]).connect_operator().await.expect("connected");
        let mut locks = operator.locks("yfs-").await.expect("listed").into_iter();
        let lock = locks.find(|lock| lock.name.as_str().ends_with(&suffix)).expect("it is held");
        operator.force_release(ForceRelease { token: lock.holders[0].token, name: lock.name, now: true }).await
    });
    assert!(forced.is_err(), "the other mount reads {:?}", fs::read(cluster.mount(1).join("file")));
    mount.link.set_cut(false);
    assert_eq!(fs::read(cluster.mount(1).join("file")).expect("read"), b"text");
    assert_eq!(losses(&mount.dir, &[]).0, Some(0));
}
