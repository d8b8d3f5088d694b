//! State machines that keep their state outside of the snapshots.

use super::script::{Journal, Script};
use crate::{Message, Record};

/// Makes a [`Journal`] behave like a state in a database.
#[derive(Clone, Copy, Debug)]
pub(super) struct External {
    /// Its checkpoint or copy has not finished yet.
    pub(super) is_slow: bool,
}

fn machine(script: &mut Script, id: u64) -> &mut Journal {
    script.members.get_mut(&id).expect("it runs").state.machine_mut()
}

/// Members that take a snapshot for every third block.
fn external() -> Script {
    let mut script = Script::new(3, None);
    script.settings.log_capacity_bytes = 600 << 10;
    let mut script = script.started();
    for id in 1..=3 {
        machine(&mut script, id).3 = Some(External { is_slow: false });
    }
    script
}

fn commit_blocks(script: &mut Script, count: usize) {
    for _ in 0..count {
        script.commit(&"x".repeat(36 << 10));
        script.run(100);
    }
}

#[test]
fn nothing_is_stored_or_released_until_the_state_is_durable() {
    let mut script = external();
    machine(&mut script, 2).3 = Some(External { is_slow: true });
    commit_blocks(&mut script, 4);
    let is_snapshot = |record: &Record| matches!(record, Record::Snapshot { .. } | Record::SnapshotPart { .. });
    assert!(script.records(1).iter().any(is_snapshot) && !script.records(2).iter().any(is_snapshot));
    machine(&mut script, 2).3 = Some(External { is_slow: false });
    script.run_until("the snapshot is stored", |script| script.records(2).iter().any(is_snapshot));
}

#[test]
fn a_member_whose_state_is_ahead_of_its_log_is_not_treated_as_diverged() {
    let mut script = external();
    script.kill(3);
    commit_blocks(&mut script, 2);
    for number in 0..20 {
        script.commit(&format!("{number} {}", "x".repeat(5 << 10)));
    }
    script.start(3);
    *machine(&mut script, 3) = machine(&mut script, 1).clone();
    script.recorded_messages = Some(Vec::new());
    // The member acknowledges, but gets no entries.
    script.lose(|_, to, message| to == 3 && matches!(message, Message::Append { entries, .. } if !entries.is_empty()));
    script.run(1000);
    script.heal();
    script.converge();
    assert!(script.faults.is_empty(), "{:?}", script.faults);
    assert_eq!(script.journal(3).len(), 22);
    let is_unwanted = |(.., message): &(u64, u64, Message)| {
        matches!(message, Message::SnapshotOffer { .. } | Message::Diverged { .. })
    };
    assert!(!script.recorded_messages.iter().flatten().any(is_unwanted), "the log has all entries");
}

#[test]
fn a_member_keeps_its_state_and_its_vote_until_it_can_restore_a_snapshot() {
    let mut script = external();
    script.kill(3);
    commit_blocks(&mut script, 10);
    script.start(3);
    machine(&mut script, 3).3 = Some(External { is_slow: true });
    script.run(2000);
    script.kill(1);
    script.run_until("member 2 leads a view", |script| {
        script.members[&3].status().view.is_some_and(|view| view.primary.0 == 2)
    });
    assert!(script.journal(3).is_empty());
    machine(&mut script, 3).3 = Some(External { is_slow: false });
    script.run_until("the cluster serves", |script| script.primary().is_some() && script.journal(3).len() == 10);
    assert!(script.faults.is_empty(), "{:?}", script.faults);
}
