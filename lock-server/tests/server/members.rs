//! Membership changes while real processes are serving.

use std::assert_matches;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use crate::cluster::{Client, Cluster, DEADLINE, call, context, dial, free_ports, run, token};
use lock_protocol::{MemberChange, MemberStatus, Refusal, Role};

const LONG: Duration = Duration::from_secs(60);

/// Asks the current primary until the change is made or definitively rejected.
pub(crate) async fn change(cluster: &Cluster, change: MemberChange) -> Result<u64, Refusal> {
    let started = Instant::now();
    loop {
        let primary = cluster.primary().await;
        let service = dial(&cluster.endpoints[primary - 1]).await.expect("the primary is up");
        match call(service.change_members(context(), change.clone())).await {
            Ok(Ok(view)) => return Ok(view),
            Ok(Err(refusal @ (Refusal::Invalid(_) | Refusal::Unknown))) => return Err(refusal),
            answer => assert!(started.elapsed() < DEADLINE, "{answer:?}"),
        }
    }
}

/// Waits until a member's status satisfies the predicate.
pub(crate) async fn wait_for_status(
    cluster: &Cluster,
    id: usize,
    what: impl Fn(&MemberStatus) -> bool,
) -> MemberStatus {
    let started = Instant::now();
    loop {
        match cluster.status(id).await {
            Some(status) if what(&status) => return status,
            status => assert!(started.elapsed() < DEADLINE, "member {id}: {status:?}"),
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

pub(crate) fn in_sync(members: &[u64]) -> impl Fn(&MemberStatus) -> bool {
    move |status| status.serving && status.view.as_ref().is_some_and(|view| view.in_sync == members)
}

async fn wait_for_exit(cluster: &mut Cluster, id: usize) -> ExitStatus {
    let started = Instant::now();
    loop {
        if let Some(status) = cluster.has_ended(id) {
            return status;
        }
        assert!(started.elapsed() < DEADLINE, "member {id} does not stop");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[test]
fn members_are_added_removed_and_replaced_while_a_lock_is_held() {
    run(async {
        let mut cluster = Cluster::stopped(4);
        let all = std::mem::take(&mut cluster.endpoints);
        cluster.endpoints = all[..3].to_vec();
        for id in 1..=3 {
            cluster.spawn(id);
        }
        let mut holder = Client::open_attached(&cluster, LONG).await;
        let held = token(&holder.acquire("orders/1").await);

        cluster.endpoints = all;
        let address = cluster.endpoints[3].to_string();
        let add = MemberChange::Add { member: 4, address: address.clone(), witness: false };
        change(&cluster, add.clone()).await.expect("it is added");
        let refused = change(&cluster, add).await.expect_err("it is in the list already");
        assert!(refused.to_string().contains("already has a member 4"), "{refused}");
        let primary = cluster.primary().await;
        let listed = cluster.status(primary).await.and_then(|status| status.view).expect("it answers");
        assert_eq!(listed.members[3].role, Role::Learner);
        cluster.spawn(4);
        wait_for_status(&cluster, 4, in_sync(&[1, 2, 3, 4])).await;

        // Not the primary, which would hand over first.
        let removed = (1..=3).find(|id| *id != primary).expect("there are three");
        change(&cluster, MemberChange::Remove { member: removed as u64 }).await.expect("it is removed");
        assert_eq!(wait_for_exit(&mut cluster, removed).await.code(), Some(2), "systemd must not restart it");
        assert!(cluster.read_log(removed).contains(&format!("{removed} cannot continue")));
        cluster.spawn(removed);
        assert_eq!(wait_for_exit(&mut cluster, removed).await.code(), Some(2), "it ends at each start");

        let replaced = (1..=3).find(|id| ![primary, removed].contains(id)).expect("there are three");
        cluster.kill(replaced);
        std::fs::remove_dir_all(cluster.data_dir(replaced)).expect("its directory is lost");
        let address = cluster.endpoints[replaced - 1].to_string();
        change(&cluster, MemberChange::Replace { member: replaced as u64, address }).await.expect("it is replaced");
        cluster.spawn(replaced);
        let mut left = [primary as u64, replaced as u64, 4];
        left.sort_unstable();
        wait_for_status(&cluster, replaced, in_sync(&left)).await;
        assert!(token(&holder.acquire("orders/2").await) > held, "the session is still open");
    });
}

#[test]
fn promoting_a_member_keeps_held_locks() {
    run(async {
        let cluster = Cluster::start(3).await;
        let mut holder = Client::open_attached(&cluster, LONG).await;
        let held = token(&holder.acquire("orders/1").await);
        let before = cluster.primary().await;
        for wished in (1..=3).filter(|id| *id != before) {
            let promote = MemberChange::Promote { member: wished as u64 };
            let view = change(&cluster, promote.clone()).await.expect("it is in sync");
            wait_for_status(&cluster, wished, |status| status.serving && status.role == Role::Primary).await;
            assert_eq!(change(&cluster, promote).await, Ok(view), "it is primary already");
        }
        let refused = change(&cluster, MemberChange::Promote { member: 9 }).await.expect_err("it does not exist");
        assert!(refused.to_string().contains("there is no member 9"), "{refused}");
        assert!(token(&holder.acquire("orders/2").await) > held, "the session is still open");
    });
}

#[test]
fn a_member_restarted_at_another_address_logs_one_line_suggesting_members_replace() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        let primary = cluster.primary().await;
        let moved = (1..=3).find(|id| *id != primary).expect("there are three");
        wait_for_status(&cluster, moved, in_sync(&[1, 2, 3])).await;
        assert!(cluster.terminate(moved).success());
        let old = cluster.endpoints[moved - 1].to_string();
        let new = format!("127.0.0.1:{}", free_ports(1)[0]);
        cluster.endpoints[moved - 1] = new.parse().expect("an address");
        cluster.spawn(moved);
        let warning = format!("the cluster knows member {moved} at {old}, but its configuration says {new}");
        let started = Instant::now();
        while !cluster.read_log(moved).contains(&warning) {
            assert!(started.elapsed() < DEADLINE, "{}", cluster.read_log(moved));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let log = cluster.read_log(moved);
        let lines: Vec<&str> = log.lines().filter(|line| line.contains("members replace")).collect();
        assert_matches!(lines[..], [line] if line.contains(&format!("members replace {moved} {new}")), "{lines:?}");
    });
}

#[test]
fn a_successor_with_the_old_list_uses_the_new_address_and_the_replaced_member_stops_on_return() {
    run(async {
        // The fourth process is the successor of member 3.
        let mut cluster = Cluster::stopped(4);
        cluster.spares.insert(4);
        for id in 1..=3 {
            cluster.spawn(id);
        }
        wait_for_status(&cluster, 3, |status| status.applied_op > 0).await;
        cluster.kill(3);
        let new = cluster.endpoints[3].to_string();
        let replace = MemberChange::Replace { member: 3, address: new.clone() };
        // On a busy machine, the primary may not have heard from the other member recently.
        while change(&cluster, replace.clone()).await.is_err_and(|why| why.to_string().contains("not a majority")) {}
        let [old_dir, new_dir] = [3, 4].map(|id| cluster.data_dir(id).display().to_string());
        let arguments = cluster.arguments(3).into_iter().map(|argument| argument.replace(&old_dir, &new_dir));
        cluster.spawn_with(4, &arguments.chain([format!("--listen={new}")]).collect::<Vec<_>>());
        let view = wait_for_status(&cluster, 4, in_sync(&[1, 2, 3])).await.view.expect("a view");
        assert_eq!(view.members[2].address, new);

        cluster.spawn(3);
        assert_eq!(wait_for_exit(&mut cluster, 3).await.code(), Some(2));
        assert!(cluster.read_log(3).contains("it was replaced"));
        let log = cluster.read_log(4);
        assert!(log.contains(&format!("put 3={new} in")) && !log.contains("members replace"), "{log}");
    });
}

#[test]
fn an_empty_member_joins_with_another_durability_only_if_the_operator_names_the_previous_one() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        let mut holder = Client::open_attached(&cluster, LONG).await;
        let held = token(&holder.acquire("a").await);
        for id in [3, 2, 1] {
            cluster.terminate(id);
            std::fs::remove_dir_all(cluster.data_dir(id)).expect("removed");
            cluster.extra_arguments[id - 1].push("--durability=epoch-ss".into());
            if id == 3 {
                cluster.primary().await;
                cluster.spawn(id);
                assert_eq!(wait_for_exit(&mut cluster, id).await.code(), Some(2));
                assert!(cluster.read_log(id).contains("the primary's is nvm") && !cluster.data_dir(id).exists());
            }
            cluster.extra_arguments[id - 1].push("--previous-durability=nvm".into());
            cluster.spawn(id);
            wait_for_status(&cluster, id, |status| status.role != Role::Unlisted && in_sync(&[1, 2, 3])(status)).await;
        }
        assert_eq!(holder.release("a", held).await, lock_protocol::Outcome::Released { requeued: None });
    });
}
