//! Standby connections on real members.

use std::future::{pending, ready};
use std::time::Duration;

use rustix::process::Signal;
use wire::{Connection, DialError, Hello};

use crate::cluster::{Client, Cluster, DEADLINE, run, signal, token};

const LONG: Duration = Duration::from_secs(60);

async fn standby(cluster: &Cluster, member: usize, session: u64, nonce: u128) -> Connection {
    wire::dial(&cluster.endpoints[member - 1], &Hello::standby(0, session, nonce), DEADLINE).await.expect("a welcome").0
}

async fn second_welcome(standby: Connection, is_wanted: impl Future) -> Result<Connection, String> {
    let answer = tokio::time::timeout(DEADLINE, standby.stand_by(is_wanted)).await.expect("an answer in time");
    answer.map_err(|error: DialError| error.to_string())
}

#[test]
fn after_the_primary_hangs_only_the_standby_connection_to_the_new_one_brings_revokes() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        let mut holder = Client::open(&cluster, LONG).await;
        let mut waiter = Client::open(&cluster, LONG).await;
        let grant = token(&holder.acquire("orders/1").await);
        let old = cluster.primary().await;
        let mut standbys = Vec::new();
        for member in (1..=3).filter(|member| *member != old) {
            standbys.push(standby(&cluster, member, holder.session.0, holder.nonce).await);
        }
        signal(cluster.pid(old), Signal::STOP);
        let mut refusals = Vec::new();
        for standby in standbys {
            match second_welcome(standby, pending::<()>()).await {
                Ok(connection) => holder.serve_callback(connection),
                Err(refusal) => refusals.push(refusal),
            }
        }
        assert!(matches!(&refusals[..], [refusal] if refusal.contains("not the primary")), "{refusals:?}");
        cluster.kill(old);
        waiter.acquire("orders/1").await;
        holder.hears_revoke("orders/1", grant).await;
    });
}

#[test]
fn a_standby_connection_passes_the_checks_of_a_callback_connection() {
    run(async {
        let cluster = Cluster::start(3).await;
        let client = Client::open(&cluster, LONG).await;
        let primary = cluster.primary().await;
        for (member, nonce, reason) in
            [(primary, !client.nonce, "opened by another client"), (primary % 3 + 1, client.nonce, "not the primary")]
        {
            let standby = standby(&cluster, member, client.session.0, nonce).await;
            let refusal = second_welcome(standby, ready(())).await.expect_err(reason);
            assert!(refusal.contains(reason), "{refusal}");
        }
    });
}
