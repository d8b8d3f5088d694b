//! Measures what the log's index saves.
//!
//! The index knows where the entries after a snapshot begin. Without it, that position has to be found by reading the
//! log from its head.

use std::path::Path;
use std::time::{Duration, Instant};

use nvm_log::{Frame, Identity, Options, SnapshotMeta, Store, StoreContents};

use super::BUILD;
use crate::lab::{Checked, wrong};

/// Sizes of the entries: small ones as on a quiet cluster, and large ones as in batches under load.
const BODY_BYTES: [usize; 2] = [64, 4096];
/// The snapshot covers this part of the entries.
const COVERED_PERCENT: u64 = 90;
const ROUNDS: usize = 11;

/// Opens the same log with and without its index.
///
/// # Errors
/// The index skips too little, or leads to other entries than reading the whole log.
pub async fn index() -> Checked<()> {
    println!(
        "Each log is half full. Timings are the median of {ROUNDS} openings with a warm page cache and a {BUILD}."
    );
    for body_bytes in BODY_BYTES {
        measure(tempfile::tempdir()?.path(), body_bytes).await?;
    }
    Ok(())
}

async fn measure(dir: &Path, body_bytes: usize) -> Checked<()> {
    let snapshot_op = fill(dir, body_bytes)?;
    let (mut whole_times, mut indexed_times) = (Vec::new(), Vec::new());
    let (whole, indexed) = (open(dir, &Options::default())?, open(dir, &with_index())?);
    if !after(&whole, snapshot_op).eq(after(&indexed, snapshot_op)) {
        return wrong("the index leads to other entries than reading the whole log");
    }
    if indexed.scanned_bytes * 2 > whole.scanned_bytes {
        return wrong("the index did not skip the entries that the snapshot covers");
    }
    for _ in 0..ROUNDS {
        // Lets the caller react to Ctrl-C.
        tokio::task::yield_now().await;
        whole_times.push(open(dir, &Options::default())?.elapsed);
        indexed_times.push(open(dir, &with_index())?.elapsed);
    }

    let (mut store, _) = Store::open(dir, &Options::default())?;
    let began = Instant::now();
    store.release_prefix(snapshot_op)?;
    let release_time = began.elapsed();

    println!("\n{} entries of {body_bytes} bytes, {COVERED_PERCENT} % of them covered by the snapshot", whole.last_op);
    print_opening("open, reading the whole log", &whole, whole_times);
    print_opening("open at the indexed position", &indexed, indexed_times);
    println!("  {:<29} {:>7.2} ms, once", "free the covered entries", milliseconds(release_time));
    Ok(())
}

/// Fills half of a log of the default size, which is when a member takes a snapshot at the latest. Returns the op of
/// the snapshot.
fn fill(dir: &Path, body_bytes: usize) -> Checked<u64> {
    let options = Options::default();
    let mut store = Store::format(dir, &options, Identity { cluster: [0; 16], member: 1, incarnation: [1; 16] })?;
    let mut frame = Frame { view: 1, body: vec![7; body_bytes], count: 1, ..Frame::default() };
    while store.free_bytes() > options.ring_bytes / 2 {
        (frame.first_op, frame.previous) = (store.last_op() + 1, (1, store.last_op()));
        store.append(&frame)?;
    }
    store.flush()?;
    let op = store.last_op() * COVERED_PERCENT / 100;
    store.write_snapshot(SnapshotMeta { view: 1, op, tag: 0 }, b"")?;
    store.close()?;
    Ok(op)
}

fn with_index() -> Options {
    Options { skip_covered: true, ..Options::default() }
}

fn open(dir: &Path, options: &Options) -> Checked<StoreContents> {
    let (store, contents) = Store::open(dir, options)?;
    store.close()?;
    Ok(contents)
}

fn after(contents: &StoreContents, op: u64) -> impl Iterator<Item = &Frame> {
    contents.frames.iter().filter(move |frame| frame.last_op() > op)
}

fn print_opening(what: &str, contents: &StoreContents, mut times: Vec<Duration>) {
    times.sort_unstable();
    let (median_ms, read_mb) = (milliseconds(times[times.len() / 2]), contents.scanned_bytes as f64 / 1e6);
    println!("  {what:<29} {median_ms:>7.2} ms, {read_mb:.1} MB of entries read");
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
