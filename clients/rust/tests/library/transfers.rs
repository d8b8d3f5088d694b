//! Passing a lock to another client.

use std::assert_matches;
use std::time::Duration;

use futures::FutureExt;
use lock_client::{LockClient, Mode, TransferError};
use plumeria::{Claim, ErrorKind, Guard, Lock, Loss, Semaphore};

use crate::{client, cluster};

const HOUR: Duration = Duration::from_secs(3600);

crate::trials![
    a_cached_lock_passes_through_two_claims_with_increasing_tokens,
    a_section_keeps_running_after_parking_its_lock,
    a_rejected_transfer_reports_its_cause_and_releases_the_lock,
    a_guard_can_be_transferred_after_its_client_was_dropped,
    a_dropped_claim_leaves_no_lock_in_its_session,
    a_member_of_a_recovery_group_cannot_transfer,
];

async fn a_cached_lock_passes_through_two_claims_with_increasing_tokens() {
    let cluster = cluster(1);
    let sender = cluster.builder().cache(true).build().expect("a client");
    let worker = client(&cluster);
    for _ in 0..3 {
        drop(sender.lock("a").await.expect("the lock"));
    }
    let guard = sender.lock("a").await.expect("the lock");
    let sent = guard.token();
    let first = guard.transfer(HOUR).await.expect("a ticket");
    assert!(sender.try_lock("a").await.expect("an answer").is_none());
    assert!(!format!("{:?}", Claim::new(&first)).contains(&first));

    let guard = worker.claim(&first).await.expect("the lock");
    assert!(worker.claim(&first).await.expect_err("it is used").is_spent());
    let claimed = guard.token();
    let second = guard.transfer(HOUR).await.expect("a ticket");
    assert!(worker.try_lock(Claim::new(&first)).await.expect_err("it is used").is_spent());
    let last = sender.with_lock(Claim::new(second).max_hold(HOUR), async |guard| guard.token()).await;
    assert!(sent < claimed && claimed < last.expect("the lock"));
}

async fn a_section_keeps_running_after_parking_its_lock() {
    let cluster = cluster(1);
    let sender = cluster.builder().cache(true).build().expect("a client");
    let worker = client(&cluster);
    // Only the first request takes the cached-lock path.
    for request in [Lock::new("a"), Lock::new("a").max_hold(HOUR), Lock::new("a").outage_grace(HOUR)] {
        for _ in 0..3 {
            drop(sender.lock("a").await.expect("the lock"));
        }
        let send = async |guard: &Guard| {
            assert!(guard.park(2 * HOUR).await.is_err() && guard.is_valid());
            let ticket = tokio::select! {
                biased;
                error = guard.lost() => panic!("{error}"),
                ticket = guard.park(HOUR) => ticket.expect("a ticket"),
            };
            assert_eq!(guard.park(HOUR).await.expect_err("it is parked").loss(), Some(Loss::Transferred));
            assert!(guard.lost().now_or_never().is_none());
            ticket
        };
        let ticket = sender.with_lock(request, send).await.expect("the block succeeds");
        assert!(sender.try_lock("a").await.expect("an answer").is_none());
        assert!(worker.claim(ticket).await.expect("the lock").is_claimed());
    }
}

async fn a_rejected_transfer_reports_its_cause_and_releases_the_lock() {
    let cluster = cluster(1);
    let client = client(&cluster);
    for (guard, within, cause) in [
        (client.lock(Lock::shared("a")).await, HOUR, "shared"),
        (client.lock("b").await, 2 * HOUR, "1 h, not 2 h"),
        (client.lock(Semaphore::new("c", 1)).await, HOUR, "permit"),
    ] {
        let error = guard.expect("a guard").transfer(within).await.expect_err("it is refused");
        assert!(error.kind() == ErrorKind::Invalid && error.message().contains(cause), "{error}");
        drop(client.lock(error.name().expect("a name")).await.expect("the lock"));
    }
}

async fn a_guard_can_be_transferred_after_its_client_was_dropped() {
    let cluster = cluster(1);
    let guard = client(&cluster).lock("a").await.expect("the lock");
    let ticket = guard.transfer(HOUR).await.expect("a ticket");
    assert!(client(&cluster).claim(ticket).await.expect("the lock").is_valid());
}

async fn a_dropped_claim_leaves_no_lock_in_its_session() {
    let cluster = cluster(1);
    let sender = client(&cluster);
    let worker = client(&cluster);
    worker.connect().await.expect("a session");
    let ticket = sender.lock("a").await.expect("the lock").transfer(HOUR).await.expect("a ticket");
    let mut claim = worker.claim(&ticket).boxed();
    let early = (&mut claim).now_or_never();
    // The client sends the claim before this later request.
    drop((worker.lock("b").await, claim, early));
    drop(sender.lock("a").await.expect("the lock"));
    assert!(worker.claim(&ticket).await.expect_err("it is used").is_spent());
}

async fn a_member_of_a_recovery_group_cannot_transfer() {
    let cluster = cluster(1);
    let builder = LockClient::builder(cluster.endpoints()).recovery_group("group", async |_| Ok(()));
    let client = builder.connect().await.expect("a session");
    let guard = client.acquire("a", Mode::Exclusive).await.expect("the lock");
    assert_matches!(guard.check_transfer(HOUR), Err(TransferError::Invalid(why)) if why.contains("recovery group"));
}
