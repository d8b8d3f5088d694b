//! What a restarted member retains for the others.

use super::script::Script;
use crate::Record;

const SNAPSHOT_EVERY_BYTES: usize = 100 << 10;

/// Three members that take their first snapshot after ten blocks.
fn cluster() -> Script {
    let mut script = Script::new(3, None);
    script.settings.snapshot_every_bytes = SNAPSHOT_EVERY_BYTES;
    script.started()
}

fn commit_blocks(script: &mut Script, count: usize) {
    for _ in 0..count {
        script.commit(&"x".repeat(SNAPSHOT_EVERY_BYTES / 10));
        script.run(100);
    }
}

fn restart(script: &mut Script, id: u64) {
    script.kill(id);
    script.start(id);
}

/// The op of each snapshot that a member has taken, and the op up to which it has released its log then.
fn snapshots(script: &Script, id: u64) -> Vec<(u64, u64)> {
    let mut found = Vec::new();
    for record in script.records(id) {
        if let Record::Snapshot { image, release } = record {
            found.push((image.viewstamp.op, *release));
        }
    }
    found
}

#[test]
fn restarts_change_neither_what_a_member_retains_nor_when_it_takes_snapshots() {
    let mut script = cluster();
    for _ in 0..50 {
        commit_blocks(&mut script, 1);
        restart(&mut script, 3);
        script.converge();
        let log_bytes = |id| script.members[&id].status().log_bytes;
        assert_eq!(snapshots(&script, 3), snapshots(&script, 2));
        assert_eq!(log_bytes(3), log_bytes(2));
    }
    assert!(snapshots(&script, 2).len() >= 3);
}
