//! With TLS, a session can only be used by the client that opened it. These tests use real members, certificates and
//! sockets.

use std::assert_matches;

use lock_protocol::{FencingToken, Outcome, Refusal, SessionEnd, SessionId};

use crate::cluster::secured::{Client, TlsCluster};
use crate::cluster::{Cluster, call, context, run};

impl Client {
    /// Tries each request that uses or ends a session, and checks that all are denied.
    async fn assert_denied(&self, session: SessionId) {
        let denied = |answer: Result<(), Refusal>| assert_matches!(answer, Err(Refusal::Denied(_)));
        denied(self.acquire(session, 99, "stolen").await.map(drop));
        denied(self.keep_alive(session).await);
        denied(call(self.service.close(context(), session)).await.expect("an answer"));
        denied(call(self.service.end(context(), session, SessionEnd::Abandoned)).await.expect("an answer"));
        let token = lock_protocol::RecoveryToken(1);
        let step = lock_protocol::RecoveryStep::Recovered;
        let report = lock_protocol::RecoveryReport { session, dead: SessionId(1), token, step };
        denied(call(self.service.report_recovery(context(), report)).await.expect("an answer").map(drop));
    }
}

fn token(outcome: Result<Outcome, Refusal>) -> FencingToken {
    crate::cluster::token(&outcome.expect("an outcome"))
}

#[test]
fn a_client_with_another_certificate_can_neither_use_nor_end_a_session_before_and_after_a_failover() {
    run(async {
        let mut secured = TlsCluster::start(Cluster::stopped(3));
        let owner = secured.issue("indexer-7");
        let thief = secured.issue("indexer-8");
        let client = secured.connect(owner.clone()).await;
        let session = client.open(0xdead_beef).await;
        let held = token(client.acquire(session, 1, "orders/1").await);
        let stranger = secured.connect(thief.clone()).await;
        stranger.assert_denied(session).await;
        stranger.assert_denied(SessionId(session.0 + 1000)).await;

        secured.cluster.kill(client.member);
        let stranger = secured.connect(thief).await;
        stranger.assert_denied(session).await;
        let client = secured.connect(owner).await;
        client.assert_denied(session).await;
        assert!(!stranger.attach(session, 0xdead_beee).await, "a wrong nonce proves nothing");
        assert!(client.attach(session, 0xdead_beef).await);
        client.keep_alive(session).await.expect("renewed");
        let repeated = token(client.acquire(session, 1, "orders/1").await);
        assert_eq!(repeated, held, "the session still has its lock");
        stranger.assert_denied(session).await;
    });
}

#[test]
fn a_client_with_a_renewed_certificate_continues_its_session() {
    run(async {
        // Use a single member, because a new primary would first need the nonce.
        let secured = TlsCluster::start(Cluster::stopped(1));
        let client = secured.connect(secured.issue("indexer-7")).await;
        let session = client.open(7).await;
        let renewed = secured.connect(secured.issue("indexer-7")).await;
        renewed.keep_alive(session).await.expect("the names are the same");
        token(renewed.acquire(session, 1, "orders/1").await);

        let renamed = secured.connect(secured.issue("indexer-7b")).await;
        renamed.assert_denied(session).await;
        assert!(renamed.attach(session, 7).await);
        renamed.keep_alive(session).await.expect("the nonce proves that it is the same client");
    });
}

#[test]
fn a_request_for_a_session_that_has_ended_is_answered_with_session_gone() {
    run(async {
        let secured = TlsCluster::start(Cluster::stopped(3));
        let client = secured.connect(secured.issue("indexer-7")).await;
        let session = client.open(7).await;
        call(client.service.close(context(), session)).await.expect("an answer").expect("closed");
        let other = secured.connect(secured.issue("indexer-8")).await;
        assert_eq!(other.keep_alive(session).await, Err(Refusal::SessionGone));
        assert_eq!(other.acquire(session, 1, "orders/1").await, Ok(Outcome::SessionGone));
    });
}
