//! Critical sections that lose their lock, panic or are cancelled.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join, join_all, pending, poll_fn};
use plumeria::{Client, Error, Job, Lock, LockSet, Semaphore};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;

use crate::{client, cluster, until_async};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const TASKS: u64 = 8;

crate::trials!(
    only_the_future_of_a_lost_section_counts_as_nested,
    ten_thousand_panics_and_cancellations_leak_no_lock_and_keep_the_client_usable,
);

async fn only_the_future_of_a_lost_section_counts_as_nested() {
    let cluster = cluster(1);
    let client = cluster.builder().cache(true).build().expect("a client");
    let (on_nested, nested) = oneshot::channel();
    let (on_tried, tried) = oneshot::channel();
    let outer = client.with_lock("a", async |guard| {
        cluster.lose_locks(&client).expect("a loss");
        assert!(client.with_lock("a", async |inner| inner.token()).await.expect("it is nested") > guard.token());
        on_nested.send(()).expect("the other future waits");
        tried.await.expect("the other future answers");
    });
    let beside = async {
        nested.await.expect("the block runs");
        let refused = client.with_lock(Lock::new("a").timeout(Duration::ZERO), async |_| ()).await;
        assert!(refused.expect_err("the lock is cached, but the block runs").is_in_use());
        on_tried.send(()).expect("the block waits");
        client.with_lock("a", async |_| ()).await.expect("the block has ended");
    };
    assert!(join(outer, beside).await.0.expect_err("it is lost").loss().is_some());
}

async fn ten_thousand_panics_and_cancellations_leak_no_lock_and_keep_the_client_usable() {
    let cluster = cluster(1);
    let hooks = Arc::new(AtomicU32::new(0));
    let calls = Arc::clone(&hooks);
    // The client pauses after a failed hook, so only some calls fail.
    let builder = cluster.builder().on_revoke_blocking(move |_| match calls.fetch_add(1, Ordering::Relaxed) % 512 {
        0 => fail(),
        256 => Err(std::io::Error::from(std::io::ErrorKind::OutOfMemory)),
        _ => Ok(()),
    });
    let failing = builder.build().expect("a client");
    let other = client(&cluster);
    let witness = failing.lock("witness").await.expect("a guard");
    let task = async |seed| {
        let mut random = StdRng::seed_from_u64(seed);
        let mut faults = 0;
        while faults < 10_000 / TASKS {
            faults += u64::from(run_faulty_acquisition(&failing, &mut random).await);
        }
    };
    join_all((0..TASKS).map(task)).await;
    assert!(witness.is_valid() && hooks.load(Ordering::Relaxed) > 0);
    for client in [&other, &failing] {
        client.with_lock(LockSet::new(NAMES), async |_| ()).await.expect("no lock is left");
        client.with_lock(Semaphore::new("s", 2).weight(2), async |_| ()).await.expect("no permit is left");
    }
    failing.close().await.expect("a close");
    assert!(!witness.is_valid());
    until_async("no block kept the session", async || other.try_lock("witness").await.expect("an answer").is_some())
        .await;
}

/// Panics without a message.
fn fail<T>() -> T {
    resume_unwind(Box::new(()))
}

/// Runs an acquisition that panics or is dropped, either while waiting or in its critical section. Returns false if it
/// finished before that happened.
async fn run_faulty_acquisition(client: &Client, random: &mut StdRng) -> bool {
    let name = NAMES[random.random_range(0..NAMES.len())];
    let form = random.random_range(0..40);
    let mut polls_left = random.random_range(0..3);
    let is_panic = random.random();
    let (on_entry, entered) = oneshot::channel();
    let block = async move {
        on_entry.send(()).expect("the caller waits");
        if is_panic { fail() } else { pending::<Result<(), Error>>().await }
    };
    let mut using = Box::pin(async {
        match form {
            0 => client.with_lock(LockSet::new(["a", name]), async |_| block.await).await?,
            1 => client.with_lock(Semaphore::new("s", 2), async |_| block.await).await?,
            2 => {
                let job = Job::every(name, Duration::from_secs(60)).retry(true);
                client.run_once(&job, async |_| block.await).await.map(drop)
            }
            3..10 => client.with_lock(Lock::shared(name), async |_| block.await).await?,
            10..20 => {
                let _guard = client.lock(name).await?;
                block.await
            }
            _ => client.with_lock(name, async |_| block.await).await?,
        }
    });
    let limited = poll_fn(|context| {
        polls_left -= 1;
        let polled = using.poll_unpin(context);
        if polled.is_pending() && polls_left < 0 { fail() } else { polled }
    });
    tokio::select! {
        biased;
        ended = AssertUnwindSafe(limited).catch_unwind() => ended.map(|ended| ended.expect("the client works")).is_err(),
        Ok(()) = entered => true,
    }
}
