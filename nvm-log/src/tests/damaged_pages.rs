//! Whole-page damage, as happens on disks and in memory: lost, unreadable, swapped or stale pages, and writes that were
//! acknowledged but never happened.

use super::oracle::{Oracle, Verdict, Verdicts};
use super::run::Step::{self, *};
use super::run::Tearing;
use super::undo_media::UndoMedia;
use super::{LOG_BYTES, options};
use crate::Options;
use crate::sim::{Event, Images};

/// A medium, and a page number in it.
type Place = (usize, usize);

/// Fills the log buffer more than once, with multi-page snapshots.
fn workload() -> Vec<Step> {
    let mut steps = Vec::new();
    for round in 0..18 {
        steps.extend([Append(2, 1500), Append(1, 900), Flush, Control, Append(3, 2500), Flush]);
        steps.extend([Truncate(1), Append(1, 700 + 64 * round), Flush]);
        if round % 5 == 3 {
            steps.extend([Part(9000), Append(1, 64), Flush, Part(3000), Finish(2), Flush]);
        }
    }
    steps
}

fn oracle(tearing: Tearing) -> Result<Oracle, String> {
    Oracle::of(tearing, &Options { ring_bytes: 4 * LOG_BYTES, ..options() }, &workload())
}

fn page(images: &Images, page_bytes: usize, (which, page): Place) -> &[u8] {
    let image = &images[which];
    &image[page * page_bytes..image.len().min((page + 1) * page_bytes)]
}

fn places(images: &Images, page_bytes: usize) -> Vec<Place> {
    (0..3).flat_map(|which| (0..images[which].len().div_ceil(page_bytes)).map(move |page| (which, page))).collect()
}

/// Writes the bytes to a page, up to its size.
fn put(media: &UndoMedia, (which, page): Place, bytes: &[u8], size: usize) {
    let bytes = bytes[..size.min(bytes.len())].to_vec();
    media.apply(&Event::Store { medium_index: which, offset: page * media.page_bytes(), bytes });
}

/// Overwrites each page in turn, in three ways.
fn every_page_lost(oracle: &Oracle) -> Result<Verdicts, String> {
    let page_bytes = oracle.media.page_bytes();
    let images = oracle.media.images();
    let mut verdicts = Verdicts::default();
    let noise: Vec<u8> = (0..page_bytes).map(|at| (at * at / 7 + 13) as u8).collect();
    for place in places(&images, page_bytes) {
        for bytes in [&vec![0; page_bytes], &vec![0xff; page_bytes], &noise] {
            let judged = oracle.judge(|media| put(media, place, bytes, page(&images, page_bytes, place).len()));
            verdicts.count(judged.map_err(|why| format!("page {place:?} of {:#04x}: {why}", bytes[0]))?);
        }
    }
    Ok(verdicts)
}

/// Makes each page in turn unreadable.
fn every_unreadable_page(oracle: &Oracle) -> Result<Verdicts, String> {
    let page_bytes = oracle.media.page_bytes();
    let mut verdicts = Verdicts::default();
    for (which, page) in places(&oracle.media.images(), page_bytes) {
        let range = page * page_bytes..(page + 1) * page_bytes;
        let judged = oracle.judge(|media| media.make_unreadable(which, range));
        verdicts.count(judged.map_err(|why| format!("page {page} of medium {which}: {why}"))?);
    }
    Ok(verdicts)
}

/// Swaps every pair of pages.
fn every_two_pages_swapped(oracle: &Oracle) -> Result<Verdicts, String> {
    let page_bytes = oracle.media.page_bytes();
    let images = oracle.media.images();
    let mut verdicts = Verdicts::default();
    let places = places(&images, page_bytes);
    let pairs =
        places.iter().enumerate().flat_map(|(index, one)| places[..index].iter().map(move |other| (*one, *other)));
    for (one, other) in
        pairs.filter(|(one, other)| page(&images, page_bytes, *one) != page(&images, page_bytes, *other))
    {
        let judged = oracle.judge(|media| {
            put(media, one, page(&images, page_bytes, other), page(&images, page_bytes, one).len());
            put(media, other, page(&images, page_bytes, one), page(&images, page_bytes, other).len());
        });
        verdicts.count(judged.map_err(|why| format!("pages {one:?} and {other:?}: {why}"))?);
    }
    Ok(verdicts)
}

/// Replaces each page in turn by each of its earlier versions.
fn every_older_page(oracle: &Oracle) -> Result<Verdicts, String> {
    let page_bytes = oracle.media.page_bytes();
    let images = oracle.media.images();
    let mut verdicts = Verdicts::default();
    let (base, events) = &oracle.history;
    let past = UndoMedia::new(base.clone());
    let mut seen: Vec<(Place, Vec<u8>)> = Vec::new();
    for (at, event) in events.iter().enumerate() {
        let Event::Store { medium_index: which, offset, bytes } = event else {
            past.apply(event);
            continue;
        };
        let before = past.images();
        past.apply(event);
        for number in offset / page_bytes..(offset + bytes.len()).div_ceil(page_bytes) {
            let place = (*which, number);
            if number * page_bytes >= before[*which].len() {
                continue;
            }
            let older = (place, page(&before, page_bytes, place).to_vec());
            if older.1 == page(&images, page_bytes, place) || seen.contains(&older) {
                continue;
            }
            let judged = oracle.judge(|media| put(media, place, &older.1, page(&images, page_bytes, place).len()));
            verdicts.count(judged.map_err(|why| format!("page {place:?} as before event {at}: {why}"))?);
            seen.push(older);
        }
    }
    Ok(verdicts)
}

/// Drops each write in turn, even though a later flush succeeded.
fn every_lost_write(oracle: &Oracle) -> Result<Verdicts, String> {
    let mut verdicts = Verdicts::default();
    let (base, events) = &oracle.history;
    for lost in (0..events.len()).filter(|lost| matches!(events[*lost], Event::Store { .. })) {
        let others = UndoMedia::new(base.clone());
        for (at, event) in events.iter().enumerate() {
            if at != lost {
                others.apply(event);
            }
        }
        let judged = oracle.judge(|media| {
            for (which, bytes) in others.images().into_iter().enumerate() {
                media.apply(&Event::Store { medium_index: which, offset: 0, bytes });
            }
        });
        verdicts.count(judged.map_err(|why| format!("without event {lost}: {why}"))?);
    }
    Ok(verdicts)
}

type Damage = fn(&Oracle) -> Result<Verdicts, String>;

/// A store still opens with any of this damage, because it keeps two copies of everything it needs.
const ALL: [(&str, Damage); 5] = [
    ("a page lost", every_page_lost),
    ("an unreadable page", every_unreadable_page),
    ("two pages swapped", every_two_pages_swapped),
    ("an older page", every_older_page),
    ("a lost write", every_lost_write),
];

#[test]
fn a_damaged_page_or_lost_write_loses_no_op_without_a_report() {
    for tearing in [Tearing::Sectors(4096), Tearing::Lines] {
        let oracle = oracle(tearing).expect("sound media");
        for (name, damage) in ALL {
            let verdicts = damage(&oracle).unwrap_or_else(|why| panic!("{tearing:?}, {name}: {why}"));
            println!("{tearing:?}, {name}: {verdicts:?}");
            assert!(verdicts.exact > 20 && verdicts.repaired > 5, "{name} is harmless or fatal: {verdicts:?}");
            assert_eq!(verdicts.refused, 0, "{name} closes a store");
        }
    }
}

#[test]
fn a_store_from_a_host_with_large_pages_survives_a_damaged_page_on_any_host() {
    let oracle = oracle(Tearing::Sectors(16 << 10)).expect("sound media");
    for (kib, damages) in [(4, &ALL[1..2]), (16, &ALL[..4]), (64, &ALL[..4])] {
        oracle.media.set_page_bytes(kib << 10);
        for (name, damage) in damages {
            let verdicts = damage(&oracle).unwrap_or_else(|why| panic!("{kib} KiB, {name}: {why}"));
            assert!(
                verdicts.exact > 0 && verdicts.repaired > 0 && verdicts.refused == 0,
                "{kib} KiB, {name}: {verdicts:?}"
            );
        }
    }
}

#[test]
fn a_store_for_small_pages_opens_with_large_ones_and_is_refused_without_its_first_page() {
    let oracle = oracle(Tearing::Sectors(4096)).expect("sound media");
    for kib in [16, 64] {
        oracle.media.set_page_bytes(kib << 10);
        assert_eq!(oracle.judge(|_| {}), Ok(Verdict::Exact));
        assert_eq!(every_unreadable_page(&oracle).expect("no silent loss").refused, 1);
        assert_eq!(every_page_lost(&oracle).expect("no silent loss").refused, 3);
    }
}

#[test]
fn an_opening_that_hides_damage_is_caught() {
    let mut oracle = oracle(Tearing::Sectors(4096)).expect("sound media");
    oracle.hides_damage = true;
    for (name, damage) in ALL {
        assert!(damage(&oracle).is_err(), "{name} is not noticed");
    }
}
