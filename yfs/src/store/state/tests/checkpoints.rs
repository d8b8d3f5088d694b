//! Tests for the database rules Y7 to Y10, and for the consistency check.

use proptest::prelude::*;
use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64;
use test_size::short_or_long;

use super::memory_disk::Table;
use super::scripts::{FILE, with_file};
use super::*;
use crate::model::blocks::start_of;
use crate::store::state::check::Checker;
use crate::store::state::keys::{self, Key, Part};
use crate::store::state::rows::{Order, Row, Rows};

fn rows(store: &Store) -> Vec<Row> {
    store.all_rows().range(keys::HEAD, keys::END, Order::Ascending).collect()
}

fn problems(store: &Store) -> Vec<String> {
    let mut checker = Checker::default();
    for (key, value) in &rows(store) {
        checker.add(key, value);
    }
    checker.finish()
}

/// Generates one mount's commands, with an upgrade somewhere among them.
fn commands(random: &mut Pcg64) -> Vec<Vec<u8>> {
    let mount = MountId(1);
    let join = Command::Join(Join { lock_cluster: LOCKS, session: 1, place: Place::default(), time: Time::default() });
    let mut commands = vec![join, Command::Extents { member: 1, copy: 1 }];
    let mut files = Vec::new();
    for number in 1..60 {
        let block = random.random_range(0..12);
        let count = random.random_range(1..6);
        let index = random.random_range(0..=files.len().min(3));
        let ino = files.get(index).copied().unwrap_or(Ino(number + 1));
        let change = match random.random_range(0..9) {
            _ if index == files.len() => Change::Create(*files.push_mut(ino), file(1)),
            0 => Change::Update(files.remove(index), file(0)),
            1 => Change::Attribute(ino, name("a"), (count > 2).then(|| name("value"))),
            2 | 3 => Change::Refer { ino, first: block, count, extent: ExtentId { mount, number }, copies: vec![1] },
            4 => Change::Clear { ino, from: start_of(block) + 3, to: start_of(block + count) },
            _ => Change::Write { ino, block, offset: count, bytes: number.to_string().into() },
        };
        commands.push(Command::Commit { mount, number, records: vec![record(&[(ino, 1)], vec![change])] });
        commands.push(Command::Reserve { mount, count: 1 });
    }
    commands.insert(random.random_range(0..60), Command::Upgrade { id: 7 });
    commands.iter().map(|command| keys::encode(command).into()).collect()
}

/// Compares a member that never finishes a checkpoint with one that takes snapshots and crashes at random times. The
/// latter executes its ops through `apply`, which can inject a bug.
fn run(seed: u64, apply: fn(&mut Store, u64, &[u8]) -> Vec<u8>) -> Result<(), String> {
    let random = &mut Pcg64::seed_from_u64(seed);
    let commands = commands(random);
    let mut reference = MemoryDisk::default().store();
    let results: Vec<_> =
        (1..).zip(&commands).map(|(op, command)| (reference.apply(op, command), reference.hash())).collect();
    let disk = MemoryDisk::default();
    let mut store = disk.store();
    let mut done = 0;
    // Snapshots, each with the number of commands that it includes.
    let mut newest = None::<(usize, Vec<u8>)>;
    let mut under_way = None;
    while done < commands.len() {
        match random.random_range(0..20) {
            0 => store.checkpoint(),
            1 | 2 => disk.flush(),
            3 | 4 => {
                let (count, part) = match under_way.take() {
                    Some(count) => (count, store.next_snapshot_part(usize::MAX)),
                    None => (done, store.begin_snapshot(usize::MAX)),
                };
                if part.is_last { newest = Some((count, part.bytes)) } else { under_way = Some(count) }
            }
            5 => {
                store = disk.store();
                done = 0;
                under_way = None;
                if let Some((count, snapshot)) = &newest {
                    store.restore(snapshot)?;
                    done = *count;
                }
            }
            _ => {
                let op = done as u64 + 1;
                let is_skipped = store.external_op().is_some_and(|included| included >= op);
                let answer = apply(&mut store, op, &commands[done]);
                let is_ahead = store.external_op().is_some_and(|included| included > op);
                if !is_skipped && answer != results[done].0 || !is_ahead && store.hash() != results[done].1 {
                    return Err(format!("seed {seed}: op {op} has another result"));
                }
                done += 1;
            }
        }
    }
    let objects = |store: &Store| store.image().range(keys::OBJECTS, keys::EXTENTS).collect::<Vec<_>>();
    let state = |store: &Store| {
        (objects(store), store.image().extents().collect::<Vec<_>>(), store.head().clone(), store.space_used())
    };
    if state(&store) == state(&reference) { Ok(()) } else { Err(format!("seed {seed}: the states differ")) }
}

#[test]
fn y10_answers_hashes_and_state_do_not_depend_on_checkpoints_and_crashes() {
    for seed in 0..short_or_long(40, 2000) {
        run(seed, Store::apply).expect("the members agree");
    }
}

#[test]
fn y9_a_member_that_repeats_the_ops_in_its_database_is_caught() {
    fn apply_again(store: &mut Store, op: u64, command: &[u8]) -> Vec<u8> {
        store.progress.included_op = op - 1;
        store.apply(op, command)
    }
    assert!((0..200).any(|seed| run(seed, apply_again).is_err()));
}

#[test]
fn y9_the_database_of_another_file_system_is_not_used() {
    let disk = MemoryDisk::default();
    let mut old = Script { store: disk.store(), op: 0 };
    old.join(1);
    old.run(&Command::Upgrade { id: 1 }).expect("upgraded");
    disk.flush();
    let marker = old.store.begin_snapshot(1).bytes;
    let mut new = Script { store: disk.store(), op: 0 };
    new.run(&Command::Upgrade { id: 2 }).expect("upgraded");
    assert!(new.store.head().mounts.is_empty());
    disk.flush();
    assert!(!disk.store().prepare_restore(&marker) && disk.store().restore(&marker).is_err());
}

#[test]
fn a_huge_file_is_removed_in_steps() {
    let (mut script, mount) = with_file();
    script.run(&Command::Upgrade { id: 1 }).expect("upgraded");
    let blocks = (0..1500).map(|block| Change::Block { ino: FILE, block, bytes: name("x") });
    let changes = blocks.chain([Change::Update(FILE, file(0))]).collect();
    script.commit(mount, 2, vec![record(&[(FILE, 5)], changes)]).expect("removed");
    for left in [1437, 437, 0] {
        assert_eq!((script.store.image().inode(FILE), script.store.image().block_count(FILE)), (None, left));
        assert_eq!(problems(&script.store), [""; 0]);
        script.run(&Command::Reap).expect("executed");
    }
    assert!(script.store.head().upgraded.as_ref().is_some_and(|upgraded| upgraded.dying.is_empty()));
}

#[test]
fn the_check_reports_wrong_counts_and_parts_without_an_inode() {
    let (mut script, mount) = with_file();
    assert_eq!(problems(&script.store), ["inode 2: the link count is 1, but should be 0"]);
    let changes = vec![Change::Entry(Ino::ROOT, name("a"), Some(entry(FILE))), write(FILE, b"x")];
    script.commit(mount, 2, vec![record(&[(Ino::ROOT, 5), (FILE, 5)], changes)]).expect("named");
    assert_eq!(problems(&script.store), ["directory 1: the entry count is 0, but should be 1"]);
    script.store.image.set(Key::new(FILE, Part::Inode), None);
    let found = problems(&script.store);
    assert_eq!(found[0], "inode 2 does not exist, but still has rows in the database");
    assert_eq!(found[2], "directory 1: an entry refers to missing inode 2");
}

proptest! {
    #[test]
    fn layered_rows_behave_like_a_single_map(steps in prop::collection::vec((0..12_u8, 0..12_u8, 0..6_u8), 1..40)) {
        let mut rows = Rows::default();
        let mut expected = Table::default();
        let mut durable = Table::default();
        let mut frozen = None;
        for (key, other, kind) in steps {
            let key = Bytes::from(vec![key]);
            let other = Bytes::from(vec![other]);
            let value = (kind > 2).then(|| other.clone());
            match (kind, frozen.take_if(|_| kind == 0)) {
                (0, None) => frozen = Some(rows.freeze()),
                (_, Some(changes)) => {
                    durable.change(changes);
                    rows.rebase(std::sync::Arc::new(durable.clone()));
                }
                (_, None) => {
                    rows.set(key.clone(), value.clone());
                    expected.change(imbl::OrdMap::unit(key.clone(), value));
                }
            }
            prop_assert_eq!(rows.get(&other), expected.0.get(&other).cloned());
            let mut within: Vec<Row> = expected.0.clone().into_iter().filter(|(at, _)| key <= *at && *at < other).collect();
            prop_assert_eq!(&rows.range(key.clone(), other.clone(), Order::Ascending).collect::<Vec<_>>(), &within);
            within.reverse();
            prop_assert_eq!(rows.range(key, other, Order::Descending).collect::<Vec<_>>(), within);
        }
    }

    #[test]
    fn keys_keep_their_order_as_bytes(parts in prop::collection::vec((0..300_u64, 0..5_u8, any::<u32>(), "[ab]{0,3}"), 2..20)) {
        let key = |(ino, kind, block, text): (u64, u8, u32, String)| {
            let parts = [Part::Inode, Part::Ranges, Part::Attribute(name(&text)), Part::Entry(name(&text)), Part::Block(block)];
            Key::new(Ino(ino / 100 * 255), parts[usize::from(kind)].clone())
        };
        let mut sorted: Vec<Key> = parts.into_iter().map(key).collect();
        sorted.sort();
        let bytes: Vec<Bytes> = sorted.iter().map(Key::to_bytes).collect();
        prop_assert!(bytes.is_sorted());
        prop_assert_eq!(bytes.iter().filter_map(Key::from_bytes).collect::<Vec<_>>(), sorted);
    }
}
