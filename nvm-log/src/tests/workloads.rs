//! Workloads for the crash tests. Together they use every kind of frame, record and snapshot, and
//! fill the log buffer more than once.

use super::run::Step::{self, *};

pub(super) fn batches_and_control() -> Vec<Step> {
    vec![
        Append(1, 16),
        Append(3, 100),
        Flush,
        Control,
        Append(2, 60),
        Flush,
        Append(1, 64),
        Append(1, 0),
        Append(2, 128),
        Flush,
        Control,
        Flush,
        Control,
        Control,
        Append(1, 10),
        Flush,
    ]
}

pub(super) fn truncations() -> Vec<Step> {
    vec![
        Append(2, 40),
        Append(2, 40),
        Append(2, 40),
        Append(2, 40),
        Flush,
        Truncate(3),
        Flush,
        Append(1, 40),
        Flush,
        Append(2, 30),
        Truncate(2),
        Append(2, 40),
        Control,
        Flush,
        Reopen,
        Append(1, 8),
        Truncate(2),
        Append(1, 8),
        Flush,
    ]
}

/// Snapshots written in parts, interleaved with all other calls. Two of them are never finished.
pub(super) fn snapshots_in_parts() -> Vec<Step> {
    vec![
        Append(2, 40),
        Part(90),
        Append(1, 20),
        Flush,
        Part(70),
        Control,
        Finish(1),
        Append(2, 20),
        Flush,
        Part(50),
        Append(1, 20),
        Truncate(1),
        Part(8),
        Flush,
        Finish(1),
        Append(1, 4),
        Part(40),
        Flush,
        Install(2, false),
        Append(1, 7),
        Part(30),
        Flush,
        Reopen,
        Append(1, 9),
        Part(60),
        Flush,
        Finish(0),
        Flush,
    ]
}

/// The first chunk comes in two parts, and the second part continues in the next chunk.
pub(super) fn parts_across_checksums() -> Vec<Step> {
    vec![Append(1, 20), Part(65_000), Append(1, 20), Flush, Part(3_000), Finish(0), Flush]
}

pub(super) fn snapshots() -> Vec<Step> {
    vec![
        Append(2, 40),
        Control,
        Snapshot(1),
        Append(1, 30),
        Flush,
        Append(3, 10),
        Snapshot(1),
        Flush,
        Append(1, 4),
        Install(0, true),
        Append(1, 9),
        Install(4, false),
        Append(2, 20),
        Flush,
        Append(1, 20),
        Install(3, true),
        Append(1, 1),
        Flush,
    ]
}

/// Frames, control records, snapshots and truncations in one flush, before and after the head
/// moves.
pub(super) fn everything_together() -> Vec<Step> {
    vec![
        Append(3, 30),
        Truncate(1),
        Append(1, 20),
        Control,
        Snapshot(2),
        Truncate(1),
        Append(2, 50),
        Control,
        Flush,
        Append(1, 70),
        Truncate(2),
        Snapshot(0),
        Append(1, 10),
        Control,
        Flush,
        Reopen,
        Truncate(1),
        Append(1, 33),
        Control,
        Install(1, false),
        Append(1, 12),
        Flush,
    ]
}

pub(super) fn wraparounds() -> Vec<Step> {
    let mut steps = Vec::new();
    for round in 0..8 {
        steps.extend([Append(2, 1500), Append(1, 900), Control, Flush, Append(1, 700 + 64 * round), Flush]);
        if round % 2 == 1 {
            steps.extend([Snapshot(2), Append(1, 64), Flush]);
        }
    }
    steps
}

/// The log is nearly full, its head moves, and the next flush has more frames than would have
/// fitted before.
pub(super) fn full_log() -> Vec<Step> {
    let mut steps = vec![Append(1, 1500); 9];
    steps.extend([Flush, Snapshot(0)]);
    steps.extend(vec![Append(1, 1500); 4]);
    steps.push(Flush);
    steps
}

pub(super) fn process_crashes() -> Vec<Step> {
    vec![
        Append(1, 20),
        Control,
        Flush,
        Append(1, 20),
        Append(1, 20),
        Control,
        Reopen,
        Append(2, 70),
        Flush,
        Snapshot(0),
        Reopen,
        Append(1, 3),
        Flush,
    ]
}

/// Three frames in one flush, so that a crash can keep any part of them.
pub(super) fn equal_frames() -> Vec<Step> {
    vec![Append(1, 64), Flush, Append(1, 64), Append(1, 64), Append(1, 64), Flush]
}

/// Repeats earlier frames, so that dropped frames would fit the log if the opening number did not
/// exclude them.
pub(super) fn repeated_frames() -> Vec<Step> {
    vec![Append(1, 64), Flush, Append(2, 40), Control, Flush]
}
