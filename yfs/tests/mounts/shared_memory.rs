//! SQLite in WAL mode, LMDB, Berkeley DB and TDB, which work on only one mount at a time (K6).
//!
//! `YFS_TEST_OLDER_MOUNT=FILE` runs the rival in the last test with an older version of `yfs`.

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
use crate::replays::{error_code, losses, outlast_lease, start, sync, wait_for_session};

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

/// Starts a process with the classes in [`COUNTERS`]. Returns `None` and reports a skip if LMDB is missing.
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
    error_code(File::options().write(true).open(path))
}

#[test]
fn a_database_is_rejected_on_a_second_mount_until_the_first_has_closed_it() {
    let Some(cluster) = Cluster::small() else { return };
    let first = cluster.mount(1);
    let second = Mount::start(&cluster, "second", &[]);
    for database in DATABASES {
        let Some(mut holder) = database.open(&first) else { return };
        // The database is new, so this shows that its first open claims it.
        database.assert_rejected(&second.dir);
        assert_eq!(holder.run(INCREMENT), 0);
        let reason = format!("/{} is in use on another mount", database.coordination_file);
        wait_until("the log says why", || second.log().contains(&reason));

        // The claim lasts as long as any process has the database open.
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
            // A backup that is still reading the file does not keep the application out.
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
        assert_eq!(error_code(File::create(second.join("db-shm"))), Some(libc::EBUSY));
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
fn a_file_with_the_sqlite_suffix_is_ordinary_if_no_database_is_next_to_it() {
    with_mounts("no-database", |[first, second]| {
        fs::create_dir(first.join("directory")).expect("created");
        for name in ["backup-shm", "directory-shm", "-shm"] {
            let _holders = [open(&first.join(name)), open(&first.join(name))];
            assert_eq!(open_for_writing(&second.join(name)), None, "{name}");
        }
    });
}

/// Starts a process in a directory, with a module from a Debian package. Reports a skip if that is missing.
fn start_with(package: &str, dir: &Path) -> Option<Python> {
    let mut python = Python::start()?;
    if python.run(&format!("import {package}; os.chdir({dir:?}); ERRORS += (RuntimeError,)")) != 0 {
        test_size::skip(&format!("it needs python3-{package}"));
        return None;
    }
    Some(python)
}

/// Has the processes run a line concurrently. `own` is each one's number.
fn run_concurrently(processes: &mut [Python], line: &str) -> Vec<i32> {
    std::thread::scope(|scope| {
        let start = |(own, process): (usize, _)| {
            scope.spawn(move || Python::run(process, &format!("own = {own}; exec({line:?})")))
        };
        let threads: Vec<_> = processes.iter_mut().enumerate().map(start).collect();
        threads.into_iter().map(|thread| thread.join().expect("it ends")).collect()
    })
}

/// Stores 100 records in `db`, and checks the records from some of the processes.
const STORE: &str = "for key in range(100): db[b'%d-%d' % (own, key)] = b'%d' % key * 50";
const CHECK: &str = "assert dict((key, db[key]) for key in db.keys()) == \
    {b'%d-%d' % (n, k): b'%d' % k * 50 for n in writers for k in range(100)}";

#[test]
fn a_tdb_database_with_any_name_is_rejected_on_a_second_mount_until_the_first_has_closed_it() {
    with_mounts("tdb", |[first, second]| {
        for (name, flags) in [("a.tdb", "tdb.DEFAULT"), ("b.ldb", "tdb.DEFAULT"), ("c", "tdb.CLEAR_IF_FIRST")] {
            let (Some(mut holder), Some(mut rival)) = (start_with("tdb", &first), start_with("tdb", &second)) else {
                return;
            };
            let connect = format!("db = tdb.Tdb({name:?}, 0, {flags}, os.O_RDWR | os.O_CREAT)");
            assert_eq!([holder.run(&connect), rival.run(&connect)], [0, libc::EBUSY], "{name} is new");
            assert_eq!(holder.run("db[b'key'] = b'value'; db.close()"), 0);
            assert_eq!([rival.run(&connect), holder.run(&connect)], [0, libc::EBUSY], "{name} exists");
            assert_eq!(rival.run(&format!("assert {flags} or db[b'key'] == b'value'")), 0);
        }
    });
}

#[test]
fn two_mounts_that_create_a_tdb_database_at_once_do_not_corrupt_it() {
    with_mounts("tdb-race", |mounts| {
        let Some(mut processes) = mounts.iter().map(|dir| start_with("tdb", dir)).collect::<Option<Vec<_>>>() else {
            return;
        };
        for name in 0..5 {
            let connect = format!("db = tdb.Tdb('{name}.tdb', 0, tdb.DEFAULT, os.O_RDWR | os.O_CREAT)");
            let results = run_concurrently(&mut processes, &format!("{connect}\n{STORE}"));
            assert_eq!(run_concurrently(&mut processes, "db = None"), [0, 0]);
            let writers: Vec<usize> = (0..2).filter(|own| results[*own] == 0).collect();
            assert!(!writers.is_empty(), "{results:?}");
            assert_eq!(processes[0].run(&format!("{connect}; writers = {writers:?}; {CHECK}; db = None")), 0);
        }
    });
}

#[test]
fn processes_on_one_mount_share_a_tdb_database_that_another_mount_then_reads() {
    with_mounts("tdb-one-mount", |[first, second]| {
        let Some(mut processes) = (0..3).map(|_| start_with("tdb", &first)).collect::<Option<Vec<_>>>() else { return };
        let connect = "db = tdb.Tdb('a.tdb', 0, tdb.DEFAULT, os.O_RDWR | os.O_CREAT)";
        assert_eq!(run_concurrently(&mut processes, &format!("{connect}\n{STORE}")), [0; 3]);
        fs::read(second.join("a.tdb")).expect("a backup can read it");
        for process in processes {
            process.run_to_end();
        }
        let mut next = start_with("tdb", &second).expect("started");
        assert_eq!(next.run(&format!("{connect}; writers = range(3); {CHECK}")), 0);
    });
}

#[test]
fn files_that_only_resemble_those_of_tdb_or_berkeley_db_are_ordinary() {
    with_mounts("look-alikes", |[first, second]| {
        let texts =
            [("alloys.tdb", "ELEMENT FE"), ("notes", "TDB file\nformat"), ("__db.register", ""), ("__db.1", "")];
        for (name, text) in texts {
            let holder = open(&first.join(name));
            fcntl_lock(&holder, FlockOperation::LockExclusive).expect("locked");
            holder.write_all_at(text.as_bytes(), 0).expect("written");
            fcntl_lock(&holder, FlockOperation::LockShared).expect("locked");
            assert_eq!(fcntl_lock(open(&second.join(name)), FlockOperation::LockShared), Ok(()), "{name}");
        }
        // Copying a database takes no lock.
        let copy = open(&first.join("copy.tdb"));
        copy.write_all_at(b"TDB file\n\0", 0).expect("written");
        assert_eq!(open_for_writing(&second.join("copy.tdb")), None);
    });
}

#[test]
fn a_berkeley_db_region_cannot_be_deleted_while_another_mount_uses_it() {
    with_mounts("regions", |[first, second]| {
        let [_own, foreign] = ["__db.001", "__db.002"].map(|name| open(&first.join(name)));
        assert_eq!(rustix::fs::unlink(first.join("__db.001")), Ok(()));
        assert_eq!(rustix::fs::unlink(second.join("__db.002")), Err(Errno::BUSY));
        drop(foreign);
        wait_until("the claim has ended", || fs::remove_file(second.join("__db.002")).is_ok());
    });
}

#[test]
fn berkeley_db_on_a_second_mount_waits_until_the_first_has_closed_its_environment() {
    const CONNECT: &str = "from bsddb3.db import *; ERRORS += (DBError,); env = DBEnv(); \
        env.open('.', DB_CREATE | DB_INIT_CDB | DB_INIT_MPOOL); db = DB(env); db.open('data', DB_BTREE, DB_CREATE)";
    const CLOSE: &str = "db.close(); env.close()";
    let Some(cluster) = Cluster::small() else { return };
    let first = cluster.mount(1);
    let second = Mount::start(&cluster, "second", &[]);
    let Some(mut holders) = (0..2).map(|_| start_with("bsddb3", &first)).collect::<Option<Vec<_>>>() else { return };
    let mut rival = start_with("bsddb3", &second.dir).expect("started");
    for holder in &mut holders {
        assert_eq!(holder.run(CONNECT), 0);
    }

    // Berkeley DB retries an `open` that fails with `EBUSY`.
    let rival = std::thread::spawn(move || [CONNECT, "own = 2", STORE, CLOSE].map(|line| rival.run(line)));
    wait_until("the rival has tried", || {
        rival.is_finished() || second.log().contains("/__db.001 is in use on another mount")
    });
    assert!(!rival.is_finished(), "both mounts have used the environment");
    assert_eq!(run_concurrently(&mut holders, &format!("{STORE}\n{CLOSE}")), [0, 0]);
    assert_eq!(rival.join().expect("it ends"), [0; 4]);
    assert_eq!(holders[0].run(&format!("{CONNECT}; writers = range(3); {CHECK}")), 0);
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

/// Starts two processes for each database in `own`, one idle and one in a transaction. The counter is at 10.
fn start_holders(mount: &Mount) -> Option<Vec<(Database, Python, Python)>> {
    let dir = mount.dir.join("own");
    let mut holders = Vec::new();
    for database in DATABASES {
        let mut idle = database.open(&dir)?;
        let mut writer = database.open(&dir)?;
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
        for process in [idle, writer] {
            process.run_to_end();
        }
        database.assert_count(&other, 12);
    }
    assert_eq!(losses(&mount.dir, &[]).0, Some(0));
}

#[test]
fn no_process_commits_after_another_mount_has_opened_its_database_during_an_outage() {
    let Some(cluster) = Cluster::small() else { return };
    // The dirty pages count as a loss, but that alone must not be what stops the processes.
    let mount = start(&cluster, &["--errors", "continue"]);
    let Some(holders) = start_holders(&mount) else { return };
    // This process cannot start the rivals while it has files open on a paused mount.
    let mut plain = client().expect("started");
    let own = mount.dir.join("own");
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
    let new = cluster.mount(1);
    let rival = Mount::start_of(&older, &cluster, "rival", &[]);
    for database in DATABASES {
        let Some(holder) = database.open(&rival.dir) else { return };
        // Alongside an older mount, which has no claim, SQLite falls back to a read-only connection.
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
