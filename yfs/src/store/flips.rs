//! Flips random bits in a member's files and in a backup. Every read must return either the right bytes or an error.
//!
//! `YFS_FLIPS=N` sets the number of flips in each test.

use std::collections::BTreeMap;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64;
use rustix::fs::FileType;

use super::database::{self, Database, FILE};
use super::extents::{self, ExtentDir};
use super::pages::{Found, walk_rows};
use super::state::check::Checker;
use super::state::image::{Image, Object, Run, StoredInode};
use super::state::keys::{self, Key, Part};
use super::state::rows::{Base, Order, Row};
use super::state::salvage::Salvage;
use crate::model::change::{ExtentId, MountId};
use crate::model::inode::{Entry, Extra, Ino, Inode, Time};
use crate::model::limits::BLOCK_BYTES;

const PAGE_BYTES: usize = 4096;

fn seeds() -> std::ops::Range<u64> {
    let count = std::env::var("YFS_FLIPS").map(|count| count.parse().expect("YFS_FLIPS is a number"));
    0..count.unwrap_or_else(|_| test_size::short_or_long(40, 1000))
}

/// A database file and its rows.
struct Sample {
    bytes: Vec<u8>,
    rows: BTreeMap<Bytes, Bytes>,
    /// The offset and used length of each page that holds rows or children.
    leaves: Vec<(usize, usize)>,
    inner_pages: Vec<(usize, usize)>,
}

impl Sample {
    /// Builds three levels of pages, plus free pages with old values. If `is_closed` is false, the file is left as
    /// after a crash.
    fn new(dir: &Path, is_closed: bool) -> Self {
        let mut database = Database::create(&dir.join("new")).expect("created");
        let mut rows = BTreeMap::new();
        for round in 0..3_u16 {
            let row = |number: u16| {
                let key = [&[1; 300][..], &number.to_be_bytes()].concat();
                (Bytes::from(key), Some(Bytes::from(format!("{number} of {round}").repeat(usize::from(number % 20)))))
            };
            let changes: Vec<_> = (0..200).step_by(usize::from(round) + 1).map(row).collect();
            database.write(changes.iter().map(|(key, value)| (key, value))).expect("written");
            rows.extend(changes.into_iter().filter_map(|(key, value)| Some((key, value?))));
        }
        database.rename(FILE).expect("renamed");
        let _open = (!is_closed).then_some(database);
        Sample::of(&dir.join(FILE), rows)
    }

    fn of(path: &Path, rows: BTreeMap<Bytes, Bytes>) -> Self {
        let mut leaves = Vec::new();
        let mut inner = Vec::new();
        let mut note = |found: Found<'_>| {
            if let Found::Page(offset, page) = found {
                let used = page.iter().rposition(|byte| ![0, 0xff].contains(byte)).unwrap_or(0) + 1;
                if page[0] == 2 { &mut inner } else { &mut leaves }.push((offset as usize, used));
            }
            Ok(())
        };
        walk_rows(&fs::File::open(path).expect("opened"), &mut note).expect("read");
        Sample { bytes: fs::read(path).expect("read"), rows, leaves, inner_pages: inner }
    }

    /// Picks a bit in the header, an inner page, a leaf, or any page that was ever written.
    fn pick_bit(&self, seed: u64) -> usize {
        let random = &mut Pcg64::seed_from_u64(seed);
        let written = self.bytes.chunks(PAGE_BYTES).enumerate().filter(|(_, page)| page[0] != 0);
        let written: Vec<_> = written.map(|(number, _)| (number * PAGE_BYTES, PAGE_BYTES)).collect();
        let kinds: [&[_]; 6] =
            [&[(9, 1), (0, 32), (0, 320)], &self.inner_pages, &self.inner_pages, &self.leaves, &written, &written];
        let pages = kinds[random.random_range(0..kinds.len())];
        let (offset, bytes) = pages[random.random_range(0..pages.len())];
        8 * offset + random.random_range(0..8 * bytes)
    }

    fn write_flipped(&self, path: &Path, bit: usize) {
        let mut bytes = self.bytes.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        fs::write(path, bytes).expect("written");
    }
}

/// Returns `None` if the member would stop. Any other panic is propagated.
fn unless_stopped<T>(read: impl FnOnce() -> T) -> Option<T> {
    let is_stop = |line: &String| line.starts_with("cannot read the database ");
    match catch_unwind(AssertUnwindSafe(read)) {
        Err(panic) if !panic.downcast_ref().is_some_and(is_stop) => std::panic::resume_unwind(panic),
        result => result.ok(),
    }
}

/// Reads and modifies the database, checking every result. Returns `None` on the first error.
fn use_database(path: &Path, mut rows: BTreeMap<Bytes, Bytes>, seed: u64) -> Option<()> {
    let database = Database::open(path).ok()?;
    let some: Vec<Bytes> = rows.keys().skip(seed as usize % 7).step_by(7).cloned().collect();
    // A write must not give a damaged page a new checksum.
    if seed.is_multiple_of(2) {
        for key in &some {
            rows.remove(key);
        }
        database.write(some.iter().map(|key| (key, &None))).ok()?;
    }
    let checkpoint = database.read().ok()?;
    for key in rows.keys().chain(&some) {
        assert_eq!(unless_stopped(|| checkpoint.get(key))?.as_ref(), rows.get(key), "seed {seed}");
    }
    let all: Vec<Row> = unless_stopped(|| checkpoint.range(&keys::HEAD, &keys::END, Order::Ascending).collect())?;
    assert!(all.into_iter().eq(rows), "seed {seed}");
    Some(())
}

#[test]
fn y10_a_database_with_a_flipped_bit_gives_the_right_rows_or_an_error() {
    let dir = tempfile::tempdir().expect("a directory");
    let samples = [true, false].map(|is_closed| Sample::new(dir.path(), is_closed));
    let path = dir.path().join("used");
    let mut errors = 0;
    for (index, sample) in (0..).zip(&samples) {
        assert!(sample.inner_pages.len() > 1, "the tree has three levels");
        fs::write(&path, &sample.bytes).expect("written");
        assert!(use_database(&path, sample.rows.clone(), index).is_some());
    }
    for seed in seeds() {
        let sample = &samples[usize::from(seed % 4 < 2)];
        sample.write_flipped(&path, sample.pick_bit(seed));
        errors += u64::from(use_database(&path, sample.rows.clone(), seed).is_none());
    }
    eprintln!("{errors} of {} flips gave an error", seeds().end);
}

#[test]
fn damage_behind_the_cache_is_found_in_the_range_that_has_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let sample = Sample::new(dir.path(), true);
    let path = dir.path().join(FILE);
    let checkpoint = Database::open(&path).and_then(|database| database.read()).expect("opened");
    assert_eq!(checkpoint.range(&keys::HEAD, &keys::END, Order::Ascending).count(), sample.rows.len());
    checkpoint.verify(&keys::HEAD, &keys::END);
    let (offset, _) = sample.leaves.last().expect("a leaf");
    let file = fs::File::options().write(true).open(&path).expect("opened");
    std::os::unix::fs::FileExt::write_all_at(&file, b"?", *offset as u64 + 200).expect("damaged");
    let middle = sample.rows.keys().nth(100).expect("a key");
    checkpoint.verify(&keys::HEAD, middle);
    assert_eq!(unless_stopped(|| checkpoint.verify(middle, &keys::END)), None);
}

#[test]
fn the_database_of_a_backup_loses_no_row_to_a_flipped_bit() {
    let dir = tempfile::tempdir().expect("a directory");
    let sample = Sample::new(dir.path(), true);
    let path = dir.path().join("used");
    for seed in seeds() {
        sample.write_flipped(&path, sample.pick_bit(seed));
        let mut rows = Vec::new();
        let note = |row: Option<Row>| {
            rows.push(row.unwrap_or_else(|| panic!("seed {seed}: rows are lost")));
            Ok(())
        };
        let damage = database::scan(&path, note).expect("read");
        assert!(rows.into_iter().eq(sample.rows.clone()), "seed {seed}");
        // A restore uses the file as is if it opens and the scan reports nothing.
        if damage.is_none() && Database::open(&path).is_ok() {
            assert!(use_database(&path, sample.rows.clone(), seed).is_some(), "seed {seed}");
        }
    }
}

#[test]
fn an_extent_with_a_flipped_bit_loses_at_most_one_block() {
    let dir = tempfile::tempdir().expect("a directory");
    let extent = ExtentId { mount: MountId(1), number: 1 };
    let data: Vec<u8> = (0..3 * BLOCK_BYTES).map(|byte| (byte / 100) as u8).collect();
    ExtentDir::open(dir.path()).and_then(|dir| dir.put(extent, &data)).expect("stored");
    let path = dir.path().join(extents::name(extent));
    let stored = fs::read(&path).expect("read");
    for seed in seeds() {
        let first = if seed % 4 == 0 { data.len() } else { 0 };
        let mut bytes = stored.clone();
        let bit = Pcg64::seed_from_u64(seed).random_range(8 * first..8 * stored.len());
        bytes[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, bytes).expect("written");
        let blocks = (0..).zip(data.chunks(BLOCK_BYTES));
        let read =
            blocks.filter_map(|(number, block)| Some(extents::read(dir.path(), extent, number, 1).ok()? == block));
        let is_in_label = bit / 8 >= data.len() + 3 * size_of::<u32>();
        assert_eq!(read.collect::<Vec<_>>(), vec![true; 2 + usize::from(is_in_label)], "seed {seed}");
    }
}

/// Builds nested directories 1 to 4, containing files that each have one plain and one patched block.
fn tree() -> Image {
    let mut image = Image::default();
    for number in (1..=4).chain(10..130_u64) {
        let ino = Ino(number);
        let mut inode = Inode::empty_directory(0o755, Time::default());
        let dir = Ino(if number < 10 { (number - 1).max(1) } else { 1 + number % 4 });
        if number < 10 {
            inode.links += u32::from(number < 4);
            inode.extra = Extra::Directory { parent: dir, entries: 30 + u64::from(number < 4), next_position: 200 };
        } else {
            inode.mode = FileType::RegularFile.as_raw_mode();
            inode.links = 1;
            inode.extra = Extra::None;
            inode.size = 3 * BLOCK_BYTES as u64;
            let extent = ExtentId { mount: MountId(1), number };
            image.set_run(ino, 2, Run { extent, first: 0, count: 1 });
            for block in [0, 2] {
                image.write(ino, block, 0, &vec![number as u8; 300].into());
            }
        }
        let entry = Object::Entry(Entry { ino, kind: inode.kind().as_raw_mode(), position: number });
        image.set(Key::new(dir, Part::Entry(format!("{number:0200}").into())), (number > 1).then_some(entry));
        image.set(Key::new(ino, Part::Inode), Some(Object::Inode(Box::new(StoredInode { inode, lock: (1, 1) }))));
    }
    image
}

#[test]
fn a_lost_page_of_a_backup_costs_only_its_files_and_each_is_named() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join(FILE);
    let original = tree();
    // `freeze` returns the rows that have not been written yet, which here is all of them.
    Database::create(&path).and_then(|file| file.write(&original.clone().rows.freeze())).expect("written");
    // Only the sample's bytes and pages are used, so it needs no expected rows.
    let sample = Sample::of(&path, BTreeMap::new());
    let mut all_lines = String::new();
    // Each round zeroes one leaf and salvages the other rows. Skip the first leaf, because it holds the database's list
    // of tables instead of rows.
    for (offset, _) in &sample.leaves[1..] {
        let mut bytes = sample.bytes.clone();
        let mut salvage = Salvage::default();
        bytes[*offset..][..PAGE_BYTES].fill(0);
        fs::write(&path, bytes).expect("written");
        let add = |row| {
            salvage.add(row);
            Ok(())
        };
        // The scan must report the damage.
        assert!(database::scan(&path, add).expect("read").is_some());
        // `image` is the salvaged file system, which must be consistent. `lines` has one message for each loss.
        let (head, image, lines) = salvage.finish();
        let mut checker = Checker::default();
        // `tree` writes no head (the row with the global state), so the salvage must infer this flag from the patched
        // blocks, which have a small write on top of an extent.
        assert!(head.has_patches);
        for (key, value) in image.rows.range(keys::HEAD, keys::END, Order::Ascending) {
            checker.add(&key, &value);
        }
        assert_eq!(checker.finish(), [""; 0], "{lines:?}");
        // The files in `tree` are inodes 10 to 129. Each is three blocks long, and has an extent with the same number.
        let (kept, lost): (Vec<_>, Vec<_>) = (10..130).map(Ino).partition(|ino| image.inode(*ino).is_some());
        assert!(kept.iter().all(|ino| image.blocks(*ino, 0, 3) == original.blocks(*ino, 0, 3)));
        assert!(image.extents().map(|extent| Ino(extent.number)).eq(kept));
        // A file's name is its zero-padded inode number. Losing one page must only cost a few of the 120 files.
        let is_named = |ino: &Ino| lines.iter().any(|line| line.contains(&format!("0{ino}: not restored")));
        assert!(lost.len() < 10 && lost.iter().all(is_named), "{lost:?}: {lines:?}");
        all_lines += &lines.concat();
    }
    // The rounds must cover each kind of loss: a file, a file's name, a directory's entries, and a directory's inode.
    for loss in ["not restored", "/lost+found-", "entries are lost", "owner, permissions"] {
        assert!(all_lines.contains(loss), "{loss}");
    }
}
