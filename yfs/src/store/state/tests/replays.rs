//! Individual replay scenarios (Y13, Y14). The randomized ones are in `races.rs`.

use super::*;
use crate::model::ranges::{Kind, Owner, RangeLock, Ranges};
use crate::model::service::{Query, StoreAnswer};
use crate::store::state::answers::answer;
use crate::store::state::checkpoints::HeadRow;

const FILE: Ino = Ino(2);

/// A store whose first mount created a file and was then removed.
fn after_removal() -> (Script, MountId) {
    let mut script = Script::with_replays();
    let mount = script.join(1);
    script.commit(mount, 1, vec![record(&[(FILE, 1)], vec![Change::Create(FILE, file(1))])]).expect("created");
    assert_eq!(script.run(&Command::CountExecuted(mount)), Ok(Done::Executed(None)), "the number is not final");
    script.run(&Command::Remove { lock_cluster: LOCKS, session: 1 }).expect("removed");
    (script, mount)
}

#[test]
fn the_executed_record_count_survives_a_checkpoint_but_not_a_new_lock_service() {
    let (mut script, mount) = after_removal();
    let saved = HeadRow::new(script.op, script.store.head(), script.store.image()).encode();
    assert_eq!((saved[0], &HeadRow::decode(&saved).expect("decoded").head()), (4, script.store.head()));
    script.store.head = HeadRow::decode(&saved).expect("decoded").head();
    assert_eq!(script.run(&Command::CountExecuted(mount)), Ok(Done::Executed(Some(1))));
    let join = Join { lock_cluster: LOCKS + 1, session: 1, place: Place::default(), time: Time::default() };
    script.run(&Command::Join(join)).expect("joined");
    assert_eq!(script.run(&Command::CountExecuted(mount)), Ok(Done::Executed(None)));
}

#[test]
fn a_change_to_a_removed_file_stops_a_replay_unless_the_file_was_already_unlinked() {
    let is_refused = |links| {
        let (mut script, _) = after_removal();
        let [rival, mount] = [2, 3].map(|session| script.join(session));
        script.commit(rival, 1, vec![record(&[(FILE, 2)], vec![Change::Update(FILE, file(0))])]).expect("removed");
        let records = vec![record(&[(FILE, 1)], vec![write(FILE, b"text"), Change::Update(FILE, file(links))])];
        script.run(&Command::Replay { mount, number: 1, records }) == Err(Denial::StaleLock(FILE))
    };
    assert_eq!([is_refused(1), is_refused(0)], [true, false]);
}

fn stored_locks(script: &Script) -> Ranges {
    match answer(script.store.head(), script.store.image(), vec![Query::Inode(FILE)]).and_then(|mut all| all.pop()) {
        Some(StoreAnswer::Inode(Some(found))) => found.ranges,
        other => panic!("{other:?}"),
    }
}

/// Whether a mount gets its lock on byte 0 back, after a rival has locked and unlocked a byte.
fn can_reclaim_lock(is_confirmed: bool, rival_byte: Option<u64>) -> bool {
    let (mut script, _) = after_removal();
    let [ended, rival, next] = [2, 3, 4].map(|session| script.join(session));
    let owner = |mount| Owner { mount, kind: Kind::Range, number: 1 };
    let lock = |mount, byte| RangeLock { owner: owner(mount), pid: 1, is_write: true, start: byte, end: byte };
    let list = |token, ranges| vec![record(&[(FILE, token)], vec![Change::Ranges(FILE, ranges)])];
    let own = list(2, Ranges(vec![lock(ended, 0)]));
    if is_confirmed {
        script.commit(ended, 1, own.clone()).expect("locked");
    }
    script.run(&Command::Remove { lock_cluster: LOCKS, session: 2 }).expect("removed");
    if let Some(byte) = rival_byte {
        let mut ranges = stored_locks(&script);
        if ranges.conflict(&lock(rival, byte)).is_some() {
            ranges.forget(ended);
        }
        script.commit(rival, 1, list(3, ranges)).expect("unlocked");
    }
    (is_confirmed || script.commit(next, 1, own).is_ok())
        && stored_locks(&script).with_locks_adopted(&[owner(ended)], next).is_some()
}

#[test]
fn y14_a_file_lock_is_not_reclaimed_after_another_mount_has_held_it() {
    let outcomes =
        [true, false].map(|is_confirmed| [None, Some(1), Some(0)].map(|byte| can_reclaim_lock(is_confirmed, byte)));
    assert_eq!(outcomes, [[true, true, false], [true, false, false]]);
}
