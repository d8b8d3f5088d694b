use super::*;
use crate::model::inode::{Extra, Time};

fn inode(size: u64) -> Inode {
    let time = Time::default();
    let extra = Extra::None;
    Inode {
        mode: 0o100_644,
        uid: 0,
        gid: 0,
        links: 1,
        size,
        device: 0,
        accessed_at: time,
        modified_at: time,
        changed_at: time,
        extra,
    }
}

fn record(locks: &[Ino], changes: Vec<Change>) -> Record {
    Record { locks: locks.iter().map(|ino| (*ino, 1)).collect(), changes }
}

fn resize(pending: &mut Pending, ino: Ino, size: u64) -> RecordNumber {
    pending.append(record(&[ino], vec![Change::Update(ino, inode(size))]), NewExtents::default())
}

/// Appends an extent of 8 blocks, starting at block 1. Without a new size, it only moves data.
fn append_extent(pending: &mut Pending, ino: Ino, size_before: u64, size: Option<u64>) -> RecordNumber {
    let extent = ExtentId { mount: MountId(1), number: 0 };
    let refer = Change::Refer { ino, first: 1, count: 8, extent, copies: Vec::new() };
    let changes = [refer].into_iter().chain(size.map(|size| Change::Update(ino, inode(size)))).collect();
    let data = (1..=8).flat_map(|block| [block; BLOCK_BYTES]).collect();
    pending.append(record(&[ino], changes), NewExtents { data: vec![data], size_before })
}

/// The records that can be sent, with the number of the first one.
fn send(pending: &mut Pending) -> (u64, Vec<Record>) {
    let mut first = 0;
    let mut all = Vec::new();
    for (commit, _) in pending.encode_commits(usize::MAX) {
        assert!(commit.len() <= COMMAND_MAX_BYTES);
        let Ok(Command::Commit { number, records, .. }) = postcard::from_bytes(&commit) else { panic!("a commit") };
        first = if all.is_empty() { number } else { first };
        assert_eq!(number, first + all.len() as u64);
        all.extend(records);
    }
    (first, all)
}

#[test]
fn a_diverted_write_keeps_its_place_and_its_size_always_matches_its_data() {
    let mut pending = Pending::new(MountId(1), 0);
    let file = Ino(3);
    let large = append_extent(&mut pending, file, start_of(5), Some(start_of(9)));
    let small = resize(&mut pending, Ino(4), 1);
    append_extent(&mut pending, file, start_of(9), Some(start_of(9)));
    assert_eq!((send(&mut pending).1.len(), pending.last_independent()), (0, small));
    assert_eq!(pending.divert(small), [Diverted { ino: file, first: 1, count: 8, is_new: true }]);
    let (_, records) = send(&mut pending);
    let mut blocks = Vec::new();
    let mut sizes = Vec::new();
    for change in records.iter().flat_map(|record| &record.changes) {
        match change {
            Change::Block { block, bytes, .. } if bytes[..] == [*block as u8; BLOCK_BYTES] => blocks.push(*block),
            Change::Update(_, inode) => sizes.push((blocks.len(), inode.size)),
            other => panic!("{other:?}"),
        }
    }
    assert!(blocks.into_iter().eq(1..=8));
    assert_eq!(sizes, [(3, start_of(5)), (6, start_of(7)), (8, start_of(9)), (8, start_of(9)), (8, 1)]);
    assert_eq!([3, 1, 1].map(|count| pending.on_confirmed(count)), [large - 1, large, small]);

    let [abandoned, used] = [1, 2].map(|number| ExtentId { mount: MountId(1), number });
    assert!(pending.has_abandoned() && !pending.on_stored(abandoned, &[0]) && pending.on_stored(used, &[0]));
    assert_eq!(send(&mut pending).0, 6);
    pending.on_confirmed(1);
    assert_eq!(pending.bytes(), 0);
}

#[test]
fn one_file_that_fills_the_log_behind_its_upload_does_not_block_the_others() {
    let mut pending = Pending::new(MountId(1), 0);
    let ino = Ino(3);
    append_extent(&mut pending, ino, 0, Some(start_of(9)));
    let block = Change::Block { ino, block: 0, bytes: vec![1; BLOCK_BYTES].into() };
    let write = record(&[ino], vec![block, Change::Update(ino, inode(start_of(9)))]);
    pending.append(write.clone(), NewExtents::default());
    assert_eq!(pending.last_independent(), 0);
    while pending.record_bytes < PENDING_MAX_BYTES {
        pending.append(write.clone(), NewExtents::default());
    }
    pending.divert(pending.last_independent());
    assert!(!pending.is_blocked());
}

#[test]
fn a_diverted_move_sends_no_data() {
    let mut pending = Pending::new(MountId(1), 0);
    let moved = append_extent(&mut pending, Ino(3), start_of(9), None);
    assert!(pending.uploading_files(moved).is_empty() && !pending.divert(moved)[0].is_new);
    assert_eq!(send(&mut pending).1, [record(&[Ino(3)], Vec::new())]);
}

#[test]
fn a_replay_has_only_the_changes_that_were_not_executed_and_stores_their_extents_again() {
    let mut old = Pending::new(MountId(1), 0);
    let file = Ino(3);
    resize(&mut old, file, 1);
    old.append(record(&[], vec![Change::Open(file)]), NewExtents::default());
    append_extent(&mut old, file, 1, Some(start_of(9)));
    append_extent(&mut old, file, start_of(9), None);
    old.on_stored(ExtentId { mount: MountId(1), number: 1 }, &[5]);
    assert_eq!(send(&mut old).1.len(), 3);
    assert!(!old.drop_executed(4) && old.drop_executed(1) && !old.drop_executed(0));

    let mut new = Pending::new(MountId(2), 7);
    let numbers: Vec<_> = old.take_changes().into_iter().map(|(record, data)| new.append(record, data)).collect();
    new.mark_as_replay();
    let extent = ExtentId { mount: MountId(2), number: 8 };
    assert!(numbers == [1] && new.is_blocked() && new.to_store.iter().map(|(id, _)| *id).eq([extent]));
    new.on_stored(extent, &[6]);
    let is_replay = |pending: &mut Pending| {
        matches!(postcard::from_bytes(&pending.encode_commits(usize::MAX)[0].0), Ok(Command::Replay { .. }))
    };
    assert!(is_replay(&mut new));
    new.on_confirmed(1);
    resize(&mut new, file, 1);
    assert!(!is_replay(&mut new));
}

#[test]
fn a_change_between_unfinished_moves_counts_until_it_is_confirmed() {
    let mut pending = Pending::new(MountId(1), 0);
    let file = Ino(3);
    append_extent(&mut pending, file, start_of(9), None);
    pending.append(record(&[], vec![Change::Close(file)]), NewExtents::default());
    assert!(!pending.has_application_changes());

    resize(&mut pending, Ino(4), 1);
    append_extent(&mut pending, file, start_of(9), None);
    assert!(pending.has_application_changes());

    pending.on_stored(ExtentId { mount: MountId(1), number: 1 }, &[5]);
    assert_eq!(send(&mut pending).1.len(), 3);
    assert!(pending.has_application_changes());

    pending.on_confirmed(3);
    assert!(!pending.is_empty());
    assert!(!pending.has_application_changes());
}
