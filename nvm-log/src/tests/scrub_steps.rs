//! Runs scrub steps on real files while the store is being written to.

use std::path::Path;

use crate::{Backend, Finding, Frame, Identity, Options, SnapshotMeta, Store};

const LOG_BYTES: u64 = 64 << 10;

fn open(dir: &Path, backend: Backend) -> Store {
    let options = Options { ring_bytes: LOG_BYTES, backend, ..Options::default() };
    Store::format(dir, &options, Identity { cluster: [0; 16], member: 1, incarnation: [7; 16] }).expect("formatted");
    Store::open(dir, &options).expect("it opens").0
}

fn append(store: &mut Store) {
    let previous = store.last_viewstamp();
    let frame = Frame { view: 1, first_op: previous.1 + 1, count: 1, previous, body: vec![0xab; 9000], kind: 0 };
    store.append(&frame).expect("there is room");
    store.flush().expect("the medium is sound");
}

/// Appends, truncates, takes a snapshot and releases older ops. Four calls overwrite everything but the superblock.
fn churn(store: &mut Store) {
    append(store);
    append(store);
    let op = store.last_op() - 1;
    store.truncate_after(op).expect("it is in the log");
    store.write_snapshot(SnapshotMeta { view: 1, op, tag: 0 }, &[op as u8; 5000]).expect("there is room");
    store.release_prefix(op - 1).expect("the snapshot covers it");
    store.flush().expect("the medium is sound");
}

/// The findings of one round. `meanwhile` runs between planning each step and running it.
fn round(store: &mut Store, budget_bytes: u64, meanwhile: impl Fn(&mut Store)) -> Vec<Finding> {
    let mut findings = Vec::new();
    for _ in 0..20 {
        let step = store.next_scrub_step(budget_bytes).expect("the store has files");
        meanwhile(store);
        let scrubbed = store.conclude_scrub(step.run()).expect("the medium is sound");
        findings.extend(scrubbed.findings);
        if scrubbed.is_round_complete {
            return findings;
        }
    }
    panic!("the round does not end");
}

fn for_each_backend(test: impl Fn(Store, &Path)) {
    for (dir, backend) in [(tempfile::tempdir(), Backend::File), (tempfile::tempdir_in("/dev/shm"), Backend::Shm)] {
        let dir = dir.expect("a directory");
        test(open(dir.path(), backend), dir.path());
    }
}

#[test]
fn data_overwritten_during_a_step_is_a_mismatch_but_not_a_finding() {
    for_each_backend(|mut store, _| {
        churn(&mut store);
        for part in ["the log", "the snapshot and the control records"] {
            let step = store.next_scrub_step(u64::MAX).expect("the store has files");
            for _ in 0..4 {
                churn(&mut store);
            }
            let report = step.run().expect("the medium is sound");
            assert!(report.has_mismatches(), "{part}");
            assert_eq!(store.conclude_scrub(Ok(report)).expect("the medium is sound").findings, [], "{part}");
        }
    });
}

#[test]
fn a_round_ends_without_findings_however_fast_the_store_is_written() {
    for_each_backend(|mut store, _| {
        churn(&mut store);
        for count in [0, 1, 2, 4] {
            for budget_bytes in [1, u64::MAX] {
                assert_eq!(round(&mut store, budget_bytes, |store| (0..count).for_each(|_| churn(store))), []);
            }
        }
    });
}

#[test]
fn damage_is_found_although_the_log_grows_during_the_step() {
    use std::os::unix::fs::FileExt;
    for_each_backend(|mut store, dir| {
        append(&mut store);
        let file = std::fs::File::options().write(true).open(dir.join("store")).expect("it exists");
        file.write_all_at(&[0], store.superblock.geometry.offset(100)).expect("written");
        assert_eq!(round(&mut store, u64::MAX, append), [Finding::Log { ops: 1..=2 }]);
    });
}

#[test]
fn an_unfinished_step_does_not_keep_the_store_locked() {
    for_each_backend(|store, dir| {
        let step = store.next_scrub_step(u64::MAX).expect("the store has files");
        store.close().expect("the medium is sound");
        Store::remove(dir).expect("it is not locked");
        step.run().expect("its files are still open");
    });
}
