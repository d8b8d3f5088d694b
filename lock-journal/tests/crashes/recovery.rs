//! Clients that die, and the replay of their logs.

use std::sync::Arc;

use lock_journal::Journal;
use lock_journal::object_store::memory::InMemory;
use rustix::process::Signal;

use crate::client::{Client, read};
use crate::setup::{LONG_LEASE, SHORT_LEASE, Setup};

/// Kills a client at a break point in its second commit, and returns what another client reads afterwards.
fn crash_in_commit(setup: &Setup, point: &str) -> String {
    let survivor = Client::open(setup, LONG_LEASE);
    let victim = Client::open(setup, SHORT_LEASE);
    victim.run("commit a=1 b=1");
    victim.run_to_break_point(point, "commit a=2 b= c=2");
    assert_eq!(setup.list("objects"), [""; 0], "the objects are only in the log");
    victim.kill();
    let values = survivor.run_command("read a b c");
    assert_eq!(setup.list("logs").len(), 1, "only the seal is left");
    assert_eq!(setup.list("open").len(), 1, "only the survivor is registered");
    values
}

pub(crate) fn a_crash_before_the_log_write_changes_nothing(setup: Setup) {
    assert_eq!(crash_in_commit(&setup, "before put logs/"), "a=1 b=1 c=");
}

pub(crate) fn a_crash_after_the_log_write_changes_all_objects(setup: Setup) {
    assert_eq!(crash_in_commit(&setup, "after put logs/"), "a=2 b= c=2");
}

pub(crate) fn a_crash_between_the_writes_of_two_objects_changes_both(setup: Setup) {
    let survivor = Client::open(&setup, LONG_LEASE);
    let victim = Client::open(&setup, SHORT_LEASE);
    victim.run("commit a=1 b=1");
    victim.run_to_break_point("before put objects/b", "flush");
    setup.wait_until("a is written", || setup.list("objects").len() == 1);
    victim.kill();
    assert_eq!(survivor.run_command("read a b"), "a=1 b=1");
}

/// Kills a client, and then the client that replays its log, at a break point.
fn crash_in_replay(setup: &Setup, point: &str, written: usize) {
    let [recoverer, survivor, victim] = [SHORT_LEASE, LONG_LEASE, SHORT_LEASE].map(|lease| Client::open(setup, lease));
    recoverer.run("commit own=1");
    recoverer.run(&format!("break stop {point}"));
    victim.run("commit a=1 b=1");
    victim.run("commit a=2 b=2");
    victim.kill();
    assert_eq!(recoverer.read_line(), "stopped");
    setup.wait_until("the objects before the break point are written", || setup.list("objects").len() == written);
    survivor.send("read a b own");
    recoverer.kill();
    assert_eq!(survivor.read_line(), "a=2 b=2 own=1");
    assert_eq!(setup.list("logs").len(), 2, "only the seals are left");
}

pub(crate) fn a_crash_of_the_recovering_client_before_the_seal_loses_nothing(setup: Setup) {
    crash_in_replay(&setup, "before put 00000003", 0);
}

pub(crate) fn a_crash_of_the_recovering_client_between_two_objects_loses_nothing(setup: Setup) {
    crash_in_replay(&setup, "before put objects/b", 1);
}

pub(crate) fn a_crash_of_the_recovering_client_during_its_cleanup_loses_nothing(setup: Setup) {
    crash_in_replay(&setup, "after delete logs/", 2);
}

/// Client 1 deletes d/f, client 2 recreates it, and client 1 dies. Client 3 replays client 1's log while client 2 holds
/// the lock on d.
pub(crate) fn a_replay_does_not_delete_a_file_that_was_created_again(setup: Setup) {
    let [three, two, one] = [LONG_LEASE, LONG_LEASE, SHORT_LEASE].map(|lease| Client::open(&setup, lease));
    three.run("break report after delete open/");
    one.run("commit d=f d/f=old other=1");
    one.run("commit d=empty d/f=");
    two.run("commit d=f d/f=new");
    two.run("flush");
    two.run("begin d=f");
    one.kill();
    assert_eq!(three.read_line(), "passed", "client 3 has replayed the log");
    two.run("end");
    assert_eq!(three.run_command("read d d/f other"), "d=f d/f=new other=1");
}

/// Two clients change `b` in turn, and each has a change that is only in its log.
fn two_logs(setup: &Setup) -> [Client; 2] {
    let [one, two] = [SHORT_LEASE; 2].map(|lease| Client::open(setup, lease));
    one.run("commit a=1 b=1");
    two.run("commit b=2 c=2");
    [one, two]
}

pub(crate) fn a_log_is_replayed_after_all_clients_have_died(setup: Setup) {
    drop(two_logs(&setup));
    assert_eq!(Client::open(&setup, LONG_LEASE).run_command("read a b c"), "a=1 b=2 c=2");
}

pub(crate) fn a_log_is_replayed_after_the_servers_have_lost_their_state(mut setup: Setup) {
    let [dead, paused] = two_logs(&setup);
    paused.run_to_break_point("before put logs/", "commit c=late");
    paused.signal(Signal::STOP);
    let without_entries = Client::open(&setup, LONG_LEASE);
    without_entries.run("begin d=late");
    dead.kill();
    drop(setup.replace_servers());

    let new = Client::open(&setup, LONG_LEASE);
    assert_eq!(new.run_command("read a b c d"), "a=1 b=2 c=2 d=");
    paused.signal(Signal::CONT);
    assert_eq!(paused.run_command("resume"), "Ended");
    // Its lease is still valid, so only the seal stops it.
    assert_eq!(without_entries.run_command("end"), "Ended");
    assert_eq!(Client::open(&setup, LONG_LEASE).run_command("read a b c d"), "a=1 b=2 c=2 d=");
}

pub(crate) fn a_crash_of_a_closing_client_frees_its_locks(setup: Setup) {
    let survivor = Client::open(&setup, LONG_LEASE);
    let victim = Client::open(&setup, SHORT_LEASE);
    victim.run("commit a=1");
    victim.run_to_break_point("after delete open/", "close");
    assert_eq!(setup.list("logs"), [""; 0]);
    victim.kill();
    assert_eq!(survivor.run_command("read a"), "a=1");
}

pub(crate) fn a_journal_with_the_same_name_in_another_storage_is_independent(setup: Setup) {
    let stranger = setup.run(Journal::open(setup.locks(), Arc::new(InMemory::new()), &setup.name)).expect("it opens");
    let survivor = Client::open(&setup, LONG_LEASE);
    let victim = Client::open(&setup, SHORT_LEASE);
    victim.run("commit a=1");
    victim.run("begin a=2");
    assert_eq!(setup.run(read(&stranger, "a")).expect("read"), "a=");
    victim.kill();
    survivor.send("read a");
    // The stranger is running all this time. It would find no log, and free the lock immediately.
    let mut answer = None;
    setup.wait_until("the survivor has the lock", || {
        answer = survivor.lines.try_recv().ok();
        answer.is_some()
    });
    assert_eq!(answer.as_deref(), Some("a=1"));
}
