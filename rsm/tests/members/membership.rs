//! Tests membership changes and a witness in one process, over loopback and with real stores.

use std::assert_matches;
use std::time::Duration;

use crate::cluster::{Cluster, Words, free_endpoints, run, status};
use rsm::{Change, ChangeError, Handle, Kind, MemberId, SlotState};

const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Asks the primary for a change.
async fn request_change(cluster: &Cluster, change: &Change) -> u64 {
    loop {
        let primary = cluster.primary().await;
        match cluster.handle(primary).change(change.clone()).await {
            Ok(view) => return view,
            Err(ChangeError::NotPrimary { .. } | ChangeError::ViewChanging) => tokio::task::yield_now().await,
            // On a busy machine, the primary may not have heard from a healthy member recently.
            Err(error) if error.to_string().contains("up and in sync") => tokio::time::sleep(RETRY_DELAY).await,
            Err(error) => panic!("{change:?}: {error}"),
        }
    }
}

async fn is_in_sync(handle: &Handle) {
    let own = handle.identity();
    let listed = |view: &rsm::View| view.is_in_sync(own.member, own.incarnation);
    status(handle, |status| status.view.as_ref().is_some_and(listed)).await;
}

#[test]
fn members_are_added_and_removed() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let mut cluster = Cluster::start(dir.path(), 3).await;
        cluster.remember("one").await;
        let at = free_endpoints(1).remove(0);
        let address = at.to_string();
        cluster.endpoints.push(at);
        cluster.kinds.push(Kind::Replica);
        let view = request_change(&cluster, &Change::Add { member: MemberId(4), address, kind: Kind::Replica }).await;
        let seen = cluster.handle(cluster.primary().await).status();
        let slot = seen.view.as_ref().and_then(|view| view.slot(MemberId(4))).cloned();
        assert!(seen.view.as_ref().is_some_and(|seen| seen.number >= view) && slot.is_some(), "{seen:?}");
        cluster.restart(4).await;
        is_in_sync(cluster.handle(4)).await;
        assert_eq!(cluster.remember("two").await, 2);
        cluster.agree(2).await;

        let gone = cluster.primary().await % 3 + 1;
        cluster.kill(gone).await;
        request_change(&cluster, &Change::Remove { member: MemberId(gone) }).await;
        assert_eq!(cluster.remember("three").await, 3);
        cluster.restart(gone).await;
        let line = cluster.members[&gone].node.wait().await.expect_err("it stops");
        assert!(line.contains(&format!("member {gone} cannot continue, because it was removed")), "{line}");
        cluster.kill(gone).await;
        cluster.agree(3).await;
    });
}

#[test]
fn a_replaced_member_may_have_another_address() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let mut cluster = Cluster::start(dir.path(), 3).await;
        cluster.remember("one").await;
        for member in 1..=3 {
            is_in_sync(cluster.handle(member)).await;
        }
        let lost = cluster.primary().await % 3 + 1;
        cluster.kill(lost).await;
        // One of the killed member's threads may still be writing a file, which would make removing the directory fail.
        std::fs::rename(dir.path().join(lost.to_string()), dir.path().join("lost")).expect("moved away");
        let at = free_endpoints(1).remove(0);
        let address = at.to_string();
        cluster.endpoints[lost as usize - 1] = at;
        request_change(&cluster, &Change::Replace { member: MemberId(lost), address }).await;
        assert_eq!(cluster.remember("two").await, 2);
        cluster.restart(lost).await;
        is_in_sync(cluster.handle(lost)).await;
        assert_eq!(cluster.remember("three").await, 3);
        cluster.agree(3).await;
    });
}

#[test]
fn a_witness_votes_in_place_of_a_replica() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let mut cluster = Cluster::stopped(dir.path(), free_endpoints(3));
        cluster.kinds[2] = Kind::Witness;
        cluster.start_all().await;
        cluster.remember("one").await;
        let first = cluster.primary().await;
        assert_ne!(first, 3);
        let second = 3 - first;
        cluster.kill(second).await;
        assert_eq!(cluster.remember("two").await, 2);
        cluster.kill(first).await;
        cluster.restart(second).await;
        assert_eq!(cluster.remember("three").await, 3, "the witness had what the second replica missed");
        cluster.restart(first).await;
        cluster.agree(3).await;
        let untouched = cluster.handle(3).visit(|machine: &mut Words| machine.words.is_empty()).await;
        assert_eq!(untouched, Some(true));
        cluster.stop_all().await;
        cluster.start_all().await;
        assert_eq!(cluster.remember("four").await, 4);
        let view = cluster.handle(first).status().view.clone().expect("a view");
        assert!(view.slots.iter().all(|slot| slot.state == SlotState::InSync));
    });
}

#[test]
fn an_invalid_address_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let cluster = Cluster::start(dir.path(), 1).await;
        let primary = cluster.primary().await;
        let change = Change::Add { member: MemberId(2), address: "nowhere".into(), kind: Kind::Replica };
        let refused = cluster.handle(primary).change(change).await;
        assert_matches!(&refused, Err(ChangeError::Refused(line)) if line.contains("'nowhere'"));
    });
}
