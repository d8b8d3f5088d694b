//! SQLite in WAL mode and LMDB, which work on only one mount at a time (K6).
//!
//! `YFS_TEST_OLDER_MOUNT=FILE` runs the rival of the last test with an older version of `yfs`.

use std::assert_matches;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::io::Errno;

use crate::cluster::{Cluster, Mount, program, wait_until};
use crate::coherence::with_mounts;
use crate::open_files::open;
use crate::python::Python;
use crate::replays::{code, losses, outlast_lease, start, sync, wait_for_session};

/// Both classes keep a counter. `begin` starts a transaction that increments it.
const COUNTERS: &str = "
class Sqlite:
    def __init__(self, path):
        self.db = sqlite3.connect(path, isolation_level=None, timeout=50)
        self.db.executescript('pragma journal_mode=wal; create table if not exists t as select 0 as n')
    def begin(self): self.db.execute('begin immediate'); self.db.execute('update t set n = n + 1')
    def commit(self): self.db.execute('commit')
    def read(self): return self.db.execute('select n from t').fetchall()[0][0]

class Lmdb:
    def __init__(self, path, **options): self.db = lmdb.open(path, map_size=1 << 20, **options)
    def begin(self):
        self.txn = self.db.begin(write=True)
        self.txn.put(b'n', b'%d' % (int(self.txn.get(b'n', 0)) + 1))
    def commit(self): self.txn.commit()
    def read(self):
        with self.db.begin() as txn: return int(txn.get(b'n', 0))
";
const INCREMENT: &str = "counter.begin(); counter.commit()";

/// A kind of database.
#[derive(Clone, Copy, Debug)]
struct Database {
    name: &'static str,
    class: &'static str,
    options: &'static str,
    coordination_file: &'static str,
}

const DATABASES: [Database; 4] = [
    Database { name: "wal", class: "Sqlite", options: "", coordination_file: "wal-shm" },
    Database { name: "env", class: "Lmdb", options: "", coordination_file: "env/lock.mdb" },
    Database { name: "flat", class: "Lmdb", options: "subdir=False", coordination_file: "flat-lock" },
    Database { name: "mapped", class: "Lmdb", options: "writemap=True", coordination_file: "mapped/lock.mdb" },
];

impl Database {
    /// The line that opens it as `counter`.
    fn connect(self, dir: &Path) -> String {
        format!("counter = {}({:?}, {})", self.class, dir.join(self.name), self.options)
    }

    /// Starts a process that has it open.
    #[track_caller]
    fn open(self, dir: &Path) -> Option<Python> {
        let mut process = client()?;
        assert_eq!(process.run(&self.connect(dir)), 0, "{self:?}");
        Some(process)
    }

    /// Checks that a new process cannot open it.
    #[track_caller]
    fn assert_rejected(self, dir: &Path) {
        assert_eq!(client().expect("started").run(&self.connect(dir)), -1, "{self:?}");
    }

    /// Checks the counter in a new process.
    #[track_caller]
    fn assert_count(self, dir: &Path, count: u32) {
        let mut process = self.open(dir).expect("started");
        assert_eq!(process.run(&format!("assert counter.read() == {count}, counter.read()")), 0, "{self:?}");
        process.run_to_end();
    }
}

/// Starts a process with the classes of [`COUNTERS`]. Returns `None` and reports a skip if LMDB is missing.
fn client() -> Option<Python> {
    let mut python = Python::start()?;
    if python.run("import lmdb; ERRORS += (lmdb.Error,)") != 0 {
        test_size::skip("it needs python3-lmdb");
        return None;
    }
    assert_eq!(python.run(&format!("exec({COUNTERS:?})")), 0);
    Some(python)
}

fn open_for_writing(path: &Path) -> Option<i32> {
    code(File::options().write(true).open(path))
}

#[test]
fn a_database_is_rejected_on_a_second_mount_until_the_first_has_closed_it() {
    let Some(cluster) = Cluster::small() else { return };
    let (first, second) = (cluster.mount(1), Mount::start(&cluster, "second", &[]));
    for database in DATABASES {
        let Some(mut holder) = database.open(&first) else { return };
        // The database is new, so this shows that its first open claims it.
        database.assert_rejected(&second.dir);
        assert_eq!(holder.run(INCREMENT), 0);
        let reason = format!("/{} is in use on another mount", database.coordination_file);
        wait_until("the log says why", || second.log().contains(&reason));

        // The claim stays while any process has the database open.
        let mut later = database.open(&first).expect("started");
        holder.run_to_end();
        database.assert_rejected(&second.dir);
        assert_eq!(later.run(&format!("{INCREMENT}; counter.db.close()")), 0);

        let mut next = database.open(&second.dir).expect("started");
        assert_eq!(next.run(INCREMENT), 0);
        database.assert_rejected(&first);
        // This kills the process.
        drop(next);
        database.assert_count(&first, 3);
    }
}

#[test]
fn processes_on_one_mount_lose_no_commit_while_another_mount_copies_their_files() {
    const PROCESSES: u32 = 4;
    const COMMITS: u32 = 10;
    const COPIES: u32 = 3;
    with_mounts("one-mount", |[first, second]| {
        let copy = tempfile::tempdir().expect("a directory");
        for database in DATABASES {
            let Some(processes) = (0..PROCESSES).map(|_| database.open(&first)).collect::<Option<Vec<_>>>() else {
                return;
            };
            let work = move |mut process: Python| {
                assert_eq!(process.run(&format!("for _ in range({COMMITS}): {INCREMENT}")), 0, "{database:?}");
                process
            };
            let workers: Vec<_> = processes.into_iter().map(|it| std::thread::spawn(move || work(it))).collect();
            for _ in 0..COPIES {
                let copied = Command::new("cp").arg("-r").arg(second.join(".")).arg(copy.path()).status();
                assert!(copied.expect("cp runs").success());
            }
            // A backup that still reads the file does not keep the application out.
            let _backup = File::open(first.join(database.coordination_file)).expect("opened");
            for worker in workers {
                worker.join().expect("no commit fails").run_to_end();
            }
            database.assert_count(&second, PROCESSES * COMMITS);
        }
    });
}

#[test]
fn a_claim_covers_each_name_of_its_file_and_no_ordinary_lock_file() {
    with_mounts("names", |[first, second]| {
        fs::write(second.join("db"), "").expect("created");
        let holder = open(&first.join("db-shm"));
        holder.write_all_at(b"text", 0).expect("written");
        assert_eq!(code(File::create(second.join("db-shm"))), Some(libc::EBUSY));
        let reader = File::open(second.join("db-shm")).expect("opened");
        assert_eq!(fcntl_lock(&reader, FlockOperation::LockShared), Err(Errno::BUSY));

        fs::rename(second.join("db-shm"), second.join("moved")).expect("moved");
        assert_eq!(open_for_writing(&second.join("moved")), Some(libc::EBUSY));
        assert_eq!(fs::read(second.join("moved")).expect("read"), b"text");
        drop(holder);
        wait_until("the claim has ended", || open_for_writing(&second.join("moved")).is_none());

        let [holder, rival] = [&first, &second].map(|mount| open(&mount.join("deploy-lock")));
        holder.write_all_at(b"1234", 0).and_then(|()| rival.read_exact_at(&mut [0; 4], 0)).expect("used");
        flock(&holder, FlockOperation::LockExclusive).expect("locked");
        assert_eq!(flock(&rival, FlockOperation::NonBlockingLockExclusive), Err(Errno::AGAIN));
        fcntl_lock(&holder, FlockOperation::LockExclusive).expect("locked");
        assert_eq!(fcntl_lock(&rival, FlockOperation::NonBlockingLockExclusive), Err(Errno::AGAIN));
    });
}

#[test]
fn a_file_with_the_suffix_of_sqlite_is_ordinary_without_a_database_beside_it() {
    with_mounts("no-database", |[first, second]| {
        fs::create_dir(first.join("directory")).expect("created");
        for name in ["backup-shm", "directory-shm", "-shm"] {
            let _holders = [open(&first.join(name)), open(&first.join(name))];
            assert_eq!(open_for_writing(&second.join(name)), None, "{name}");
        }
    });
}

#[test]
fn a_database_opens_on_a_second_mount_after_the_first_has_crashed() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let mut holders = Vec::new();
    for database in DATABASES {
        let Some(mut holder) = database.open(&mount.dir.join("own")) else { return };
        assert_eq!(holder.run(&format!("{INCREMENT}; counter.begin()")), 0);
        holders.push(holder);
    }
    sync(&mount);
    drop(mount);
    let dir = cluster.mount(1).join("own");
    for database in DATABASES {
        wait_until("the mount is recovered", || open_for_writing(&dir.join(database.coordination_file)).is_none());
        database.assert_count(&dir, 1);
    }
}

/// Starts two processes for each database in `own`: an idle one, and one in a transaction. The counter is 10.
fn start_holders(mount: &Mount) -> Option<Vec<(Database, Python, Python)>> {
    let (dir, mut holders) = (mount.dir.join("own"), Vec::new());
    for database in DATABASES {
        let (mut idle, mut writer) = (database.open(&dir)?, database.open(&dir)?);
        assert_eq!(idle.run(&format!("for _ in range(10): {INCREMENT}")), 0);
        assert_eq!(writer.run("counter.begin()"), 0);
        holders.push((database, idle, writer));
    }
    sync(mount);
    Some(holders)
}

#[test]
fn a_database_continues_after_an_outage_and_is_still_claimed() {
    let Some(cluster) = Cluster::small() else { return };
    let mount = start(&cluster, &[]);
    let Some(holders) = start_holders(&mount) else { return };
    outlast_lease(&cluster, &mount, |_| {});
    wait_for_session(&mount);
    let other = cluster.mount(1).join("own");
    for (database, mut idle, mut writer) in holders {
        database.assert_rejected(&other);
        assert_eq!([writer.run("counter.commit()"), idle.run(INCREMENT)], [0, 0], "{database:?}");
        [idle, writer].into_iter().for_each(Python::run_to_end);
        database.assert_count(&other, 12);
    }
    assert_eq!(losses(&mount.dir, &[]).0, Some(0));
}

#[test]
fn no_process_commits_after_another_mount_has_opened_its_database_during_an_outage() {
    let Some(cluster) = Cluster::small() else { return };
    // The dirty pages are a loss. That alone must not be what stops the processes.
    let mount = start(&cluster, &["--errors", "continue"]);
    let Some(holders) = start_holders(&mount) else { return };
    // This process cannot start the rivals while it has files open on a paused mount.
    let (mut plain, own) = (client().expect("started"), mount.dir.join("own"));
    let files = "files = [os.open(name, os.O_RDWR) for name in ['wal', 'env/data.mdb', 'flat']]";
    assert_eq!(plain.run(&format!("os.chdir({own:?}); {files}")), 0);
    outlast_lease(&cluster, &mount, |other| {
        for database in DATABASES {
            let mut rival = database.open(&other.join("own")).expect("started");
            assert_eq!(rival.run(&format!("for _ in range(5): {INCREMENT}")), 0, "{database:?}");
            rival.run_to_end();
        }
    });
    wait_for_session(&mount);
    for (database, mut idle, mut writer) in holders {
        assert_eq!([writer.run("counter.commit()"), idle.run(INCREMENT)], [-1, -1], "{database:?}");
        drop((idle, writer));
        database.assert_count(&cluster.mount(1).join("own"), 15);
        database.assert_count(&own, 15);
    }
    assert_eq!([0, 1, 2].map(|index| plain.run(&format!("os.write(files[{index}], b'late')"))), [libc::EIO; 3]);
    assert!(mount.log().contains("lost exclusive access to the database file /own/env/lock.mdb"));
}

#[test]
fn a_mount_of_any_version_and_a_new_one_do_not_both_change_a_database() {
    let Some(cluster) = Cluster::small() else { return };
    let older = std::env::var_os("YFS_TEST_OLDER_MOUNT").map_or_else(program, PathBuf::from);
    let (new, rival) = (cluster.mount(1), Mount::start_of(&older, &cluster, "rival", &[]));
    for database in DATABASES {
        let Some(holder) = database.open(&rival.dir) else { return };
        // Beside an older mount, which has no claim, SQLite falls back to a connection that only reads.
        let commit = format!("{}; {INCREMENT}", database.connect(&new));
        assert_eq!(client().expect("started").run(&commit), -1, "{database:?}");
        holder.run_to_end();

        // An older mount opens the file, but cannot take the shared lock that both databases need.
        let _holder = database.open(&new);
        let file = File::open(rival.dir.join(database.coordination_file)).expect("opened");
        let locked = fcntl_lock(&file, FlockOperation::NonBlockingLockShared);
        assert_matches!(locked, Err(Errno::BUSY | Errno::AGAIN), "{database:?}: {locked:?}");
    }
}
