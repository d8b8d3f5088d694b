//! Which hosts may bring a new store into a member's slot, and replacements that an operator repeats or mistypes.

use std::fs;
use std::time::Duration;

use lock_protocol::{MemberChange, Role};
use rustix::process::Signal;

use crate::cluster::{Cluster, run, signal};
use crate::members::{change, in_sync, wait_for_status};

/// The process that has replaced member 3.
const SUCCESSOR: usize = 4;
/// Long enough for the primary to give a silent member's slot to a new store.
const ABSENCE: Duration = Duration::from_secs(4);

/// Waits until this process is one of three in-sync members.
async fn wait_until_joined(cluster: &Cluster, id: usize) {
    wait_for_status(cluster, id, |status| status.role != Role::Unlisted && in_sync(&[1, 2, 3])(status)).await;
}

fn start_empty(cluster: &mut Cluster, id: usize) {
    fs::remove_dir_all(cluster.data_dir(id)).expect("removed");
    cluster.spawn(id);
}

fn replacement(cluster: &Cluster, member: u64, process: usize) -> MemberChange {
    MemberChange::Replace { member, address: cluster.endpoints[process - 1].to_string() }
}

/// Gives a stopped member the address of this process, and returns the view that does so.
async fn replace(cluster: &Cluster, member: u64, process: usize) -> u64 {
    loop {
        match change(cluster, replacement(cluster, member, process)).await {
            Ok(view) => return view,
            // On a busy machine, the primary may not have heard from the other member recently.
            Err(refusal) => assert!(refusal.to_string().contains("not a majority"), "{refusal}"),
        }
    }
}

fn start_successor(cluster: &mut Cluster) {
    let [old_dir, new_dir] = [3, SUCCESSOR].map(|id| cluster.data_dir(id).display().to_string());
    let [old_entry, new_entry] = [3, SUCCESSOR].map(|id| format!("3={}", cluster.endpoints[id - 1]));
    let adapt = |argument: &String| argument.replace(&old_dir, &new_dir).replace(&old_entry, &new_entry);
    let arguments: Vec<_> = cluster.arguments(3).iter().map(adapt).collect();
    cluster.spawn_with(SUCCESSOR, &arguments);
}

/// A cluster whose member 3 is expected at a new address. The other members' lists still have the old one.
async fn with_retired_host(durability: &str) -> Cluster {
    let mut cluster = Cluster::stopped(4);
    cluster.spares.insert(SUCCESSOR);
    for id in 1..=3 {
        cluster.extra_arguments[id - 1].push(format!("--durability={durability}"));
        cluster.spawn(id);
    }
    wait_until_joined(&cluster, 3).await;
    cluster.kill(3);
    replace(&cluster, 3, SUCCESSOR).await;
    cluster
}

/// Gives the retired host time to take the slot, and checks that it has not.
async fn assert_retired_host_waits(cluster: &Cluster) {
    wait_for_status(cluster, 3, |_| true).await;
    tokio::time::sleep(ABSENCE).await;
    assert_eq!(wait_for_status(cluster, 3, |_| true).await.role, Role::Unlisted);
}

#[test]
fn a_retired_host_that_returns_empty_does_not_push_out_its_successor() {
    run(async {
        let mut cluster = with_retired_host("nvm").await;
        start_successor(&mut cluster);
        wait_until_joined(&cluster, SUCCESSOR).await;
        start_empty(&mut cluster, 3);

        // After their own restart, the other members know the old address only from their lists.
        for restarted in [&[][..], &[1, 2]] {
            cluster.kill(SUCCESSOR);
            for id in restarted {
                cluster.kill(*id);
                cluster.spawn(*id);
            }
            assert_retired_host_waits(&cluster).await;
            start_successor(&mut cluster);
            wait_until_joined(&cluster, SUCCESSOR).await;
        }
        assert!(cluster.read_log(1).contains("member 3 is running at that address with no data"));
    });
}

/// In `epoch-ss`, the retired host has only lost its log. It knows the cluster, and keeps asking to join.
#[test]
fn a_retired_host_that_knows_the_view_waits_while_its_successor_is_missing_paused_or_empty() {
    run(async {
        let mut cluster = with_retired_host("epoch-ss").await;
        cluster.spawn(3);
        assert_retired_host_waits(&cluster).await;
        start_successor(&mut cluster);
        wait_until_joined(&cluster, SUCCESSOR).await;

        signal(cluster.pid(SUCCESSOR), Signal::STOP);
        assert_retired_host_waits(&cluster).await;
        wait_for_status(&cluster, 1, in_sync(&[1, 2, 3])).await;
        signal(cluster.pid(SUCCESSOR), Signal::CONT);
        wait_until_joined(&cluster, SUCCESSOR).await;

        cluster.kill(SUCCESSOR);
        start_successor(&mut cluster);
        wait_until_joined(&cluster, SUCCESSOR).await;
    });
}

#[test]
fn an_empty_member_joins_after_all_addresses_have_changed_and_while_the_view_is_corrected() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        for id in 1..=3 {
            cluster.kill(id);
        }
        cluster.endpoints = Cluster::stopped(3).endpoints.clone();
        for id in 1..=2 {
            cluster.spawn(id);
        }
        start_empty(&mut cluster, 3);
        wait_until_joined(&cluster, 3).await;

        cluster.kill(1);
        replace(&cluster, 1, 1).await;
        start_empty(&mut cluster, 1);
        wait_until_joined(&cluster, 1).await;
        while change(&cluster, MemberChange::Promote { member: 1 }).await.is_err() {}
        wait_for_status(&cluster, 3, |it| it.serving && it.view.as_ref().is_some_and(|view| view.primary == 1)).await;
        cluster.terminate(3);
        start_empty(&mut cluster, 3);
        wait_until_joined(&cluster, 3).await;
    });
}

#[test]
fn repeating_a_replacement_changes_nothing() {
    run(async {
        let mut cluster = with_retired_host("nvm").await;
        replace(&cluster, 3, SUCCESSOR).await;
        start_successor(&mut cluster);
        wait_until_joined(&cluster, SUCCESSOR).await;
        for (member, process) in [(3, SUCCESSOR), (2, 2), (1, 1)] {
            replace(&cluster, member, process).await;
            let view = wait_for_status(&cluster, cluster.primary().await, |_| true).await.view.expect("a view");
            assert_eq!(view.in_sync, [1, 2, 3], "after member {member}");
        }
    });
}

#[test]
fn the_primary_rejects_a_replacement_at_the_address_of_another_member() {
    run(async {
        let cluster = Cluster::start(3).await;
        for member in [3, 1] {
            let refusal = change(&cluster, replacement(&cluster, member, 2)).await.expect_err("it is in use");
            assert!(refusal.to_string().contains("member 2 already has the address"), "{refusal}");
        }
    });
}
