//! Features in a new cluster, and members that are too old to join one.
//!
//! A relay in front of each member reports a chosen revision to the other members.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use lock_client::{LockClient, MemberChange, MemberStatus, Mode, Once, Period, Retry, change_members};
use plumeria_tests::lab::{Checked, Cluster, StopSignal, run_test};
use test_cluster::DEADLINE;
use test_cluster::wait::until_some;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const OLD: u32 = wire::REVISION_MIN - 1;
const NEW: u32 = wire::REVISION;

struct Versions {
    cluster: Cluster,
    revisions: Vec<Arc<AtomicU32>>,
}

impl Versions {
    /// Creates a cluster of three members. Member 4 can be added.
    async fn start() -> Checked<Versions> {
        let mut cluster = Cluster::new(Path::new(env!("CARGO_BIN_EXE_lock-server-under-test")), Cluster::loopback(4)?)?;
        cluster.set_listed(1..=3);
        let mut revisions = Vec::new();
        for id in 1..=4 {
            let real = format!("{}:{}", cluster.places()[&id].host, 7000 + id);
            cluster.set_launcher(id, vec!["env".into(), format!("LOCK_SERVER_LISTEN={real}")]);
            let listener = TcpListener::bind(cluster.endpoint(id)).await?;
            let shown = Arc::new(AtomicU32::new(NEW));
            revisions.push(Arc::clone(&shown));
            tokio::spawn(async move {
                while let Ok((caller, _)) = listener.accept().await {
                    tokio::spawn(relay(caller, real.clone(), shown.load(Ordering::SeqCst)));
                }
            });
        }
        (1..=3).try_for_each(|id| cluster.launch(id))?;
        cluster.agree_on_any_view().await?;
        Ok(Versions { cluster, revisions })
    }

    async fn restart(&mut self, id: u64, revision: u32) -> Checked<()> {
        if self.cluster.live().contains(&id) {
            self.cluster.stop(id, StopSignal::Kill).await?;
        }
        self.revisions[id as usize - 1].store(revision, Ordering::SeqCst);
        self.cluster.launch(id)
    }

    async fn connect(&self) -> Checked<LockClient> {
        Ok(LockClient::builder(self.cluster.endpoints()).connect_timeout(DEADLINE).connect().await?)
    }

    /// Waits until an active primary reports a matching status.
    async fn wait_for_primary_status(&self, holds: impl Fn(&MemberStatus) -> bool) -> MemberStatus {
        let is_it =
            |status: &MemberStatus| status.serving && status.role == lock_client::Role::Primary && holds(status);
        until_some("a primary", async || self.cluster.statuses().await.into_values().find(is_it)).await
    }

    /// Checks that the member is not counted and receives no ops, and that both sides report the reason.
    async fn expect_excluded(&self, id: u64) -> Checked<()> {
        let reason = format!("ignoring member {id}, because its version is too old");
        let primary = self
            .wait_for_primary_status(|status| status.waits_for.as_ref().is_some_and(|why| why.contains(&reason)))
            .await;
        assert!(!primary.view.expect("a view").in_sync.contains(&id));
        let _guard = self.connect().await?.acquire(format!("without/{id}").as_str(), Mode::Exclusive).await?;
        until_some("the reason in the log", async || std::fs::read_to_string(self.cluster.log(id)).ok()?.find(&reason))
            .await;
        let status = until_some("a status", async || self.cluster.status(id).await).await;
        assert!(!status.serving && status.last_op <= primary.last_op, "{status:?}");
        Ok(())
    }
}

/// Replaces the revision in a welcome that accepts a member. See `crates/wire/src/hello.rs` for the layout.
async fn relay(mut caller: TcpStream, real: String, revision: u32) -> std::io::Result<()> {
    let mut member = TcpStream::connect(real).await?;
    caller.set_nodelay(true).and(member.set_nodelay(true))?;
    let mut hello = [0; 51];
    let mut welcome = [0; 41];
    caller.read_exact(&mut hello).await?;
    member.write_all(&hello).await?;
    member.read_exact(&mut welcome).await?;
    if (hello[10], welcome[10]) == (wire::Role::Peer as u8, 0) {
        welcome[37..].copy_from_slice(&revision.to_le_bytes());
    }
    caller.write_all(&welcome).await?;
    tokio::io::copy_bidirectional(&mut caller, &mut member).await.map(drop)
}

#[expect(clippy::disallowed_methods, reason = "real members compare a period with the time of day")]
fn this_hour() -> Period {
    Period::containing(SystemTime::now(), Duration::from_secs(3600), Duration::ZERO).expect("a period")
}

#[test]
fn l36_a_new_cluster_grants_its_first_permit_and_job_after_a_restart_without_its_first_primary() {
    run_test(async {
        let mut versions = Versions::start().await?;
        // Each view has at most one barrier, so another op is committed.
        let first = versions
            .wait_for_primary_status(|status| status.view.as_ref().is_some_and(|view| status.commit_op > view.id))
            .await
            .id;
        versions.cluster.stop(first, StopSignal::Kill).await?;
        for id in versions.cluster.live() {
            versions.restart(id, NEW).await?;
        }
        let client = versions.connect().await?;
        drop(client.semaphore("encode", 2).expect("a semaphore").acquire().await.expect("a permit"));
        let once = client.run_once("report", this_hour(), Retry::Never).await;
        assert_matches!(once, Ok(Once::Run(_)));
        Ok(())
    });
}

#[test]
fn l36_an_older_member_that_is_added_gets_no_ops_and_counts_only_after_its_upgrade() {
    run_test(async {
        let mut versions = Versions::start().await?;
        let add = MemberChange::Add { member: 4, address: versions.cluster.endpoint(4), witness: false };
        until_some("a view with four members", async || {
            let primary = versions.wait_for_primary_status(|_| true).await;
            drop(change_members(&versions.cluster.endpoint(primary.id), None, add.clone()).await);
            primary.view.filter(|view| view.members.len() == 4)
        })
        .await;
        versions.restart(4, OLD).await?;
        versions.expect_excluded(4).await?;
        versions.restart(4, NEW).await?;
        versions
            .wait_for_primary_status(|status| status.view.as_ref().is_some_and(|view| view.in_sync.contains(&4)))
            .await;
        Ok(())
    });
}
