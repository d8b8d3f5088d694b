//! Simulates a crash at every event of a workload, for each choice of surviving unflushed pieces. Some of these crashes
//! are followed by a second one while the store is being opened, and by a second workload with more crashes.
//!
//! The workload runs once, and its writes and flushes are recorded. For each image, the durable data and the surviving
//! pieces are applied to the media, the store is opened, its contents are checked against the model, and the changes
//! are undone.

use super::choices::Choices;
use super::model::{Model, Progress};
use super::run::{Run, Step, Tearing, text};
use super::undo_media::UndoMedia;
use super::{options, skipped};
use crate::sim::{Event, Images, split_into_pieces};
use crate::{Store, StoreContents};

/// Scope of a search.
#[derive(Clone, Copy, Debug)]
pub(super) struct Search {
    pub(super) tearing: Tearing,
    pub(super) choices: Choices,
    /// One in this many images is also tested with second crashes and a second workload.
    pub(super) deep_every: u64,
}

/// Number of images opened.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Count {
    pub(super) images: u64,
    pub(super) second_crashes: u64,
}

impl std::ops::AddAssign for Count {
    fn add_assign(&mut self, other: Count) {
        self.images += other.images;
        self.second_crashes += other.second_crashes;
    }
}

/// Applies the events one by one. Flushed data stays on the media. Before and after each event it
/// calls `visit` with the number of events so far and the unflushed pieces.
pub(super) fn walk(
    media: &UndoMedia,
    unit_bytes: usize,
    events: &[Event],
    mut visit: impl FnMut(usize, &[Event]) -> Result<(), String>,
) -> Result<(), String> {
    let mut pieces = Vec::new();
    visit(0, &pieces)?;
    for (index, event) in events.iter().enumerate() {
        match event {
            Event::Store { medium_index: which, offset, bytes } => {
                split_into_pieces(&mut pieces, unit_bytes, *which, *offset, bytes)
            }
            Event::Resize { .. } => pieces.push(event.clone()),
            Event::Flush { medium_index: flushed } => pieces.retain(|piece| match piece {
                Event::Store { medium_index: which, .. } | Event::Resize { medium_index: which, .. }
                    if which == flushed =>
                {
                    media.apply(piece);
                    false
                }
                _ => true,
            }),
        }
        visit(index + 1, &pieces)?;
    }
    Ok(())
}

pub(super) fn apply_kept(media: &UndoMedia, pieces: &[Event], keep: &[bool]) {
    for (piece, &is_kept) in pieces.iter().zip(keep) {
        if is_kept {
            media.apply(piece);
        }
    }
}

/// Tries every possible crash in a workload.
pub(super) fn crash_at_every_point(search: Search, steps: &[Step], then: &[Step]) -> Result<Count, String> {
    let mut run = Run::format(search.tearing, &options());
    run.steps(steps)?;
    let (base, events) = run.disk.history();
    crash_at_each_event(search, &run, base, &events, then)
}

/// The same with an injected bug: the store never flushes these media.
pub(super) fn crash_without_flushes(search: Search, steps: &[Step], media: &[usize]) -> Result<Count, String> {
    let mut run = Run::format(search.tearing, &options());
    run.steps(steps).expect("the workload runs without the bug");
    let (base, mut events) = run.disk.history();
    for event in &mut events {
        if let Event::Flush { medium_index: which } = *event
            && media.contains(&which)
        {
            // The model refers to events by their position, so an empty write takes the place of the flush.
            *event = Event::Store { medium_index: which, offset: 0, bytes: Vec::new() };
        }
    }
    crash_at_each_event(search, &run, base, &events, &[])
}

fn crash_at_each_event(
    search: Search,
    run: &Run,
    base: Images,
    events: &[Event],
    then: &[Step],
) -> Result<Count, String> {
    let media = UndoMedia::new(base);
    let mut count = Count::default();
    let mut visited = 0;
    let unit_bytes = search.tearing.unit_bytes();
    walk(&media, unit_bytes, events, |at, pieces| {
        let bounds = run.model.bounds(at);
        search.choices.each(pieces, |keep| {
            visited += 1;
            count.images += 1;
            let savepoint = media.savepoint();
            apply_kept(&media, pieces, keep);
            let deep = visited % search.deep_every == search.choices.seed % search.deep_every;
            let checked = if deep {
                check_after_crash(search, &media, run, bounds, then, &mut count)
            } else {
                open(&media).and_then(|found| run.model.match_crash_state(&found, bounds).map(drop))
            };
            media.roll_back(savepoint);
            checked.map_err(|why| format!("event {at} of {}, kept {}: {why}", events.len(), format_choice(keep)))
        })
    })?;
    Ok(count)
}

fn format_choice(keep: &[bool]) -> String {
    keep.iter().map(|keep| if *keep { '1' } else { '0' }).collect()
}

fn open(media: &UndoMedia) -> Result<StoreContents, String> {
    Store::open_on(media.media(), &options()).map(|(_, found)| found).map_err(text)
}

/// Opening the store with `skip_covered` must return the same contents. It may skip only frames that the snapshot
/// covers, and those must still be readable afterwards.
fn check_skip_covered(media: &UndoMedia, whole: &StoreContents) -> Result<(), String> {
    let savepoint = media.savepoint();
    let opened = skipped::open(media.media());
    let read = opened.and_then(|(_, short)| Ok((skipped::read(&short, &media.media())?, short)));
    media.roll_back(savepoint);
    let (skipped, short) = read?;
    let snapshot_op = whole.snapshot.as_ref().map_or(0, |(meta, _)| meta.op);
    let is_covered = skipped.iter().all(|frame| frame.last_op() <= snapshot_op);
    let same = skipped.iter().chain(&short.frames).eq(&whole.frames) && whole.last_op == short.last_op;
    if same && is_covered && whole.control == short.control && whole.outcome == short.outcome {
        Ok(())
    } else {
        Err(format!(
            "reading from the snapshot on found {} frames and skipped {}, of {}, {:?}",
            short.frames.len(),
            skipped.len(),
            whole.frames.len(),
            short.outcome
        ))
    }
}

/// Opens the store, crashing at each event along the way, and then runs another workload with crashes.
fn check_after_crash(
    search: Search,
    media: &UndoMedia,
    run: &Run,
    bounds: (Progress, Progress),
    then: &[Step],
    count: &mut Count,
) -> Result<(), String> {
    let before = media.savepoint();
    let (found, events) = media.recording(|| open(media));
    media.roll_back(before);
    let found = found?;
    check_skip_covered(media, &found)?;
    let kept = run.model.match_crash_state(&found, bounds)?;
    let same = |again: &StoreContents| {
        (&again.frames, &again.control, &again.snapshot, again.last_op)
            == (&found.frames, &found.control, &found.snapshot, found.last_op)
    };
    let image = media.images();
    walk(media, search.tearing.unit_bytes(), &events, |at, pieces| {
        Choices::FEWEST.each(pieces, |keep| {
            count.images += 1;
            count.second_crashes += 1;
            let savepoint = media.savepoint();
            apply_kept(media, pieces, keep);
            // The contents may change until a successful open has returned them.
            let again = open(media);
            media.roll_back(savepoint);
            let again = again.map_err(|why| format!("second opening, event {at}: {why}"))?;
            run.model.match_crash_state(&again, bounds).map_err(|why| format!("second opening, event {at}: {why}"))?;
            if at == events.len() && !same(&again) {
                return Err(format!("a second opening gives other contents: {:?}", again.outcome));
            }
            Ok(())
        })
    })?;
    if then.is_empty() {
        return Ok(());
    }
    let mut model = run.model.clone();
    model.truncate_to(kept);
    run_second_workload(search, Run::open(search.tearing, image, model, run.view, &options())?, then, count)
}

fn run_second_workload(search: Search, mut next: Run, then: &[Step], count: &mut Count) -> Result<(), String> {
    next.steps(then)?;
    let (base, events) = next.disk.history();
    let media = UndoMedia::new(base);
    let model: &Model = &next.model;
    walk(&media, search.tearing.unit_bytes(), &events, |at, pieces| {
        // A crash while opening may complete a partly written record. That is allowed, because no contents have been
        // reported yet.
        if at < next.events_at_open {
            return Ok(());
        }
        for pattern in [|_: usize| true, |_| false, |piece| piece % 2 == 0, |piece| piece % 2 == 1] {
            count.images += 1;
            let keep: Vec<bool> = (0..pieces.len()).map(pattern).collect();
            let savepoint = media.savepoint();
            apply_kept(&media, pieces, &keep);
            let found = open(&media);
            media.roll_back(savepoint);
            let explained = found.and_then(|found| model.match_crash_state(&found, model.bounds(at)));
            explained.map_err(|why| format!("second life, event {at}: {why}"))?;
        }
        Ok(())
    })
}

/// The process exits after writing frames but before flushing them, so the next process still sees them.
pub(super) fn unflushed_then_reopened(search: Search) -> Result<Count, String> {
    let mut run = Run::format(search.tearing, &options());
    run.steps(&[Step::Append(1, 30), Step::Flush, Step::Append(1, 90), Step::Append(2, 90)])?;
    run.disk.fail_after_flushes(0);
    if run.store.flush().is_ok() {
        return Err("the flush should fail".into());
    }
    run.disk.fail_after_flushes(usize::MAX);
    run.steps(&[Step::Reopen, Step::Append(1, 10), Step::Flush])?;
    let (base, events) = run.disk.history();
    let media = UndoMedia::new(base);
    let mut count = Count::default();
    walk(&media, search.tearing.unit_bytes(), &events, |at, pieces| {
        search.choices.each(pieces, |keep| {
            count.images += 1;
            let savepoint = media.savepoint();
            apply_kept(&media, pieces, keep);
            let found = open(&media);
            media.roll_back(savepoint);
            let explained = found.and_then(|found| run.model.match_crash_state(&found, run.model.bounds(at)));
            explained.map(drop).map_err(|why| format!("event {at}: {why}"))
        })
    })?;
    Ok(count)
}
