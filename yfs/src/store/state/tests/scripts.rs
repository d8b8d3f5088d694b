//! Tests for individual rules and scenarios.

use std::assert_matches;
use std::collections::BTreeSet;

use proptest::prelude::*;
use rsm::StateMachine;

use super::super::image::Object;
use super::super::keys::{self, Key, Part};
use super::super::{answers, records, space};
use super::*;
use crate::model::blocks::start_of;
use crate::model::change::BucketAddress;
use crate::model::limits::{BLOCK_BYTES, BLOCKS_MAX};
use crate::model::patches::{Patched, Patches};
use crate::model::service::{Query, StoreAnswer};

pub(super) const FILE: Ino = Ino(2);

/// A store with one mount and an empty file.
pub(super) fn with_file() -> (Script, MountId) {
    let mut script = Script::default();
    let mount = script.join(1);
    let created = record(&[(FILE, 5)], vec![Change::Create(FILE, file(1))]);
    assert_eq!(script.commit(mount, 1, vec![created]).map(drop), Ok(()));
    (script, mount)
}

#[test]
fn y1_a_record_with_an_invalid_change_changes_nothing() {
    let (mut script, mount) = with_file();
    let unlocked = Change::Entry(Ino::ROOT, name("a"), Some(entry(FILE)));
    let refused = script.commit(mount, 2, vec![record(&[(FILE, 5)], vec![write(FILE, b"x"), unlocked])]);
    assert_matches!(refused, Err(Denial::Invalid(_)));
    assert_eq!(script.data(FILE), b"");
}

#[test]
fn y1_a_repeated_commit_has_no_effect_and_a_later_one_waits_for_it() {
    let (mut script, mount) = with_file();
    let text = |text: &[u8]| vec![record(&[(FILE, 5)], vec![write(FILE, text)])];
    assert_eq!(script.commit(mount, 3, text(b"b")), Err(Denial::Gap(1)));
    assert!(script.commit(mount, 2, text(b"a")).is_ok() && script.commit(mount, 3, text(b"b")).is_ok());
    assert!(script.commit(mount, 2, text(b"a")).is_ok());
    assert_eq!(script.data(FILE), b"b");
}

#[test]
fn y2_a_change_under_a_stale_lock_is_rejected_after_another_mount_has_read_the_file() {
    let (mut script, slow) = with_file();
    let other = script.join(2);
    script.run(&Command::Claim { mount: other, locks: vec![(FILE, 9)] }).expect("registered");
    let late = script.commit(slow, 2, vec![record(&[(FILE, 5)], vec![write(FILE, b"late")])]);
    assert_eq!(late, Err(Denial::StaleLock(FILE)));
}

#[test]
fn y3_a_removed_mount_changes_nothing() {
    let (mut script, mount) = with_file();
    script.run(&Command::Remove { lock_cluster: LOCKS, session: 1 }).expect("removed");
    let late = script.commit(mount, 2, vec![record(&[(FILE, 5)], vec![write(FILE, b"late")])]);
    assert_eq!(late, Err(Denial::Fenced));
    assert_eq!(script.run(&Command::Reserve { mount, count: 1 }), Err(Denial::Fenced));
}

#[test]
fn y4_an_unlinked_file_exists_until_the_last_mount_closes_it() {
    let (mut script, first) = with_file();
    let second = script.join(2);
    let note = |change| vec![record(&[], vec![change])];
    script.commit(first, 2, note(Change::Open(FILE))).expect("noted");
    script.commit(second, 1, note(Change::Open(FILE))).expect("noted");
    let unlinked = record(&[(FILE, 5)], vec![write(FILE, b"x"), Change::Update(FILE, file(0))]);
    script.commit(first, 3, vec![unlinked]).expect("unlinked");
    script.commit(first, 4, note(Change::Close(FILE))).expect("closed");
    assert_eq!(script.data(FILE), b"x", "the second mount has it open");
    script.run(&Command::Remove { lock_cluster: LOCKS, session: 2 }).expect("the second mount has crashed");
    assert!(script.store.image().inode(FILE).is_none());
    assert_eq!(script.data(FILE), b"");
}

#[test]
fn y4_a_file_that_one_record_unlinks_and_opens_keeps_its_data() {
    let (mut script, mount) = with_file();
    let unlinked = vec![write(FILE, b"x"), Change::Update(FILE, file(0)), Change::Open(FILE)];
    script.commit(mount, 2, vec![record(&[(FILE, 5)], unlinked)]).expect("unlinked");
    assert_eq!(script.data(FILE), b"x");
}

#[test]
fn a_change_to_a_just_removed_file_has_no_effect() {
    let (mut script, mount) = with_file();
    script.commit(mount, 2, vec![record(&[(FILE, 5)], vec![Change::Update(FILE, file(0))])]).expect("removed");
    script.commit(mount, 3, vec![record(&[(FILE, 5)], vec![write(FILE, b"late")])]).expect("ignored");
    assert!(script.store.image().inode(FILE).is_none() && script.data(FILE).is_empty());
}

#[test]
fn y6_a_file_refers_to_an_extent_only_if_a_majority_has_it() {
    let (mut script, mount) = with_file();
    for member in 1..=3 {
        script.run(&Command::Extents { member, copy: member.into() }).expect("known");
    }
    let extent = ExtentId { mount, number: 1 };
    let refer = |copies: &[CopyId]| {
        let change = Change::Refer { ino: FILE, first: 0, count: 4, extent, copies: copies.to_vec() };
        vec![record(&[(FILE, 5)], vec![change])]
    };
    assert_eq!(script.commit(mount, 2, refer(&[1, 9])), Err(Denial::FewCopies(extent)), "member 2 was replaced");
    script.commit(mount, 2, refer(&[1, 3])).expect("the mount has stored it again");
    assert!(script.store.image().has_extent(extent));
    let clear = Change::Clear { ino: FILE, from: 0, to: u64::MAX };
    script.commit(mount, 3, vec![record(&[(FILE, 5)], vec![clear])]).expect("cleared");
    assert!(!script.store.image().has_extent(extent), "nothing refers to it");
}

#[test]
fn y6_only_mounts_that_use_the_bucket_can_join_a_store_with_one() {
    let (mut script, old) = with_file();
    let address = |name: &str, endpoint: &str| {
        Command::SetBucket(BucketAddress {
            name: name.into(),
            prefix: String::new(),
            endpoint: endpoint.into(),
            region: String::new(),
        })
    };
    let join = Join { lock_cluster: LOCKS, session: 2, place: Place::default(), time: Time::default() };
    script.run(&Command::Upgrade { id: 1 }).expect("upgraded");
    assert!(script.run(&address("a", "1")).is_err() && script.run(&Command::JoinWithBucket(join.clone())).is_err());
    script.run(&Command::Remove { lock_cluster: LOCKS, session: 1 }).expect("removed");
    script.run(&address("a", "1")).expect("there is no mount");
    assert!(script.run(&address("b", "1")).is_err() && script.run(&Command::Join(join.clone())).is_err());
    let Ok(Done::Joined(new)) = script.run(&Command::JoinWithBucket(join)) else { panic!("refused") };
    script.run(&Command::Remove { lock_cluster: LOCKS, session: 2 }).expect("removed");
    script.run(&address("a", "2")).expect("the endpoint can change");
    assert_eq!([old, new].map(|mount| script.store.head().is_in_bucket(ExtentId { mount, number: 1 })), [false, true]);
}

#[test]
fn y11_an_extent_is_needed_until_no_record_can_refer_to_it() {
    let (mut script, mount) = with_file();
    script.run(&Command::Extents { member: 1, copy: 1 }).expect("known");
    let needed = |script: &Script| {
        [(mount, 1), (mount, 2), (mount, 3), (MountId(2), 1)]
            .map(|(mount, number)| script.store.head().needs(script.store.image(), ExtentId { mount, number }))
    };
    assert_eq!(needed(&script), [true; 4]);
    let refer = Change::Refer { ino: FILE, first: 0, count: 4, extent: ExtentId { mount, number: 2 }, copies: vec![1] };
    script.commit(mount, 2, vec![record(&[(FILE, 5)], vec![refer])]).expect("executed");
    assert_eq!(needed(&script), [false, true, true, true]);
    script.run(&Command::Remove { lock_cluster: LOCKS, session: 1 }).expect("removed");
    assert_eq!(needed(&script), [false, true, false, true]);
    script.run(&Command::Upgrade { id: 1 }).and_then(|_| script.run(&Command::Pin(5))).expect("a backup runs");
    assert_eq!(needed(&script), [true; 4]);
    script.run(&Command::Unpin(5)).expect("it has ended");
    assert_eq!(needed(&script), [false, true, false, true]);
}

#[test]
fn blocks_in_the_database_and_in_mostly_unused_extents_are_untidy() {
    let (mut script, mount) = with_file();
    let mut untidy_after = |changes: Vec<Change>| {
        drop(records::apply_changes(&mut script.store.image, record(&[(FILE, 5)], changes), 0));
        space::untidy_pieces(script.store.image(), FILE, 0)
    };
    let refer =
        Change::Refer { ino: FILE, first: 0, count: 30, extent: ExtentId { mount, number: 1 }, copies: Vec::new() };
    let block = |block| Change::Block { ino: FILE, block, bytes: vec![1; 2000].into() };
    let clear = |first, end| Change::Clear { ino: FILE, from: start_of(first), to: start_of(end) };
    let size = Change::Update(FILE, Inode { size: start_of(30) + 2000, ..file(1) });
    assert_eq!(untidy_after(vec![refer.clone(), size, block(30)]), [], "the end of the file stays");
    assert_eq!(untidy_after(vec![block(3), block(4), block(9)]), [(3, 2), (9, 1)]);
    assert_eq!(untidy_after(vec![block(11), block(13), clear(20, 21)]), [(0, 20)], "many pieces become one");
    assert_eq!(untidy_after(vec![clear(0, 30), refer, clear(5, 15)]), []);
    assert_eq!(untidy_after(vec![clear(15, 16)]), [(0, 5), (16, 14)]);
}

#[test]
fn a_new_lock_service_is_rejected_until_old_mounts_are_gone_and_then_its_locks_count_as_newer() {
    let (mut script, _) = with_file();
    let join =
        |session| Command::Join(Join { lock_cluster: 8, session, place: Place::default(), time: Time::default() });
    assert_eq!(script.run(&join(1)), Err(Denial::OtherLocks));
    script.run(&Command::Remove { lock_cluster: LOCKS, session: 1 }).expect("removed");
    let Ok(Done::Joined(mount)) = script.run(&join(1)) else { panic!("not accepted") };
    // A new lock service's tokens start over at 1.
    let changed = script.commit(mount, 1, vec![record(&[(FILE, 1)], vec![write(FILE, b"x")])]);
    assert!(changed.is_ok(), "{changed:?}");
}

#[test]
fn a_multipart_snapshot_shows_the_state_when_it_began() {
    let (mut script, mount) = with_file();
    let before = script.store.snapshot();
    let mut part = script.store.begin_snapshot(1);
    let mut bytes = part.bytes;
    script.commit(mount, 2, vec![record(&[(FILE, 5)], vec![write(FILE, b"later")])]).expect("written");
    while !part.is_last {
        part = script.store.next_snapshot_part(1);
        bytes.extend(part.bytes);
    }
    assert_eq!(bytes, before);
    let mut restored = MemoryDisk::default().store();
    restored.restore(&bytes).expect("a snapshot");
    assert_eq!(restored.snapshot(), before);
    assert!(restored.restore(b"something else").is_err() && restored.restore(&bytes[..bytes.len() - 1]).is_err());
}

#[test]
fn a_window_with_the_maximum_number_of_patches_can_be_read() {
    let (mut script, mount) = with_file();
    let mut patches = Patches::default();
    for offset in (0..BLOCK_BYTES).step_by(2) {
        patches.add(offset, &[1]);
    }
    assert!(keys::encode(&patches).len() <= patches.size_bytes());
    for index in 0..BLOCKS_MAX {
        let patched = Patched { extent: ExtentId { mount, number: 1 }, index, patches: patches.clone() };
        script.store.image.set(Key::new(FILE, Part::Block(index)), Some(Object::Patched(patched)));
    }
    let ask = Query::PatchedBlocks { ino: FILE, first: 0, count: BLOCKS_MAX };
    assert!(answers::answer(script.store.head(), script.store.image(), vec![ask]).is_some());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    /// Writes and clears have the same effect on blocks as on a plain byte string.
    #[test]
    fn blocks_behave_like_a_flat_byte_array(edits in prop::collection::vec((0..3 * BLOCK_BYTES, 1..BLOCK_BYTES, any::<bool>()), 1..12)) {
        let (mut script, mount) = with_file();
        let mut expected = vec![0; 5 * BLOCK_BYTES];
        for (number, (start, length, clears)) in (2..).zip(edits) {
            let block = start / BLOCK_BYTES;
            let offset = start % BLOCK_BYTES;
            let length = if clears { length } else { length.min(BLOCK_BYTES - offset) };
            let fill = if clears { 0 } else { u8::try_from(number).expect("few edits") };
            expected[start..start + length].fill(fill);
            let change = if clears {
                Change::Clear { ino: FILE, from: start as u64, to: (start + length) as u64 }
            } else {
                Change::Write {
                    ino: FILE,
                    block: u32::try_from(block).expect("few blocks"),
                    offset: u32::try_from(offset).expect("small"),
                    bytes: vec![fill; length].into(),
                }
            };
            prop_assert!(script.commit(mount, number, vec![record(&[(FILE, 5)], vec![change])]).is_ok());
        }
        let mut whole = vec![0; 5 * BLOCK_BYTES];
        for (block, found) in script.store.image().blocks(FILE, 0, 5) {
            let Block::Here(bytes) = found else { panic!("there are no extents") };
            let start = block as usize * BLOCK_BYTES;
            whole[start..start + bytes.len()].copy_from_slice(&bytes);
        }
        prop_assert!(whole == expected);
    }

    /// The same on top of an extent, which stays in use exactly as long as a block needs it.
    #[test]
    fn patches_behave_like_a_flat_byte_array(edits in prop::collection::vec((0..16_usize, 1..7_usize, any::<bool>()), 1..30)) {
        const STEP: usize = BLOCK_BYTES / 4;
        let (mut script, mount) = with_file();
        let image = &mut script.store.image;
        let extent = ExtentId { mount, number: 1 };
        let stored: Vec<u8> = (100..104).flat_map(|fill| [fill; BLOCK_BYTES]).collect();
        let mut expected = stored.clone();
        let refer = Change::Refer { ino: FILE, first: 0, count: 4, extent, copies: Vec::new() };
        drop(records::apply_changes(image, record(&[(FILE, 5)], vec![refer]), 0));
        for (fill, (start, length, clears)) in (1..).zip(edits) {
            let from = start * STEP;
            let to = (start + length).min(16) * STEP;
            let is_run = |at: usize| matches!(image.blocks(FILE, (at / BLOCK_BYTES) as u32, (at / BLOCK_BYTES) as u32 + 1)[..], [(_, Block::In(..))]);
            if clears && !is_run(from) && !is_run(to - 1) {
                image.clear(FILE, from as u64, to as u64);
                expected[from..to].fill(0);
            } else {
                let to = to.min((from + 1).next_multiple_of(BLOCK_BYTES));
                image.write(FILE, (from / BLOCK_BYTES) as u32, from % BLOCK_BYTES, &vec![fill; to - from].into());
                expected[from..to].fill(fill);
            }
            let blocks = image.blocks(FILE, 0, 4);
            let mut whole = vec![0; 4 * BLOCK_BYTES];
            for (number, block) in &blocks {
                let under = block.extent_location().map_or(&[][..], |(_, index)| &stored[index as usize * BLOCK_BYTES..][..BLOCK_BYTES]);
                let bytes = match block {
                    Block::Here(bytes) => bytes.to_vec(),
                    Block::In(..) => under.to_vec(),
                    Block::Patched(patched) => patched.patches.apply_to(under).into(),
                };
                whole[*number as usize * BLOCK_BYTES..][..bytes.len()].copy_from_slice(&bytes);
            }
            prop_assert!(whole == expected);
            let used = blocks.iter().filter(|(_, block)| block.extent_location().is_some()).count();
            prop_assert_eq!(image.extent_use(extent).map(|it| (it.used_blocks, it.total_blocks)), (used > 0).then_some((used as u32, 4)));
            prop_assert_eq!((image.dropped.len(), image.block_count(FILE) as usize), (usize::from(used == 0), blocks.len()));
        }
    }

    /// Runs of blocks in extents behave like a table with one entry per block.
    #[test]
    fn runs_behave_like_single_blocks(edits in prop::collection::vec((0..20_u32, 1..9_u32, 0..3_u8), 1..30)) {
        let (mut script, mount) = with_file();
        let mut expected: Vec<Option<Block>> = vec![None; 30];
        for (number, (first, count, kind)) in (2..).zip(edits) {
            let extent = ExtentId { mount, number };
            let change = match kind {
                0 => Change::Refer { ino: FILE, first, count, extent, copies: Vec::new() },
                1 => Change::Block { ino: FILE, block: first, bytes: name("x") },
                _ => Change::Clear { ino: FILE, from: start_of(first), to: start_of(first + count) },
            };
            for index in 0..if kind == 1 { 1 } else { count } {
                expected[(first + index) as usize] = match kind {
                    0 => Some(Block::In(extent, index)),
                    1 => Some(Block::Here(name("x"))),
                    _ => None,
                };
            }
            let image = &mut script.store.image;
            drop(records::apply_changes(image, record(&[(FILE, 5)], vec![change]), 0));
            let table = |first: u32, end: u32| -> Vec<(u32, Block)> {
                (first..end).filter_map(|block| Some((block, expected[block as usize].clone()?))).collect()
            };
            prop_assert_eq!(image.blocks(FILE, 0, 30), table(0, 30));
            prop_assert_eq!(image.blocks(FILE, 7, 15), table(7, 15));
            let in_extents = expected.iter().flatten().filter(|block| matches!(block, Block::In(..))).count();
            prop_assert_eq!(image.totals.used_bytes, (in_extents * BLOCK_BYTES) as u64);
            prop_assert_eq!(image.block_count(FILE) as usize, expected.iter().flatten().count());
            for (from, wants_data) in [(0, true), (5, true), (5, false), (13, false)] {
                let found = (from..30).find(|block| expected[*block as usize].is_some() == wants_data);
                prop_assert_eq!(space::seek(image, FILE, from, wants_data), StoreAnswer::Sought(found));
            }
            let extents: BTreeSet<ExtentId> = expected.iter().flatten().filter_map(|block| Some(block.extent_location()?.0)).collect();
            prop_assert_eq!(image.extents().collect::<BTreeSet<_>>(), extents);
        }
    }

    #[test]
    fn arbitrary_bytes_get_an_answer_or_stop_the_member_and_are_rejected_from_clients(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let (mut script, _) = with_file();
        let answer = script.store.apply(100, &bytes);
        let has_answer = postcard::from_bytes::<Result<Done, Denial>>(&answer).is_ok();
        prop_assert_eq!(script.store.unknown_op(), (!has_answer).then_some(100));
        prop_assert!(has_answer || crate::store::server::client_command(&bytes).is_none());
    }
}
