//! Requests that arrive late, fail, or race with a replay.

use rustix::process::Signal;
use test_cluster::signal;

use crate::client::{Client, read};
use crate::setup::{LONG_LEASE, SHORT_LEASE, Setup};

/// Reads with a client that has nothing cached.
fn read_uncached(setup: &Setup, names: &str) -> String {
    setup.run(async {
        let journal = setup.open().await;
        let values = read(&journal, names).await.expect("read");
        journal.close().await.expect("closed");
        values
    })
}

pub(crate) fn a_paused_client_cannot_extend_its_log(setup: Setup) {
    let other = Client::open(&setup, LONG_LEASE);
    let paused = Client::open(&setup, SHORT_LEASE);
    paused.run("commit a=1 b=1");
    paused.run_to_break_point("before put logs/", "commit a=late b=late");
    paused.signal(Signal::STOP);
    other.run("commit a=2");
    paused.signal(Signal::CONT);
    assert_eq!(paused.run_command("resume"), "Ended");
    assert_eq!(paused.run_command("read b"), "Ended");
    assert_eq!(read_uncached(&setup, "a b"), "a=2 b=1");
}

pub(crate) fn a_paused_client_cannot_overwrite_a_newer_version_or_a_tombstone(setup: Setup) {
    let other = Client::open(&setup, LONG_LEASE);
    let paused = Client::open(&setup, SHORT_LEASE);
    paused.run("commit a=late b=late");
    paused.run("break stop before put objects/a");
    paused.run_to_break_point("before put objects/b", "flush");
    assert_eq!(paused.read_line(), "stopped");
    paused.signal(Signal::STOP);
    other.run("commit a=2 b=");
    other.run("flush");
    assert_eq!(setup.list("objects").len(), 2, "the names of the first versions are free again");
    paused.signal(Signal::CONT);
    assert_eq!(paused.run_command("resume"), "ok");
    assert_eq!(setup.list("objects").len(), 4, "the late writes have arrived");
    assert_eq!(read_uncached(&setup, "a b"), "a=2 b=");

    other.run("commit a=3 b=3");
    other.run("flush");
    assert_eq!(setup.list("objects").len(), 2, "the next write deletes them");
}

pub(crate) fn the_slower_of_two_recovering_clients_changes_nothing(setup: Setup) {
    let [slow, victim] = [SHORT_LEASE; 2].map(|lease| Client::open(&setup, lease));
    slow.run("break stop before put 00000002");
    slow.run("break report after delete open/");
    victim.run("commit a=1 b=1");
    victim.run("commit a=2 b=2");
    victim.run_to_break_point("before put logs/", "commit a=late");
    victim.signal(Signal::STOP);
    assert_eq!(slow.read_line(), "stopped");

    // Two new clients find the same log. One pauses after reading it, while the other finishes.
    let reader = Client::start(&setup, &setup.name, LONG_LEASE);
    reader.run_to_break_point("before put objects/b", "open");
    let fast = Client::open(&setup, LONG_LEASE);
    fast.send("commit a=3 b=");
    fast.assert_blocked();
    // The locks are freed once the servers have reassigned the recovery to another client.
    slow.signal(Signal::STOP);
    assert_eq!(fast.read_line(), "ok");
    fast.run("flush");

    assert_eq!(reader.run_command("resume"), "ok");
    slow.signal(Signal::CONT);
    assert_eq!(slow.run_command("resume"), "passed");
    victim.signal(Signal::CONT);
    assert_eq!(victim.run_command("resume"), "Ended", "the seal is still there");
    assert_eq!(read_uncached(&setup, "a b"), "a=3 b=");
}

/// A client of a new cluster has listed the log of a live client of the old cluster, which then appends and trims.
pub(crate) fn a_log_that_grows_while_it_is_sealed_is_replayed_completely(mut setup: Setup) {
    let old = Client::open(&setup, LONG_LEASE);
    old.run("commit a=1");
    let _old_servers = setup.replace_servers();
    let new = Client::start(&setup, &setup.name, LONG_LEASE);
    new.run_to_break_point("before put 00000001", "open");
    old.run("commit a=2");
    old.run("commit a=3");
    old.run_command("flush");
    assert_eq!(old.run_command("commit a=4"), "Ended");
    assert_eq!(new.run_command("resume"), "ok");
    assert_eq!(new.run_command("read a"), "a=3");
}

/// Lets a short lease run out. The session survives, because the servers do not count the time of their own outage.
fn outage(setup: &Setup) {
    signal(setup.servers.pid(1), Signal::STOP);
    std::thread::sleep(SHORT_LEASE);
    signal(setup.servers.pid(1), Signal::CONT);
}

pub(crate) fn a_lock_is_kept_while_an_append_outlasts_the_lease(setup: Setup) {
    let reader = Client::open(&setup, LONG_LEASE);
    let writer = Client::open(&setup, SHORT_LEASE);
    writer.run("commit a=1");
    writer.run_to_break_point("before put logs/", "commit a=2");
    outage(&setup);
    reader.send("read a");
    reader.assert_blocked();
    assert_eq!(writer.run_command("resume"), "ok");
    assert_eq!(reader.read_line(), "a=2");
}

pub(crate) fn a_transaction_that_outlasts_the_lease_is_refused_and_can_be_repeated(setup: Setup) {
    let writer = Client::open(&setup, SHORT_LEASE);
    writer.run("begin a=1");
    outage(&setup);
    assert_eq!(writer.run_command("end"), "LockLost");
    writer.run("commit b=1");
    assert_eq!(read_uncached(&setup, "a b"), "a= b=1");
    // The new client has not mistaken the writer's log for that of a dead client.
    writer.run("commit a=1");
}

pub(crate) fn a_commit_whose_response_is_lost_is_confirmed(setup: Setup) {
    let client = Client::open(&setup, LONG_LEASE);
    client.run("break fail after put logs/");
    client.run("commit a=1");
    client.run("commit b=1");
    assert_eq!(setup.list("logs").len(), 2);
    assert_eq!(read_uncached(&setup, "a b"), "a=1 b=1");
}

pub(crate) fn a_replayed_commit_that_finds_a_late_seal_is_not_reported_as_failed(mut setup: Setup) {
    let old = Client::open(&setup, LONG_LEASE);
    old.run_to_break_point("before put logs/", "commit a=1");
    old.run("break fail after put logs/");
    old.run_to_break_point("before put logs/", "resume");
    // The entry exists, and its owner is about to write it again.
    let _old_servers = setup.replace_servers();
    let slow = Client::start(&setup, &setup.name, LONG_LEASE);
    slow.run_to_break_point("before put 00000001", "open");
    assert_eq!(read_uncached(&setup, "a"), "a=1");
    assert_eq!(slow.run_command("resume"), "ok");
    assert_eq!(old.run_command("resume"), "Uncertain(Ended)");
}

pub(crate) fn a_commit_that_keeps_failing_is_decided_by_the_replay(setup: Setup) {
    let other = Client::open(&setup, LONG_LEASE);
    for (moment, values) in [("before", "a= b="), ("after", "a=1 b=1")] {
        let client = Client::open(&setup, LONG_LEASE);
        for _ in 0..4 {
            client.run(&format!("break fail {moment} put logs/"));
        }
        let answer = client.run_command("commit a=1 b=1");
        assert!(answer.starts_with("Uncertain"), "{answer}");
        assert_eq!(client.run_command("read a"), "Ended");
        assert_eq!(other.run_command("read a b"), values);
    }
}
