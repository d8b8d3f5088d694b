//! Tests with damaged files and file system errors.

use std::assert_matches;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;

use lock_journal::object_store::ObjectStoreExt;
use lock_journal::object_store::path::Path;
use lock_journal::{Bytes, Error, Journal};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tempfile::TempDir;

use crate::bank::balances;
use crate::client::{Client, begin, read};
use crate::setup::{LONG_LEASE, Setup, files, open_store};

/// Flips one bit of a file, and returns its previous content.
async fn flip_bit(setup: &Setup, path: &Path) -> Bytes {
    let good = setup.store.get(path).await.expect("it exists").bytes().await.expect("read");
    let mut bad = good.to_vec();
    let mut random = StdRng::seed_from_u64(test_size::seed());
    bad[random.random_range(0..good.len())] ^= 1 << random.random_range(0..8);
    setup.store.put(path, bad.into()).await.expect("written");
    good
}

/// Leaves behind a log with one entry per commit, whose owner no cluster knows about.
fn leave_orphaned_log(setup: &mut Setup, commits: &[&str]) -> Vec<Path> {
    let victim = Client::open(setup, LONG_LEASE);
    for commit in commits {
        victim.run(&format!("commit {commit}"));
    }
    victim.kill();
    drop(setup.replace_servers());
    setup.list("logs").into_iter().map(Path::from).collect()
}

async fn assert_damaged(setup: &Setup, file: &Path) {
    let opened = Journal::open(setup.locks(), Arc::clone(&setup.store), &setup.name).await;
    assert_matches!(&opened, Err(Error::Damaged(path)) if path == file);
}

pub(crate) fn a_damaged_entry_in_the_middle_of_a_log_is_reported(mut setup: Setup) {
    let entries = leave_orphaned_log(&mut setup, &["a=1", "b=1", "c=1"]);
    setup.run(async {
        flip_bit(&setup, &entries[1]).await;
        assert_damaged(&setup, &entries[1]).await;
        // The operator gives up on that transaction.
        setup.store.delete(&entries[1]).await.expect("deleted");
        assert_eq!(read(&setup.open().await, "a b c").await.expect("read"), "a=1 b= c=1");
    });
}

pub(crate) fn a_damaged_newest_entry_is_reported_and_kept(mut setup: Setup) {
    let entries = leave_orphaned_log(&mut setup, &["a=1 b=1", "a=2 b=2"]);
    setup.run(async {
        let good = flip_bit(&setup, &entries[1]).await;
        for _ in 0..3 {
            assert_damaged(&setup, &entries[1]).await;
        }
        setup.store.put(&entries[1], good.into()).await.expect("restored");
        assert_eq!(read(&setup.open().await, "a b").await.expect("read"), "a=2 b=2");
    });
    assert_eq!(setup.list("logs").len(), 1, "the failed opens leave no seal");
    assert_eq!(setup.list("probes"), [""; 0]);
}

pub(crate) fn a_damaged_version_does_not_replace_its_log_entry(mut setup: Setup) {
    let victim = Client::open(&setup, LONG_LEASE);
    victim.run("commit a=1");
    victim.run("flush");
    victim.kill();
    drop(setup.replace_servers());
    let version = setup.list("objects")[0].as_str().into();
    setup.run(async {
        flip_bit(&setup, &version).await;
        assert_damaged(&setup, &version).await;
        setup.store.delete(&version).await.expect("deleted");
        assert_eq!(read(&setup.open().await, "a").await.expect("read"), "a=1");
    });
}

pub(crate) fn an_unreadable_object_is_not_reported_as_missing(setup: Setup) {
    setup.run(async {
        let journal = setup.open().await;
        begin(&journal, "a=1").await.expect("locked").commit().await.expect("committed");
        journal.close().await.expect("closed");
    });
    let file = std::path::Path::new(&setup.storage).join(&setup.list("objects")[0]);
    let good = std::fs::read(&file).expect("read");
    // A symlink that points to itself makes every `stat` fail.
    std::fs::remove_file(&file).and_then(|()| std::os::unix::fs::symlink(&file, &file)).expect("replaced");
    setup.run(async {
        let journal = setup.open().await;
        let value = journal.read("a").await;
        assert_matches!(value, Err(Error::Storage(_)));
        std::fs::remove_file(&file).and_then(|()| std::fs::write(&file, good)).expect("restored");
        assert_eq!(read(&journal, "a").await.expect("read"), "a=1");
    });
}

pub(crate) fn a_commit_whose_directory_is_not_flushed_is_uncertain(setup: Setup) {
    let client = Client::open(&setup, LONG_LEASE);
    client.run("commit a=1 b=1");
    let entry = std::path::Path::new(&setup.storage).join(&setup.list("logs")[0]);
    let mut strace = Command::new("strace");
    strace.args(["-f", "-etrace=fsync", "-einject=fsync:error=EIO:when=1", "-p", &client.pid().to_string(), "-P"]);
    let Ok(mut strace) = strace.arg(entry.parent().expect("a directory")).stderr(Stdio::piped()).spawn() else {
        return test_size::skip("a_commit_whose_directory_is_not_flushed_is_uncertain (no strace)");
    };
    let mut lines = BufReader::new(strace.stderr.take().expect("a pipe")).lines().map_while(Result::ok);
    if lines.any(|line| line.contains(" attached")) {
        let answer = client.run_command("commit a=2 b=2");
        assert!(answer.starts_with("Uncertain"), "{answer}");
        assert_eq!(Client::open(&setup, LONG_LEASE).run_command("read a b"), "a=2 b=2");
    } else {
        test_size::skip("a_commit_whose_directory_is_not_flushed_is_uncertain (strace may not attach)");
    }
    drop(client);
    strace.wait().expect("it ends with the client");
}

pub(crate) fn an_object_is_not_reported_as_missing_when_the_store_has_lost_the_journal(setup: Setup) {
    setup.run(async {
        let journal = setup.open().await;
        open_store(&setup.storage).delete(&format!("{}/format", setup.name).into()).await.expect("deleted");
        let value = journal.read("a").await;
        assert_matches!(value, Err(Error::Storage(_)));
    });
}

/// Stores `a=1`. Returns an empty directory that stands in for the store's mount point.
fn share_with_an_object(setup: &Setup) -> TempDir {
    setup.run(async {
        let journal = setup.open().await;
        begin(&journal, "a=1").await.expect("locked").commit().await.expect("committed");
        journal.close().await.expect("closed");
    });
    TempDir::new_in(files()).expect("a directory")
}

/// Simulates an unmount, or the remount that follows it.
fn toggle_mount(directory: &str, mount_point: &TempDir) {
    renameat_with(CWD, directory, CWD, mount_point.path(), RenameFlags::EXCHANGE).expect("exchanged");
}

pub(crate) fn an_empty_mount_point_gives_errors_until_the_share_is_back(setup: Setup) {
    let mount_point = share_with_an_object(&setup);
    setup.run(async {
        let reader = setup.open().await;
        let writer = setup.open().await;
        begin(&writer, "b=1").await.expect("locked").commit().await.expect("committed");
        toggle_mount(&setup.storage, &mount_point);
        let value = reader.read("a").await;
        assert_matches!(&value, Err(Error::Storage(error)) if error.to_string().contains("mounted,"));
        assert!(writer.flush().await.is_err());
        let committed = begin(&writer, "b=2").await.expect("cached").commit().await;
        assert_matches!(committed, Err(Error::Uncertain(_)));
        let opened = Journal::open(setup.locks(), Arc::clone(&setup.store), &setup.name).await;
        assert_matches!(opened, Err(Error::Storage(_)));
        toggle_mount(&setup.storage, &mount_point);
        assert_eq!(read(&reader, "a b").await.expect("read"), "a=1 b=1");
    });
    assert_eq!(mount_point.path().read_dir().expect("listed").count(), 0);
}

pub(crate) fn remounting_a_share_during_requests_never_gives_a_wrong_result(setup: Setup) {
    let mount_point = share_with_an_object(&setup);
    let mut stored = 0;
    let object = setup.list("objects")[0].as_str().into();
    let (running, ended) = std::sync::mpsc::channel::<()>();
    std::thread::scope(|threads| {
        let _running = running;
        let directory = &setup.storage;
        let mount_point = &mount_point;
        threads.spawn(move || {
            while ended.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
                for _ in 0..2 {
                    toggle_mount(directory, mount_point);
                }
            }
        });
        setup.run(async {
            while stored < 50 {
                let found = setup.store.head(&object).await;
                assert!(!matches!(found, Err(lock_journal::object_store::Error::NotFound { .. })));
                let path = format!("{}/new/{stored}", setup.name).into();
                stored += usize::from(setup.store.put(&path, "x".into()).await.is_ok());
            }
        });
    });
    assert_eq!((setup.list("new").len(), mount_point.path().read_dir().expect("listed").count()), (stored, 0));
}

/// The fixture was written by the example, which was then killed, so it contains objects and an unreplayed log.
pub(crate) fn a_journal_of_version_0_1_2_opens_completely(setup: Setup) {
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/bank-6184f6a8.tar.gz");
    assert!(Command::new("tar").args(["xzf", fixture, "-C", &setup.storage]).status().expect("tar runs").success());
    let file = |name: &str| std::fs::read_to_string(format!("{}/{name}", setup.storage)).expect("in the fixture");
    setup.run(async {
        let journal = Journal::open(setup.locks(), Arc::clone(&setup.store), "bank").await.expect("it opens");
        assert_eq!(format!("{:?}, sum 1000\n", balances(&journal).await.expect("read")), file("audit.txt"));
        let receipts = journal.read_all(file("confirmed.txt").lines()).await.expect("read");
        assert!(receipts.len() > 128 && receipts.iter().all(Option::is_some));
    });
}
