//! `flock` and `fcntl` locks between mounts, and across one mount's sessions.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Barrier;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::io::Errno;

use crate::cluster::{Cluster, Mount, Process, can_mount, wait_until};
use crate::coherence::with_mounts;
use crate::open_files::{open, range, set_lock};
use crate::python::Python;
use crate::replays::{error_code, losses, outlast_lease, start, sync, wait_for_session};

const JOURNAL_MODES: [&str; 6] = ["delete", "truncate", "persist", "memory", "wal", "off"];

fn try_lock(file: &File) -> Result<(), Errno> {
    flock(file, FlockOperation::NonBlockingLockExclusive)
}

#[test]
fn three_workers_on_two_mounts_each_get_a_fifth_of_the_turns() {
    const TURNS: u32 = 60;
    let calls: [fn(&File, bool); 2] = [
        |file, locks| {
            flock(file, if locks { FlockOperation::LockExclusive } else { FlockOperation::Unlock }).expect("done")
        },
        |file, locks| {
            let range = range(if locks { libc::F_WRLCK } else { libc::F_UNLCK }, 0, 0);
            nix::fcntl::fcntl(file, nix::fcntl::F_OFD_SETLKW(&range)).expect("done");
        },
    ];
    with_mounts("turns", |mounts| {
        for set_locked in calls {
            let all = AtomicU32::new(0);
            let start = Barrier::new(3);
            let work = &|mount: usize| {
                let file = open(&mounts[mount].join("file"));
                let mut own = 0;
                start.wait();
                while all.fetch_add(1, Ordering::SeqCst) < TURNS {
                    set_locked(&file, true);
                    own += 1;
                    std::thread::sleep(Duration::from_millis(20));
                    set_locked(&file, false);
                }
                own
            };
            let turns = std::thread::scope(|scope| {
                [0, 0, 1].map(|mount| scope.spawn(move || work(mount))).map(|worker| worker.join().expect("it ends"))
            });
            assert!(turns.iter().all(|own| *own >= TURNS / 5), "{turns:?}");
        }
    });
}

#[test]
fn a_waiting_writer_does_not_starve_readers_and_leaves_no_trace_when_it_gives_up() {
    with_mounts("waits", |mounts| {
        let [first, second] = [0, 0].map(|mount| open(&mounts[mount].join("file")));
        flock(&first, FlockOperation::LockShared).expect("locked");
        let mut command = std::process::Command::new("flock");
        let writer = crate::cluster::Process(command.arg(mounts[1].join("file")).arg("true").spawn().expect("started"));
        // The test also passes if the writer is not waiting yet.
        std::thread::sleep(Duration::from_millis(500));
        flock(&second, FlockOperation::LockShared)
            .and_then(|()| set_lock(&second, libc::F_WRLCK, 0, 0))
            .expect("locked");
        drop((writer, first));
        wait_until("the lock is free", || try_lock(&second).is_ok());
    });
}

/// Starts a process that waits for an exclusive lock on a file, and returns once it is blocked in that call.
fn start_waiting_writer(path: &Path) -> Process {
    let writer = Process(Command::new("flock").arg(path).arg("true").spawn().expect("started"));
    let call = format!("/proc/{}/syscall", writer.0.id());
    let in_flock = format!("{} ", libc::SYS_flock);
    wait_until("the writer waits", || fs::read_to_string(&call).expect("read").starts_with(&in_flock));
    writer
}

#[test]
fn a_reader_with_a_timeout_or_timer_overtakes_a_writer_blocked_by_another_reader() {
    with_mounts("readers", |mounts| {
        let Some(mut python) = Python::start() else { return };
        let path = mounts[0].join("file");
        let holder = open(&path);
        flock(&holder, FlockOperation::LockShared).expect("locked");
        let mut writer = start_waiting_writer(&path);

        let reader = Command::new("flock").args(["--shared", "--wait", "1"]).arg(&path).arg("true").status();
        assert_eq!(reader.expect("flock runs").code(), Some(0));

        // Python retries the call after each signal.
        let timer = "import signal; signal.signal(signal.SIGALRM, lambda *_: None); signal.setitimer(0, 0.2, 0.2)";
        let line = format!("{timer}; file = open({path:?}); fcntl.flock(file, fcntl.LOCK_SH); file.close()");
        let reader = std::thread::spawn(move || python.run(&line));
        wait_until("the reader with a timer has had its lock", || reader.is_finished());
        assert_eq!(reader.join().expect("it ends"), 0);

        drop(holder);
        assert!(writer.0.wait().expect("it ends").success());
    });
}

#[test]
fn y14_a_conflict_invalidates_only_the_locks_on_the_affected_file() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &["--errors", "continue"]);
    // The rival reads ahead, so the files that it must not use are in another directory.
    let names = ["own/untouched", "read", "closed", "taken", "changed", "own/late", "late-taken", "own/data"];
    let [untouched, read, closed, taken, changed, late, late_taken, data] =
        names.map(|name| open(&mount.dir.join(name)));
    [&untouched, &read, &closed, &taken, &changed].into_iter().try_for_each(try_lock).expect("locked");
    changed.sync_all().expect("the store has the locks");
    mount.link.set_cut(true);
    [&late, &late_taken].into_iter().try_for_each(try_lock).expect("locked");
    data.write_all_at(b"text", 0).expect("written");
    drop(closed);
    let rival_locks = |name| try_lock(&open(&cluster.mount(1).join(name)));
    outlast_lease(&cluster, &mount, |other| {
        ["late-taken", "taken"].into_iter().try_for_each(rival_locks).expect("locked");
        fs::write(other.join("changed"), "rival").and_then(|()| fs::read(other.join("read"))).expect("used");
    });
    wait_for_session(&mount);
    assert_eq!([&taken, &changed, &late_taken].map(|file| error_code(file.write_at(b"x", 0))), [Some(libc::EIO); 3]);
    assert_eq!([&untouched, &read, &late].map(|file| error_code(file.write_at(b"x", 0))), [None; 3]);
    assert_eq!(["own/untouched", "read", "own/late", "changed"].map(rival_locks), [Err(Errno::AGAIN); 4]);
    assert_eq!(fs::read(cluster.mount(1).join("own/data")).expect("read"), b"text");
    assert_eq!(losses(&mount.dir, &[]), (Some(1), "/late-taken\n/taken\n".into()));
    drop((untouched, read, late, changed));
    for name in names {
        wait_until("the lock is free", || rival_locks(name).is_ok());
    }
}

#[test]
fn a_write_lock_is_lost_if_a_change_made_under_it_to_another_file_is_lost() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let [database, journal] = ["database", "journal"].map(|name| open(&mount.dir.join(name)));
    fcntl_lock(&database, FlockOperation::LockExclusive).expect("locked");
    database.sync_all().expect("stored");
    mount.link.set_cut(true);
    journal.write_all_at(b"commit", 0).expect("written");
    outlast_lease(&cluster, &mount, |other| drop(fs::read(other.join("journal"))));
    assert_eq!(fcntl_lock(&database, FlockOperation::Unlock), Err(Errno::IO));
}

/// Cuts a mount off, makes it lose a change to the file `bait`, and waits for it to reconnect.
fn lose_other_file(cluster: &Cluster, mount: &Mount, meanwhile: impl FnOnce(&Path)) {
    let bait = open(&mount.dir.join("bait"));
    bait.write_all_at(b"stored", 0).and_then(|()| bait.sync_all()).expect("stored");
    mount.link.set_cut(true);
    bait.write_all_at(b"lost", 0).expect("written");
    outlast_lease(cluster, mount, meanwhile);
    wait_for_session(mount);
    assert_eq!(losses(&mount.dir, &["--acknowledge"]).1, "/bait\n");
}

#[test]
fn a_job_under_flock_excludes_other_jobs_after_its_mount_has_lost_another_file() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let path = mount.dir.join("own/lockfile");
    let mut command = Command::new("flock");
    command.arg(&path).args(["sh", "-c", "echo; read line"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut job = Process(command.spawn().expect("started"));
    job.0.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("the job runs");
    lose_other_file(&cluster, &mount, |_| {});
    let rivals = [path, cluster.mount(1).join("own/lockfile")].map(|path| open(&path));
    assert_eq!(rivals.each_ref().map(try_lock), [Err(Errno::AGAIN); 2]);
    job.0.wait().expect("it ends with its input");
    wait_until("the lock is free", || try_lock(&rivals[1]).is_ok());
}

#[test]
fn a_job_that_has_lost_its_flock_cannot_overwrite_the_work_of_the_next_holder() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let increment = |dir: &Path| {
        let script = "count=$(cat counter); echo; read line; echo $((count + 1)) > counter";
        let mut command = Command::new("flock");
        command.args(["lockfile", "sh", "-c", script]).current_dir(dir);
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut job = Process(command.spawn().expect("started"));
        job.0.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("it has read the counter");
        job
    };
    // Waiting for a job closes its input, which lets it continue.
    let succeeds = |mut job: Process| job.0.wait().expect("it ends").success();
    let own = mount.dir.join("own");
    fs::write(own.join("counter"), "0\n").expect("written");
    let Some(mut bystander) = map(&mount.dir.join("pages")) else { return };
    let late = increment(&own);
    sync(&mount);
    outlast_lease(&cluster, &mount, |other| assert!(succeeds(increment(&other.join("own")))));
    wait_for_session(&mount);
    assert_eq!(bystander.run("pages[0] = 2; pages.flush()"), 0);
    assert!(!succeeds(late));
    assert!(mount.log().contains("the lock on /own/lockfile was lost, so this mount is read-only"));

    wait_until("the mount accepts changes", || fs::write(own.join("other"), "").is_ok());
    assert!(succeeds(increment(&own)));
    assert_eq!(fs::read_to_string(own.join("counter")).expect("read"), "2\n");
}

#[test]
fn a_lost_flock_is_listed_until_it_is_unlocked_or_acknowledged() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let [taken, removed] = ["taken", "removed"].map(|name| open(&mount.dir.join(name)));
    [&taken, &removed].into_iter().try_for_each(try_lock).expect("locked");
    sync(&mount);
    outlast_lease(&cluster, &mount, |other| {
        // The removal alone would only end the lock once the kernel forgets the inode, which it does in the background.
        for name in ["taken", "removed"] {
            take_lock(&other.join(name));
        }
        fs::remove_file(other.join("removed")).and_then(|()| File::open(other)?.sync_all()).expect("removed");
    });
    wait_for_session(&mount);
    let change = || error_code(fs::write(mount.dir.join("own/other"), ""));
    assert_eq!(losses(&mount.dir, &[]), (Some(1), "/removed\n/taken\n".into()));

    assert_eq!(flock(&removed, FlockOperation::Unlock), Err(Errno::IO));
    assert_eq!(change(), Some(libc::EROFS));
    assert_eq!(losses(&mount.dir, &["--acknowledge"]), (Some(0), "/taken\n".into()));
    assert_eq!((change(), losses(&mount.dir, &[])), (None, (Some(0), String::new())));
    assert_eq!(error_code(taken.write_at(b"x", 0)), Some(libc::EIO));
}

/// Locks `own/lockfile` and runs `before`. Then, during an outage, runs `meanwhile` with that file's path on another
/// mount. Checks that the lock is lost, and that the mount accepts changes once `after` has run.
fn assert_writable_after_lost_flock(
    lock: FlockOperation,
    before: impl FnOnce(&Path),
    meanwhile: impl FnOnce(&Path),
    after: impl FnOnce(&File),
) {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let path = mount.dir.join("own/lockfile");
    let file = open(&path);
    flock(&file, lock).expect("locked");
    before(&path);
    sync(&mount);
    outlast_lease(&cluster, &mount, |other| meanwhile(&other.join("own/lockfile")));
    wait_for_session(&mount);
    assert!(mount.log().contains("has lost its lock on /own/lockfile"));
    after(&file);
    assert_eq!(error_code(fs::write(mount.dir.join("own/other"), "")), None);
    assert_eq!(losses(&mount.dir, &[]), (Some(0), String::new()));
}

fn take_lock(path: &Path) {
    try_lock(&open(path)).expect("locked");
}

#[test]
fn a_lost_flock_does_not_block_changes_once_it_is_unlocked() {
    let unlock = |file: &File| assert_eq!(flock(file, FlockOperation::Unlock), Err(Errno::IO));
    assert_writable_after_lost_flock(FlockOperation::LockExclusive, |_| {}, take_lock, unlock);
}

#[test]
fn a_lost_flock_does_not_block_changes_if_it_was_shared() {
    assert_writable_after_lost_flock(FlockOperation::LockShared, |_| {}, take_lock, |_| {});
}

#[test]
fn a_lost_flock_does_not_block_changes_if_its_mount_had_unlinked_the_file() {
    let unlink = |path: &Path| fs::remove_file(path).expect("removed");
    assert_writable_after_lost_flock(FlockOperation::LockExclusive, unlink, |_| {}, |_| {});
}

#[test]
fn a_lost_flock_does_not_block_changes_if_its_mount_had_replaced_the_file() {
    let replace = |path: &Path| {
        let new = path.with_extension("new");
        fs::write(&new, "").and_then(|()| fs::rename(new, path)).expect("replaced");
    };
    assert_writable_after_lost_flock(FlockOperation::LockExclusive, replace, |_| {}, |_| {});
}

#[test]
fn a_lost_lock_still_listed_in_the_store_excludes_others_until_it_is_unlocked_or_closed() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let names = ["own/flock-unlocked", "own/flock-closed", "own/fcntl-unlocked", "own/fcntl-closed", "own/changed"];
    let files = names.map(|name| open(&mount.dir.join(name)));
    let lock = |name: &str, file: &File| {
        if name.contains("fcntl") { fcntl_lock(file, FlockOperation::NonBlockingLockExclusive) } else { try_lock(file) }
    };
    let rival_locks = |name| lock(name, &open(&cluster.mount(1).join(name)));
    names.iter().zip(&files).try_for_each(|(name, file)| lock(name, file)).expect("locked");
    lose_other_file(&cluster, &mount, |other| fs::write(other.join("own/changed"), "rival").expect("written"));
    assert_eq!(files.each_ref().map(|file| error_code(file.write_at(b"x", 0))), [Some(libc::EIO); 5]);
    assert_eq!(names.map(rival_locks), [Err(Errno::AGAIN); 5]);
    assert!(mount.log().contains("can no longer use its lock on /own/changed; other processes cannot"));

    let [flock_unlocked, flock_closed, fcntl_unlocked, fcntl_closed, _changed] = files;
    assert_eq!(flock(&flock_unlocked, FlockOperation::Unlock), Err(Errno::IO));
    assert_eq!(fcntl_lock(&fcntl_unlocked, FlockOperation::Unlock), Err(Errno::IO));
    assert_eq!([names[0], names[2]].map(rival_locks), [Ok(()); 2]);
    drop((flock_closed, fcntl_closed));
    assert_eq!(rival_locks(names[3]), Ok(()));
    wait_until("the lock is free", || rival_locks(names[1]).is_ok());
    assert_eq!(rival_locks(names[4]), Err(Errno::AGAIN));
}

#[test]
fn a_lost_lock_still_listed_in_the_store_survives_a_second_outage() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let holder = open(&mount.dir.join("own/file"));
    try_lock(&holder).expect("locked");
    lose_other_file(&cluster, &mount, |_| {});
    fs::write(mount.dir.join("bait"), "again").expect("written");
    sync(&mount);
    outlast_lease(&cluster, &mount, |_| {});
    wait_until("the mount has returned again", || mount.log().matches("available again").count() >= 2);
    assert_eq!(error_code(holder.write_at(b"x", 0)), Some(libc::EIO));
    let rival = open(&cluster.mount(1).join("own/file"));
    assert_eq!(try_lock(&rival), Err(Errno::AGAIN));
    drop(holder);
    wait_until("the lock is free", || try_lock(&rival).is_ok());
}

#[test]
fn a_failed_sqlite_transaction_leaves_no_lock_while_its_application_keeps_running() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let (Some(mut other), mut programs) = (Python::start(), Vec::new()) else { return };
    for begin in ["immediate", "exclusive"] {
        let mut python = Python::start().expect("started");
        let script = format!("create table t as select 1 as n; begin {begin}; insert into t values (2)");
        assert_eq!(python.run(&format!("{}; db.executescript('{script}')", connect(&mount.dir, begin))), 0);
        programs.push((python, begin));
    }
    lose_other_file(&cluster, &mount, |_| {});
    for (python, name) in &mut programs {
        assert_eq!(python.run("db.execute('commit')"), -1, "{name}");
        let insert = "db.execute('insert into t values (4)')";
        let check = "assert db.execute('select sum(n) from t').fetchall() == [(5,)]";
        assert_eq!(other.run(&format!("{}; {insert}; {check}", connect(&cluster.mount(1), name))), 0, "{name}");
    }
}

#[test]
fn a_process_that_lost_its_write_lock_cannot_overwrite_the_next_holders_other_files() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let [index, wal, own] = ["index", "wal", "own/log"].map(|name| open(&mount.dir.join(name)));
    fcntl_lock(&index, FlockOperation::LockExclusive).expect("locked");
    index.sync_all().expect("stored");
    outlast_lease(&cluster, &mount, |other| {
        fcntl_lock(open(&other.join("index")), FlockOperation::LockExclusive).expect("locked");
        fs::write(other.join("wal"), "rival").expect("written");
    });
    assert_eq!([&wal, &own].map(|file| error_code(file.write_at(b"late", 0))), [Some(libc::EIO); 2]);
}

/// Has another mount take over a mount's `fcntl` locks on the file `database`, and waits for the mount to reconnect.
fn lose_database(cluster: &Cluster, mount: &Mount) {
    sync(mount);
    outlast_lease(cluster, mount, |other| {
        fcntl_lock(open(&other.join("database")), FlockOperation::LockExclusive).expect("locked");
    });
    wait_for_session(mount);
}

#[test]
fn a_process_that_lost_its_write_lock_cannot_use_any_file_until_it_closes_the_locked_one() {
    const USES: [&str; 12] = [
        // DuckDB commits to a new file, without using the locked one.
        "os.close(os.open('database.wal', os.O_WRONLY | os.O_CREAT))",
        "os.close(os.open('own/log', os.O_RDONLY))",
        "os.write(log, b'late')",
        "os.pread(log, 1, 0)",
        "os.fsync(log)",
        "os.ftruncate(log, 0)",
        "fcntl.flock(log, fcntl.LOCK_SH)",
        "os.listdir('own')",
        "os.mkdir('own/directory')",
        "os.rename('own/old', 'own/new')",
        "os.unlink('own/removed')",
        "ThreadPoolExecutor().submit(os.symlink, 'log', 'own/link').result()",
    ];
    let lock_of_process = "fcntl.lockf(database, fcntl.LOCK_EX)";
    let lock_of_open_file = "fcntl.fcntl(database, fcntl.F_OFD_SETLK, struct.pack('hhqqq', fcntl.F_WRLCK, 0, 0, 0, 0))";
    for (lock, closed) in [(lock_of_process, libc::EIO), (lock_of_open_file, 0)] {
        let Some(cluster) = Cluster::small() else { return };
        let mount = start(&cluster, &[]);
        let Some(mut python) = Python::start() else { return };
        for name in ["database", "own/log", "own/old", "own/removed"] {
            fs::write(mount.dir.join(name), "").expect("created");
        }
        assert_eq!(python.run("import struct; from concurrent.futures import ThreadPoolExecutor"), 0);
        let files = "database, log, other = [os.open(name, os.O_RDWR) for name in ['database', 'own/log', 'own/old']]";
        assert_eq!(python.run(&format!("os.chdir({:?}); {files}; {lock}", mount.dir)), 0);
        assert_eq!(python.run("fcntl.lockf(other, fcntl.LOCK_EX)"), 0);
        lose_database(&cluster, &mount);

        assert_eq!(USES.map(|line| python.run(line)), [libc::EIO; USES.len()], "{lock}");
        assert!(mount.log().contains("cannot access any file on this mount until it closes /database"));
        fs::write(mount.dir.join("own/log"), "text").expect("another process is not affected");
        assert_eq!(python.run("os.stat('own/log'); fcntl.lockf(other, fcntl.LOCK_UN); os.close(other)"), 0);
        // Neither an unlock nor the exit of a child that inherited the descriptor lifts the bar.
        assert_eq!(python.run("fcntl.lockf(database, fcntl.LOCK_UN)"), libc::EIO);
        assert_eq!(python.run("os.waitpid(os.fork() or os._exit(0), 0)"), 0);
        assert_eq!(python.run(USES[0]), libc::EIO);

        assert_eq!(python.run("os.close(database)"), closed);
        assert_eq!(USES.map(|line| python.run(line)), [0; USES.len()], "{lock}");
    }
}

#[test]
fn a_process_that_lost_a_lock_other_than_an_fcntl_write_lock_can_use_other_files() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &["--errors", "continue"]);
    let [downgraded, unlocked, whole] = [(); 3].map(|()| open(&mount.dir.join("database")));
    set_lock(&downgraded, libc::F_WRLCK, 0, 1).and_then(|()| set_lock(&downgraded, libc::F_RDLCK, 0, 1)).expect("set");
    // An idle SQLite process in WAL mode keeps a read lock, and has previously held write locks next to it.
    for (kind, byte) in [(libc::F_RDLCK, 1), (libc::F_WRLCK, 2), (libc::F_UNLCK, 2)] {
        set_lock(&unlocked, kind, byte, 1).expect("set");
    }
    try_lock(&whole).expect("locked");
    lose_database(&cluster, &mount);
    assert_eq!([&downgraded, &unlocked, &whole].map(|file| error_code(file.write_at(b"x", 0))), [Some(libc::EIO); 3]);
    fs::write(mount.dir.join("own/log"), "text").expect("written");
}

#[test]
fn pages_without_a_lock_survive_session_loss_unless_another_mount_changed_their_file() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &["--errors", "continue"]);
    let Some(mut python) = Python::start() else { return };
    for name in ["kept", "changed"] {
        let path = mount.dir.join(name);
        fs::write(&path, [0; 2]).expect("written");
        assert_eq!(python.run(&format!("{name} = mmap.mmap(os.open({path:?}, os.O_RDWR), 2); {name}[0] = 1")), 0);
    }
    sync(&mount);
    outlast_lease(&cluster, &mount, |other| open(&other.join("changed")).write_all_at(&[2], 1).expect("written"));
    assert_eq!([python.run("kept.flush()"), python.run("changed.flush()")], [0, libc::EIO]);
    assert_eq!(["kept", "changed"].map(|name| fs::read(cluster.mount(1).join(name)).expect("read")), [[1, 0], [0, 2]]);
}

/// Starts a process that has the new file `path` open as `file`, and has changed it through the mapping `pages`.
fn map(path: &Path) -> Option<Python> {
    let mut python = Python::start()?;
    fs::write(path, [0; 2]).expect("written");
    assert_eq!(
        python.run(&format!("file = os.open({path:?}, os.O_RDWR); pages = mmap.mmap(file, 2); pages[0] = 1")),
        0
    );
    Some(python)
}

#[test]
fn pages_of_an_unlinked_file_are_not_reported_as_lost() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let mut programs = Vec::new();
    let path = mount.dir.join("own/temporary");
    for lock in ["pass", "fcntl.flock(file, fcntl.LOCK_EX)"] {
        let Some(mut python) = map(&path) else { return };
        assert_eq!(python.run(&format!("os.unlink({path:?}); {lock}; pages[0] = 2")), 0);
        programs.push(python);
    }
    sync(&mount);
    outlast_lease(&cluster, &mount, |_| {});
    wait_for_session(&mount);
    for process in programs {
        process.run_to_end();
    }
    assert_eq!(losses(&mount.dir, &[]), (Some(0), String::new()));
}

#[test]
fn a_waiter_whose_mount_cannot_store_changes_does_not_keep_a_free_lock() {
    let Some(cluster) = can_mount().then(|| Cluster::without_bucket(&["--replicas", "1", "--mounts", "1"])) else {
        return;
    };
    let mount = Mount::start(&cluster, "cut", &["--outage-grace", "5m"]);
    let holder = open(&cluster.mount(1).join("file"));
    let own = open(&mount.dir.join("data"));
    try_lock(&holder).expect("locked");
    let mut command = std::process::Command::new("flock");
    let mut waiter = crate::cluster::Process(command.arg(mount.dir.join("file")).arg("true").spawn().expect("started"));
    // The test also passes if the wait is not stored yet, or if the unconfirmed write has not stopped the waiter yet.
    std::thread::sleep(Duration::from_secs(1));
    sync(&mount);
    // After this access, the mount can give up the inode without storing a change.
    try_lock(&open(&cluster.mount(1).join("file"))).expect_err("in use");
    std::thread::sleep(Duration::from_millis(500));
    // The member loses its directory during this upload, and rejects it.
    mount.link.set_rate(2000);
    own.write_all_at(&vec![1; 512 << 10], 0).expect("written");
    let [extents, away] = ["store-1/extents", "away"].map(|name| cluster.dir().join(name));
    fs::rename(&extents, &away).expect("moved");
    mount.link.set_rate(0);
    std::thread::sleep(Duration::from_secs(4));
    flock(&holder, FlockOperation::Unlock).expect("unlocked");
    wait_until("the lock is free", || try_lock(&holder).is_ok());
    fs::rename(away, extents).expect("moved");
    drop(holder);
    assert!(waiter.0.wait().expect("it ends").success());
}

#[test]
fn pages_do_not_overwrite_a_rival_that_took_their_file_before_the_session_ended() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let Some(mut python) = map(&mount.dir.join("file")) else { return };
    let rival = open(&cluster.mount(1).join("file"));
    // After this write, the store knows that the file is open, so the mount can give it up while it is cut off.
    rival.write_all_at(&[0], 1).expect("written");
    assert_eq!(python.run("pages.flush(); pages[0] = 3"), 0);
    sync(&mount);
    mount.link.set_cut(true);
    rival.write_all_at(&[2], 1).expect("written");
    outlast_lease(&cluster, &mount, |_| rival.write_all_at(&[4], 1).expect("written"));
    assert_eq!(python.run("pages.flush()"), libc::EIO);
    assert_eq!(fs::read(cluster.mount(1).join("file")).expect("read")[1], 4);
}

#[test]
fn a_process_with_a_lock_and_dirty_pages_can_exit_when_the_store_has_another_file_system() {
    let (Some(cluster), Some(other)) = (Cluster::small(), Cluster::small()) else { return };
    let mount = start(&cluster, &[]);
    let Some(mut python) = map(&mount.dir.join("own/file")) else { return };
    assert_eq!(python.run("fcntl.lockf(file, fcntl.LOCK_EX)"), 0);
    outlast_lease(&cluster, &mount, |_| {
        cluster.kill_member(1);
        mount.link.redirect(other.addresses().0);
    });
    let exit = std::thread::spawn(|| python.run_to_end());
    wait_until("the program has ended", || exit.is_finished());
    assert!(mount.log().contains("has lost its lock"));
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn write_back_of_a_locked_file_outlasts_the_timeout_even_without_a_grace_period() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = Mount::start(&cluster, "cut", &["--lease", "3"]);
    let Some(mut python) = map(&mount.dir.join("file")) else { return };
    assert_eq!(python.run("fcntl.flock(file, fcntl.LOCK_EX)"), 0);
    sync(&mount);
    mount.link.set_cut(true);
    // This unconfirmed change soon makes further changes block.
    fs::write(mount.dir.join("other"), "").expect("created");
    std::thread::sleep(Duration::from_secs(4));
    let flush = std::thread::spawn(move || python.run("pages.flush()"));
    std::thread::sleep(Duration::from_secs(33));
    mount.link.set_cut(false);
    assert_eq!(flush.join().expect("it ends"), 0);
    assert_eq!(fs::read(cluster.mount(1).join("file")).expect("read"), [1, 0]);
}

/// The line that opens a database as `db`.
fn connect(dir: &Path, name: &str) -> String {
    format!("db = sqlite3.connect({:?}, isolation_level=None)", dir.join("own").join(name))
}

/// For each journal mode, cuts off one idle process and one that is in a transaction. Each has confirmed row 1, and
/// then adds row 2. A rival adds row 4.
fn cut_off_sqlite(has_rival: bool) {
    let Some(cluster) = Cluster::small() else { return };
    // One process's loss must not stop the others from committing.
    let mount = start(&cluster, &["--errors", "continue"]);
    let (Some(mut other), mut programs) = (Python::start(), Vec::new()) else { return };
    let begin = "db.execute('begin'); db.execute('insert into t values (2)')";
    for (mode, is_idle) in JOURNAL_MODES.into_iter().flat_map(|mode| [(mode, true), (mode, false)]) {
        let mut python = Python::start().expect("started");
        let name = format!("{mode}-{is_idle}");
        let create = format!("db.executescript('pragma journal_mode={mode}; create table t as select 1 as n')");
        let (before, after) = if is_idle { ("pass", begin) } else { (begin, "pass") };
        assert_eq!(python.run(&format!("{}; {create}; {before}", connect(&mount.dir, &name))), 0);
        programs.push((python, name, after));
    }
    sync(&mount);
    mount.link.set_cut(true);
    outlast_lease(&cluster, &mount, |dir| {
        if !has_rival {
            return;
        }
        for (_, name, _) in &programs {
            assert_eq!(
                other.run(&format!("{}; db.execute('insert into t values (4)'); db.close()", connect(dir, name))),
                0
            );
        }
    });
    for (mut python, name, after) in programs {
        let is_confirmed = python.run(&format!("{after}; db.execute('commit')")) == 0;
        assert!(is_confirmed || has_rival, "{name}");
        python.run_to_end();
        let sum = 1 + 2 * u8::from(is_confirmed) + 4 * u8::from(has_rival);
        let check = format!("assert db.execute('select sum(n) from t').fetchall() == [({sum},)]; db.close()");
        assert_eq!(other.run(&format!("{}; {check}", connect(&cluster.mount(1), &name))), 0, "{name}");
    }
    assert!(has_rival || losses(&mount.dir, &[]).0 == Some(0));
}

#[test]
fn sqlite_continues_after_a_disconnect_in_each_journal_mode() {
    cut_off_sqlite(false);
}

#[test]
fn sqlite_loses_no_committed_transaction_to_a_rival_during_a_disconnect() {
    cut_off_sqlite(true);
}
