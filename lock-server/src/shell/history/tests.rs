//! Tests the writer and the reader on real files.

use std::fs;
use std::time::Instant;

use lock_protocol::history::{GAPS_MAX, GapCause, HistoryPage, HistoryQuery, Impact, Order, Outage, RecordJson};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::query::Reader;
use super::*;
use crate::core::history::{Batch, HistoryEntry, Moment};

const SIZE: u64 = 64 << 10;
const LINE: &str = concat!(
    r#"{"kind":"wait","name":"a \"b\"","resource":"lock","start_ms":1,"end_ms":2,"start_estimated":false,"#,
    r#""outcome":"gave_up","status":null,"mode":"shared","session":3,"client":"x\ny","host":"h","pid":4,"number":5,"#,
    r#""value":null,"blockers":[{"session":6,"client":"c","host":"g","pid":7,"token":8}]}"#
);

fn parsed(line: &str) -> HistoryEntry {
    let record = serde_json::from_str::<RecordJson>(line).expect("a record").into();
    HistoryEntry { record, owner: "".into(), start: Moment { op: 0, service_us: 0 }, is_minor: false }
}

/// A 10 ms batch with one record.
fn batch(name: &str, start_ms: u64) -> Batch {
    let mut one = parsed(&LINE.replace(r#"a \"b\""#, name));
    let end_ms = start_ms + 10;
    one.record.number = start_ms;
    one.record.start_ms = start_ms;
    one.record.end_ms = end_ms;
    Batch { start_ms, end_ms, entries: vec![one], ..Batch::default() }
}

fn temporary() -> tempfile::TempDir {
    tempfile::tempdir().expect("a directory")
}

/// Simulates one process that writes these batches and exits.
fn write(dir: &Path, batches: impl IntoIterator<Item = Batch>) {
    let mut writer = Writer::new(dir.into(), SIZE, Arc::default());
    for batch in batches {
        writer.write(batch);
    }
    writer.close_span();
}

fn query(prefix: &str, since_ms: u64, until_ms: u64) -> HistoryQuery {
    HistoryQuery { prefix: prefix.into(), exact: false, since_ms, until_ms, order: Order::Latest, limit: 1000 }
}

fn read(dir: &Path, query: &HistoryQuery) -> HistoryPage {
    Reader::new(query, Instant::now() + Duration::from_secs(600)).finish(dir, None, u64::MAX).0
}

fn gaps(page: &HistoryPage) -> Vec<(u64, u64, GapCause)> {
    page.gaps.iter().map(|gap| (gap.start_ms, gap.end_ms, gap.cause)).collect()
}

#[test]
fn the_file_line_format_is_stable() {
    let dir = temporary();
    write(dir.path(), [Batch { start_ms: 1, end_ms: 2, entries: vec![parsed(LINE)], ..Batch::default() }]);
    let coverage = |end| format!(r#"{{"kind":"coverage","start_ms":1,"end_ms":{end}}}"#);
    let text = fs::read_to_string(dir.path().join("0000000000001.jsonl")).expect("a file");
    assert_eq!(text, format!("{}\n{LINE}\n{}\n", coverage(1), coverage(2)));
    assert_eq!(read(dir.path(), &query("a \"", 0, 9)).records, [parsed(LINE).record]);
    assert_eq!(read(dir.path(), &HistoryQuery { exact: true, ..query("a", 0, 9) }).records, []);
}

#[test]
fn an_outage_line_has_a_stable_format_and_matches_every_prefix_but_only_within_its_span() {
    let dir = temporary();
    let impact = Impact::LeaseExceeded;
    let outage = Outage { start_ms: 10, end_ms: 20, start_estimated: false, shortest_lease_ms: Some(5), impact };
    Writer::new(dir.path().into(), SIZE, Arc::default()).write_outage(outage);
    let line = concat!(
        r#"{"kind":"outage","start_ms":10,"end_ms":20,"start_estimated":false,"shortest_lease_ms":5,"#,
        r#""impact":"lease_exceeded"}"#
    );
    assert_eq!(fs::read_to_string(&files::list(dir.path())[0].path).expect("a file").trim_end(), line);
    for (since_ms, until_ms, count) in [(0, 9, 0), (12, 13, 1), (0, 30, 1), (21, 30, 0)] {
        let query = query("a/", since_ms, until_ms);
        let (_, outages, _) =
            Reader::new(&query, Instant::now() + Duration::from_secs(600)).finish(dir.path(), None, 30);
        assert_eq!(outages, vec![outage; count]);
    }
}

#[test]
fn old_files_are_removed_and_their_time_becomes_a_gap() {
    let dir = temporary();
    for step in 0..300 {
        write(dir.path(), [batch("a", step * 10)]);
    }
    let files = files::list(dir.path());
    assert!(files.iter().map(|file| file.bytes).sum::<u64>() <= SIZE);
    let page = read(dir.path(), &query("", 0, 3000));
    assert_eq!(gaps(&page), [(0, files[0].start_ms, GapCause::NotKept)]);
    assert_eq!(page.records.len() as u64, (3000 - files[0].start_ms) / 10);

    let mut long = batch("long", 3000);
    long.entries[0].record.start_ms = 0;
    write(dir.path(), [long]);
    let page = read(dir.path(), &query("", 2505, 2506));
    assert_eq!((page.records.iter().map(|record| record.number).collect(), gaps(&page)), (vec![2500, 3000], vec![]));
}

#[test]
fn a_directory_that_cannot_be_written_drops_records_until_it_works_again() {
    let parent = temporary();
    let counts = Arc::<Counts>::default();
    let dir = parent.path().join("history");
    fs::write(&dir, "").expect("written");
    let mut writer = Writer::new(dir.clone(), SIZE, Arc::clone(&counts));
    writer.write(batch("a", 0));
    fs::remove_file(&dir).expect("removed");
    writer.close_span();
    writer.write(batch("a", 10));
    writer.close_span();
    let page = read(&dir, &query("", 0, 20));
    assert_eq!((page.records.len(), gaps(&page)), (1, vec![(0, 10, GapCause::Disk)]));
    assert_eq!([&counts.failed, &counts.written].map(|count| count.load(Ordering::Relaxed)), [1, 1]);
}

#[test]
fn a_noisy_team_loses_only_its_own_less_important_records() {
    let dir = temporary();
    let mut important = batch("noisy/long", 5010);
    important.entries[0].record.end_ms += 60_000;
    write(dir.path(), (0..500).map(|step| batch("noisy/a", step * 10)).chain([batch("quiet/a", 5000), important]));
    let [noisy, long, quiet] = ["noisy/a", "noisy/long", "quiet/"].map(|name| read(dir.path(), &query(name, 0, 5020)));
    assert_eq!(gaps(&noisy), [(10 * noisy.records.len() as u64, 5020, GapCause::Dropped)]);
    assert_eq!((long.records.len(), quiet.records.len(), gaps(&quiet)), (1, 1, vec![]));
}

#[test]
fn excess_gaps_are_merged_and_a_query_that_runs_out_of_time_says_so() {
    let dir = temporary();
    let query = query("", 0, 3000);
    write(dir.path(), (0..150).map(|step| Batch { entries: Vec::new(), ..batch("a", step * 20) }));
    let found = gaps(&read(dir.path(), &query));
    assert_eq!((found.len(), found[0]), (GAPS_MAX, (10, 1020, GapCause::Down)));
    let (page, ..) = Reader::new(&query, Instant::now()).finish(dir.path(), None, 2000);
    assert_eq!(gaps(&page), [(0, 2000, GapCause::Unread)]);
}

#[test]
fn a_damaged_clock_is_ignored() {
    let dir = temporary();
    let segments = postcard::from_bytes::<Vec<_>>(&[2, 0, 5, 8, 5, 9, 20]).expect("segments");
    for count in [2, 1] {
        files::write_clock(dir.path(), &segments[..count]).expect("written");
        assert_eq!(files::read_clock(dir.path()), segments[..count]);
    }
    fs::write(dir.path().join("clock"), [1, 0, 5, 8, 0, 0, 0, 0]).expect("written");
    assert_eq!(files::read_clock(dir.path()), []);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn after_a_crash_each_record_is_found_or_lies_in_a_gap(end in 1..2400_usize, hole in 0..2000_usize, length in 0..400_usize) {
        let dir = temporary();
        for step in 0..5 {
            write(dir.path(), [batch("a", step * 10)]);
        }
        let path = &files::list(dir.path())[0].path;
        let mut bytes = fs::read(path).expect("read");
        bytes.truncate(end);
        for byte in bytes.iter_mut().skip(hole).take(length) {
            *byte = 0;
        }
        fs::write(path, bytes).expect("written");
        write(dir.path(), [batch("a", 50)]);
        for step in 0..6 {
            let page = read(dir.path(), &query("", step * 10 + 1, step * 10 + 9));
            prop_assert!(page.records.len() == 1 || !page.gaps.is_empty());
            prop_assert!(step < 5 || page.gaps.is_empty());
        }
    }
}
