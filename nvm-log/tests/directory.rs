//! Stores in real directories: what survives, and which directories and stores are rejected.

use std::assert_matches;
use std::fs;
use std::path::Path;

use nvm_log::{Backend, Error, Frame, Identity, Options, Outcome, SnapshotMeta, Store};

fn options(backend: Backend) -> Options {
    Options { backend, ring_bytes: 64 << 10, ..Options::default() }
}

fn file_options() -> Options {
    options(Backend::File)
}

fn identity() -> Identity {
    Identity { cluster: [0; 16], member: 2, incarnation: [4; 16] }
}

fn frame(op: u64, body: &[u8]) -> Frame {
    Frame { kind: 1, view: 1, first_op: op, count: 1, previous: (1, op - 1), body: body.to_vec() }
}

#[test]
fn a_new_store_opens_fresh_and_later_with_all_flushed_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::format(&dir.path().join("deep/down"), &file_options(), identity()).expect("a new store");
    drop(store);
    let dir = dir.path().join("deep/down");
    let (mut store, contents) = Store::open(&dir, &file_options()).expect("it opens");
    assert_eq!((contents.outcome, contents.identity), (Outcome::Fresh, identity()));
    store.append(&frame(1, b"one")).expect("the medium is sound");
    store.append(&frame(2, b"two")).expect("the medium is sound");
    store.set_control(b"vote").expect("the medium is sound");
    store.set_cluster([8; 16]).expect("the medium is sound");
    store.flush().expect("the medium is sound");
    store.write_snapshot(SnapshotMeta { view: 1, op: 1, tag: 6 }, &[3; 200_000]).expect("the medium is sound");
    store.append(&frame(3, b"never flushed")).expect("the medium is sound");
    // If only the process exits, mapped persistent memory keeps unflushed data too.
    let kept = if store.backend().starts_with("dax") { 3 } else { 2 };
    drop(store);
    let (_store, contents) = Store::open(&dir, &file_options()).expect("it opens");
    assert_eq!(contents.outcome, Outcome::Clean);
    assert_eq!(contents.frames, [frame(1, b"one"), frame(2, b"two"), frame(3, b"never flushed")][..kept]);
    assert_eq!(contents.control.as_deref(), Some(&b"vote"[..]));
    assert_eq!(contents.identity.cluster, [8; 16]);
    assert_eq!(contents.snapshot, Some((SnapshotMeta { view: 1, op: 1, tag: 6 }, vec![3; 200_000])));
}

#[test]
fn opening_a_store_in_use_reports_which_process_holds_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::format(dir.path(), &file_options(), identity()).expect("a new store");
    let error = Store::open(dir.path(), &file_options()).expect_err("it is refused");
    assert_matches!(error, Error::Locked { .. }, "{error}");
    assert!(error.to_string().ends_with("stop that process first"), "{error}");
    if let Error::Locked { pid: Some(pid), .. } = error {
        assert_eq!(pid, std::process::id());
    }
    drop(store);
    Store::open(dir.path(), &file_options()).expect("it opens");
}

#[test]
fn formatting_a_directory_with_parts_of_a_store_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    drop(Store::format(dir.path(), &file_options(), identity()).expect("a new store"));
    let before = fs::read(dir.path().join("store")).expect("it is there");
    assert_matches!(Store::format(dir.path(), &file_options(), identity()), Err(Error::Exists { .. }));
    assert_eq!(fs::read(dir.path().join("store")).expect("it is there"), before);
    fs::remove_file(dir.path().join("store")).expect("it is there");
    fs::write(dir.path().join("snapshot-b"), b"state").expect("it can be written");
    assert_matches!(Store::format(dir.path(), &file_options(), identity()), Err(Error::Exists { .. }));
}

#[test]
fn interrupted_formatting_leaves_no_store_and_can_be_repeated() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("store.new"), [0x55; 70_000]).expect("it can be written");
    fs::write(dir.path().join("snapshot-a"), b"").expect("it can be written");
    assert_matches!(Store::open(dir.path(), &file_options()), Err(Error::NotFound { .. }));
    drop(Store::format(dir.path(), &file_options(), identity()).expect("a new store"));
    assert_eq!(Store::open(dir.path(), &file_options()).expect("it opens").1.outcome, Outcome::Fresh);
}

#[test]
fn a_directory_without_a_valid_store_is_refused_with_a_reason() {
    let dir = tempfile::tempdir().expect("a directory");
    assert_matches!(Store::open(Path::new("/nowhere/at/all"), &file_options()), Err(Error::NotFound { .. }));
    assert_matches!(Store::open(dir.path(), &file_options()), Err(Error::NotFound { .. }));
    fs::write(dir.path().join("store"), b"not a store").expect("it can be written");
    assert_matches!(Store::open(dir.path(), &file_options()), Err(Error::Damaged { .. }));
    fs::write(dir.path().join("store"), vec![7; 1 << 20]).expect("it can be written");
    assert_matches!(Store::open(dir.path(), &file_options()), Err(Error::Damaged { .. }));
    let odd = Options { ring_bytes: 100_000, ..file_options() };
    assert_matches!(Store::format(dir.path(), &odd, identity()), Err(Error::RingSize { bytes: 100_000 }));
}

#[test]
fn a_store_of_another_format_version_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    drop(Store::format(dir.path(), &file_options(), identity()).expect("a new store"));
    let path = dir.path().join("store");
    let mut bytes = fs::read(&path).expect("it is there");
    bytes[8] = 9;
    bytes[0x1008] = 9;
    fs::write(&path, bytes).expect("it can be written");
    assert_matches!(Store::open(dir.path(), &file_options()), Err(Error::Version { found: 9, known: 3 }));
}

#[test]
fn a_store_without_a_control_record_asks_for_a_new_incarnation() {
    let dir = tempfile::tempdir().expect("a directory");
    drop(Store::format(dir.path(), &file_options(), identity()).expect("a new store"));
    let path = dir.path().join("store");
    let mut bytes = fs::read(&path).expect("it is there");
    bytes[0x4000..0x1_8000].fill(0xff);
    fs::write(&path, bytes).expect("it can be written");
    let error = Store::open(dir.path(), &file_options()).expect_err("it is refused");
    assert!(error.to_string().contains("start the member with an empty"), "{error}");
}

#[test]
fn a_lost_durable_control_record_is_reported_as_damage_without_using_the_older_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut store = Store::format(dir.path(), &file_options(), identity()).expect("a new store");
    store.set_control(b"promised 1").expect("the medium is sound");
    store.flush().expect("the medium is sound");
    store.set_control(b"promised 2").expect("the medium is sound");
    store.close().expect("the medium is sound");
    let path = dir.path().join("store");
    let whole = fs::read(&path).expect("it is there");
    let mut lost = 0;
    for slot in [[0x4000, 0xe000], [0x9000, 0x1_3000]] {
        let mut bytes = whole.clone();
        for at in slot {
            bytes[at + 9] ^= 1;
        }
        fs::write(&path, &bytes).expect("it can be written");
        match Store::open(dir.path(), &file_options()) {
            Ok((_, contents)) => assert_eq!(contents.control.as_deref(), Some(&b"promised 2"[..])),
            Err(error) => {
                assert_matches!(error, Error::Damaged { .. }, "{error}");
                lost += 1;
            }
        }
    }
    assert_eq!(lost, 1);
}

#[test]
fn the_shm_back_end_needs_tmpfs_and_is_volatile() {
    let on_disk = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let shm = options(Backend::Shm);
    if let Err(error) = Store::format(on_disk.path(), &shm, identity()) {
        assert_matches!(error, Error::NotTmpfs { .. }, "{error}");
        let unmapped = Options { may_map: false, ..file_options() };
        let store = Store::format(on_disk.path(), &unmapped, identity()).expect("a new store");
        assert_eq!((store.backend().as_str(), store.is_mapped()), ("file, durable", false));
    }
    let dir = tempfile::tempdir_in("/dev/shm").expect("a directory");
    let mut store = Store::format(dir.path(), &shm, identity()).expect("a new store");
    assert_eq!((store.backend().as_str(), store.is_mapped()), ("shm, volatile", true));
    for op in 1..=100 {
        store.append(&frame(op, &[op as u8; 300])).expect("the medium is sound");
    }
    // The written frames outlive the process even without a flush.
    drop(store);
    assert_matches!(Store::open(dir.path(), &file_options()), Err(Error::OtherBackend { .. }));
    let (store, contents) = Store::open(dir.path(), &shm).expect("it opens");
    assert!(contents.volatile);
    assert_eq!((contents.last_op, contents.frames.len(), contents.outcome), (100, 100, Outcome::Clean));
    drop(store);
    let plain = tempfile::tempdir_in("/dev/shm").expect("a directory");
    assert_eq!(
        Store::format(plain.path(), &file_options(), identity()).expect("a new store").backend(),
        "file, volatile"
    );
}

#[test]
fn only_a_closed_store_can_be_removed() {
    let dir = tempfile::tempdir().expect("a directory");
    let options = options(Backend::File);
    let store = Store::format(dir.path(), &options, identity()).expect("formatted");
    assert_matches!(Store::remove(dir.path()), Err(Error::Locked { .. }));
    drop(store);
    Store::remove(dir.path()).expect("removed");
    assert_matches!(Store::open(dir.path(), &options), Err(Error::NotFound { .. }));
    Store::remove(dir.path()).expect("nothing to remove");
    Store::format(dir.path(), &options, identity()).expect("formatted anew");
}

#[test]
fn a_volatile_store_from_an_earlier_boot_is_refused() {
    let dir = tempfile::tempdir_in("/dev/shm").expect("a directory");
    drop(Store::format(dir.path(), &options(Backend::Shm), identity()).expect("a new store"));
    let path = dir.path().join("store");
    let mut bytes = fs::read(&path).expect("it is there");
    for at in [0, 0x1000] {
        let salt = u64::from_le_bytes(bytes[at + 16..at + 24].try_into().expect("eight bytes"));
        bytes[at + 88] ^= 1;
        bytes[at + 12..at + 16].fill(0);
        let sum = crc32c::crc32c_append((salt ^ (salt >> 32)) as u32, &bytes[at..at + 256]);
        bytes[at + 12..at + 16].copy_from_slice(&sum.to_le_bytes());
    }
    fs::write(&path, bytes).expect("it can be written");
    assert_matches!(Store::open(dir.path(), &options(Backend::Shm)), Err(Error::OtherBoot));
}
