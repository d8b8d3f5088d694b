//! The version and list of a session's waits.

use std::time::Duration;

use lock_protocol::{KeepAlive, MemberChange, Refusal, RequestNumber, SessionProof, SessionWaits, WaitsVersion};

use crate::cluster::{Client, Cluster, call, context, run, token};

const LEASE: Duration = Duration::from_secs(600);

async fn list(client: &Client) -> Result<SessionWaits, Refusal> {
    call(client.service.list_waits(context(), client.session)).await.expect("an answer")
}

async fn version(client: &Client) -> Option<WaitsVersion> {
    let keep_alive = KeepAlive { session: client.session, stamp: 1, floor: RequestNumber(1) };
    let renewed = call(client.service.renew_waits(context(), vec![keep_alive])).await;
    renewed.expect("an answer").expect("it serves").versions[0]
}

#[test]
fn l11_the_version_changes_with_a_grant_even_if_another_wait_takes_its_place() {
    run(async {
        let cluster = Cluster::start(1).await;
        let mut holder = Client::open(&cluster, LEASE).await;
        let mut waiter = Client::open(&cluster, LEASE).await;
        let grant = token(&holder.acquire("a").await);
        holder.acquire("b").await;
        waiter.acquire("a").await;
        let first = list(&waiter).await.expect("a list");
        assert_eq!((version(&waiter).await, first.waiting.len()), (Some(first.version), 1));

        holder.release("a", grant).await;
        assert_ne!(list(&waiter).await.expect("a list").version, first.version);
        waiter.acquire("b").await;
        let second = list(&waiter).await.expect("a list");
        assert_ne!(second.version, first.version);
        assert!(second.lacks(first.waiting[0]) && !first.lacks(second.waiting[0]));

        call(waiter.service.close(context(), waiter.session)).await.expect("an answer").expect("closed");
        assert_eq!((version(&waiter).await, list(&waiter).await), (None, Err(Refusal::SessionGone)));
    });
}

#[test]
fn l11_a_session_with_a_long_lease_learns_of_a_view_change_that_keeps_its_primary() {
    run(async {
        let cluster = Cluster::start(1).await;
        let client = Client::open(&cluster, LEASE).await;
        let proof = SessionProof { session: client.session, nonce: client.nonce };
        call(client.service.attach(context(), vec![proof])).await.expect("an answer").expect("attached");
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = silent.local_addr().expect("an address").to_string();
        let change = MemberChange::Add { member: 4, address, witness: false };
        call(client.service.change_members(context(), change)).await.expect("an answer").expect("a new view");
        cluster.primary().await;
        let fetched =
            call(client.service.fetch_mail(context(), Vec::new())).await.expect("an answer").expect("it serves");
        assert_eq!((fetched.notices[0].session, fetched.notices[0].notices.len()), (client.session, 0));
    });
}
