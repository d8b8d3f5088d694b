//! Feeds each decoder random numbers with a valid checksum. It must either reject them, or return a value that survives
//! an encode/decode round trip.

use std::cell::RefCell;

use test_size::Random;

use super::forgery::{Part, replacement};
use super::fuzz::{SEEDS_MIN, fuzz_until_deadline};
use super::options;
use super::run::SALT;
use super::undo_media::UndoMedia;
use crate::SnapshotMeta;
use crate::core::control::Record;
use crate::core::flush_proof::FlushProofs;
use crate::core::frame::{Class, Header};
use crate::core::layout::{Geometry, LINE, NARROW, PAGE, put};
use crate::core::snapshot::{self, StoredSnapshot};
use crate::core::superblock::Superblock;
use crate::sim::Images;

fn geometry() -> Geometry {
    Geometry::for_log(NARROW, options().ring_bytes).expect("the size is allowed")
}

/// An empty store with these bytes.
fn store_with(at: u64, bytes: &[u8]) -> UndoMedia {
    let mut images = Images::default();
    images[0].resize(geometry().medium_bytes() as usize, 0);
    put(&mut images[0], at as usize, bytes);
    UndoMedia::new(images)
}

/// Random bytes, mostly zeros, because the decoders reject almost all other numbers.
fn sparse_bytes(len: usize, random: &mut Random) -> Vec<u8> {
    (0..len).map(|_| if random.one_in(6) { random.number() as u8 } else { 0 }).collect()
}

// Each of these functions returns whether the decoder accepted the bytes.

fn superblock(random: &mut Random) -> bool {
    let mut bytes = sparse_bytes(256, random);
    put(&mut bytes, 0, b"NVM-LOG\n");
    put(&mut bytes, 8, &NARROW.version.to_le_bytes());
    let place = geometry();
    if random.one_in(2) {
        put(&mut bytes, 64, &place.log_offset.to_le_bytes());
        put(&mut bytes, 72, &place.log_bytes.to_le_bytes());
        bytes[80] = 1 + random.index(2) as u8;
    }
    Part::Superblock.update_checksum(SALT, &mut bytes);
    let mut medium = store_with(NARROW.superblocks[random.index(2)], &bytes).media().store;
    let Ok(found) = Superblock::read(&mut medium) else { return false };
    found.write(&mut medium).expect("the medium is sound");
    assert_eq!(Superblock::read(&mut medium).expect("it was just written"), found);
    true
}

fn control(random: &mut Random) -> bool {
    let mut bytes = sparse_bytes(512 + random.index(90), random);
    let blob_len = (bytes.len() - 512) as u32;
    put(&mut bytes, 0, b"CTL1");
    put(&mut bytes, 16, &blob_len.to_le_bytes());
    // Positions must be line-aligned and not too large.
    for at in [48, 56, 88, 232, 264].into_iter().chain((296..488).step_by(8)) {
        if random.one_in(40) {
            continue;
        }
        bytes[at] &= 0xc0;
        bytes[at + 7] = 0;
    }
    Part::Control.update_checksum(SALT, &mut bytes);
    let mut medium = store_with(NARROW.controls.concat()[random.index(4)], &bytes).media().store;
    let Ok(found) = Record::read(&medium, NARROW, SALT) else { return false };
    found.write(&mut medium, NARROW, SALT, &mut Vec::new()).expect("the medium is sound");
    assert_eq!(Record::read(&medium, NARROW, SALT).expect("it was just written"), found);
    true
}

fn flush_proof(random: &mut Random) -> bool {
    let mut bytes = sparse_bytes(64, random);
    put(&mut bytes, 48, b"WITNESS\n");
    let is_spoilt = random.one_in(10);
    Part::FlushProof.update_checksum(SALT, &mut bytes);
    bytes[5] ^= u8::from(is_spoilt);
    let mut medium = store_with(NARROW.flush_proofs[random.index(2)], &bytes).media().store;
    let lines = FlushProofs::read(&medium, NARROW, SALT).expect("the medium is sound");
    let Some(found) = lines.newest() else { return false };
    assert!(
        !is_spoilt && lines.write_limit() == u64::MAX,
        "one line alone tells nothing of the write limit: {found:?}"
    );
    found.write(&mut medium, NARROW, SALT).expect("the medium is sound");
    assert_eq!(FlushProofs::read(&medium, NARROW, SALT).expect("the medium is sound").newest(), Some(found));
    true
}

fn frame(random: &mut Random) -> bool {
    let mut bytes = sparse_bytes(64, random);
    bytes[12] = 1 + random.index(3) as u8;
    put(&mut bytes, 24, &(LINE * (random.number() % 1000)).to_le_bytes());
    put(&mut bytes, 8, &(random.number() as u32 % 5000).to_le_bytes());
    Part::Frame.update_checksum(SALT, &mut bytes);
    let Some(found) = Header::decode(SALT, geometry(), &bytes) else { return false };
    let fits = found.length() <= geometry().bytes_to_end(found.position);
    assert!(fits && found.last_op() < u64::MAX && (found.class == Class::Padding || found.first_op > 0), "{found:?}");
    assert_eq!(Header::decode(SALT, geometry(), &found.encode(SALT).0), Some(found));
    true
}

/// An area of random bytes, and a forged control record that refers to a snapshot in it.
fn area(random: &mut Random) -> bool {
    let size = random.index(4 * PAGE as usize);
    let area = UndoMedia::new([Vec::new(), sparse_bytes(size, random), Vec::new()]);
    let [area, _] = area.media().areas;
    let meta = SnapshotMeta { view: random.number(), op: random.number(), tag: random.number() };
    let bytes = replacement(random, size as u64);
    let stored = StoredSnapshot { generation: random.number(), meta, bytes, manifest_checksum: random.number() as u32 };
    assert_eq!(StoredSnapshot::decode(&StoredSnapshot::encode(Some(&stored))), Some(stored));
    let read = snapshot::read(&area, SALT, &stored).expect("the medium is sound");
    let (_, is_whole) = snapshot::check(&area, SALT, &stored, 0, &mut Vec::new()).expect("the medium is sound");
    assert!(read.is_none() && !is_whole, "no store wrote it");
    true
}

#[test]
fn a_decoded_value_encodes_to_itself() {
    let decoders = [superblock, control, flush_proof, frame, area];
    let taken = RefCell::new([0u64; 5]);
    let seeds = fuzz_until_deadline(|random| {
        let which = random.index(decoders.len());
        taken.borrow_mut()[which] += u64::from(decoders[which](random));
        Ok(())
    });
    println!("{:?} of {seeds} were taken", taken.borrow());
    assert!(seeds < SEEDS_MIN || taken.borrow().iter().all(|taken| *taken > 0), "{:?}", taken.borrow());
}
