//! Several sessions on one connection, and the connection limit.

use std::assert_matches;
use std::time::Duration;

use lock_protocol::{
    ClientIdentity, KeepAlive, LockServiceClient, Notice, Open, Outcome, Refusal, RequestNumber, SESSIONS_IN_CALL_MAX,
    SessionId, SessionProof,
};
use rustix::process::Signal;

use crate::cluster::{Client, Cluster, call, context, dial, run, signal, token};

const LONG: Duration = Duration::from_secs(600);

fn proof(client: &Client) -> SessionProof {
    SessionProof { session: client.session, nonce: client.nonce }
}

async fn attach(service: &LockServiceClient, proofs: Vec<SessionProof>) -> Result<Vec<bool>, Refusal> {
    call(service.attach(context(), proofs)).await.expect("an answer")
}

async fn open(service: &LockServiceClient, nonce: u128) -> Result<SessionId, Refusal> {
    let open = Open { nonce, lease_ms: 600_000, identity: ClientIdentity::default() };
    call(service.open(context(), open)).await.expect("an answer").map(|opened| opened.session)
}

#[test]
fn l30_a_connection_gets_the_notices_of_the_sessions_whose_nonces_it_knows() {
    run(async {
        let cluster = Cluster::start(1).await;
        let mut first = Client::open(&cluster, LONG).await;
        let mut second = Client::open(&cluster, LONG).await;
        let mut stranger = Client::open(&cluster, LONG).await;
        let mut waiter = Client::open(&cluster, LONG).await;
        for (client, lock) in [(&mut first, "a"), (&mut second, "b"), (&mut stranger, "c")] {
            token(&client.acquire(lock).await);
        }
        // One revoke exists before the sessions are attached, and one follows.
        assert_eq!((waiter.acquire("a").await, waiter.acquire("c").await), (Outcome::Queued, Outcome::Queued));
        let guessed = SessionProof { nonce: 0, ..proof(&stranger) };
        let unused = SessionProof { session: SessionId(1 << 52), nonce: 0 };
        let service = dial(&cluster.endpoints[0]).await.expect("it listens");
        let attached = attach(&service, vec![proof(&first), guessed, proof(&second), unused]).await;
        assert_eq!(attached, Ok(vec![true, false, true, false]));
        waiter.acquire("b").await;

        let mut missing = vec![(first.session, "a"), (second.session, "b")];
        while !missing.is_empty() {
            for fetched in
                call(service.fetch_mail(context(), Vec::new())).await.expect("an answer").expect("it serves").notices
            {
                assert_ne!(fetched.session, stranger.session);
                let [Notice::Revoke { name, .. }] = &fetched.notices[..] else { panic!("{fetched:?}") };
                missing.retain(|revoke| *revoke != (fetched.session, name.as_str()));
            }
        }
        let too_many = attach(&service, vec![guessed; SESSIONS_IN_CALL_MAX + 1]).await;
        assert_matches!(too_many, Err(Refusal::Invalid(_)));
    });
}

#[test]
fn l31_one_message_renews_live_sessions_and_reports_the_ended_one() {
    run(async {
        let cluster = Cluster::start(1).await;
        let live = Client::open(&cluster, Duration::from_secs(4)).await;
        let ended = Client::open(&cluster, LONG).await;
        call(ended.service.close(context(), ended.session)).await.expect("an answer").expect("closed");
        let keep_alive = |client: &Client, stamp| KeepAlive { session: client.session, stamp, floor: RequestNumber(1) };
        let renewed =
            call(live.service.renew_waits(context(), vec![keep_alive(&ended, 3), keep_alive(&live, 7)])).await;
        let answers = renewed.expect("an answer").expect("it serves").renewed.answers.into_iter();
        let stamps: Vec<_> = answers.map(|(session, answer)| (session, answer.map(|renewed| renewed.stamp))).collect();
        assert_eq!(stamps, [(ended.session, Err(Refusal::SessionGone)), (live.session, Ok(7))]);
    });
}

#[test]
fn a_primary_rejects_pending_notice_fetches_during_a_handover() {
    run(async {
        let cluster = Cluster::start(3).await;
        let client = Client::open(&cluster, LONG).await;
        let primary = cluster.primary().await;
        assert_eq!(attach(&client.service, vec![proof(&client)]).await, Ok(vec![true]));
        let promote = async {
            let change = lock_protocol::MemberChange::Promote { member: primary as u64 % 3 + 1 };
            while cluster.primary().await == primary {
                drop(call(client.service.change_members(context(), change.clone())).await);
            }
        };
        let (fetched, ()) = tokio::join!(client.service.fetch_mail(context(), Vec::new()), promote);
        assert_matches!(fetched, Ok(Err(Refusal::NotPrimary { .. } | Refusal::ViewChanging)));
    });
}

#[test]
fn too_many_network_threads_are_rejected_with_the_name_of_the_setting() {
    let mut member = crate::cluster::lock_server();
    let output = member.args(Cluster::stopped(1).arguments(1)).arg("--network-threads=9").output().expect("it runs");
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("network-threads is 9, but must be from 0 to 8"));
}

#[test]
fn a_lock_passes_in_order_between_the_clients_of_several_network_threads() {
    run(async {
        let mut cluster = Cluster::stopped(1);
        let arguments = [cluster.arguments(1), vec!["--network-threads=8".to_owned()]].concat();
        cluster.spawn_with(1, &arguments);
        let mut holder = Client::open(&cluster, LONG).await;
        token(&holder.acquire("a").await);
        let mut waiters = Vec::new();
        for _ in 0..30 {
            let mut waiter = Client::open(&cluster, LONG).await;
            assert_eq!(attach(&waiter.service, vec![proof(&waiter)]).await, Ok(vec![true]));
            assert_eq!(waiter.acquire("a").await, Outcome::Queued);
            waiters.push(waiter);
        }
        for next in waiters {
            let (fetched, closed) = tokio::join!(
                call(next.service.fetch_mail(context(), Vec::new())),
                call(holder.service.close(context(), holder.session))
            );
            closed.expect("an answer").expect("closed");
            assert_eq!(fetched.expect("an answer").expect("it serves").notices[0].session, next.session);
            holder = next;
        }
    });
}

#[test]
fn a_primary_at_its_limit_rejects_new_clients_but_readmits_those_with_a_session() {
    run(async {
        let mut cluster = Cluster::stopped(1);
        let arguments = [cluster.arguments(1), vec!["--max-connections=2".to_owned()]].concat();
        cluster.spawn_with(1, &arguments);
        let first = Client::open(&cluster, LONG).await;
        let second = Client::open(&cluster, LONG).await;
        let third = dial(&cluster.endpoints[0]).await.expect("operators can connect");
        let refused = open(&third, 3).await;
        assert_matches!(&refused, Err(Refusal::Invalid(text)) if text.contains("limit of 2 "));
        let waits_for = cluster.status(1).await.expect("it runs").waits_for;
        assert!(waits_for.is_some_and(|text| text.contains("max-connections")));
        assert!(open(&first.service, 4).await.is_ok(), "a further session on a connection");
        assert_eq!(attach(&third, vec![proof(&second)]).await, Ok(vec![true]));
    });
}

#[test]
fn l32_a_backup_redirects_to_the_primary_only_while_it_hears_from_it() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        let primary = cluster.primary().await;
        let third = primary % 3 + 1;
        let backup = (primary + 1) % 3 + 1;
        let service = dial(&cluster.endpoints[backup - 1]).await.expect("it listens");
        while !matches!(attach(&service, Vec::new()).await, Err(Refusal::NotPrimary { hint: Some(_) })) {}
        cluster.kill(third);
        cluster.kill(primary);
        while attach(&service, Vec::new()).await != Err(Refusal::ViewChanging) {}
    });
}

#[test]
fn l32_a_backup_that_lost_its_primary_delays_an_attach_while_an_election_could_finish() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        let primary = cluster.primary().await;
        let third = primary % 3 + 1;
        let backup = (primary + 1) % 3 + 1;
        let service = dial(&cluster.endpoints[backup - 1]).await.expect("it listens");
        cluster.kill(third);
        signal(cluster.pid(primary), Signal::STOP);
        while attach(&service, Vec::new()).await != Err(Refusal::ViewChanging) {}

        let answer = tokio::time::timeout(Duration::from_secs(2), attach(&service, Vec::new())).await;
        assert!(answer.is_err(), "{answer:?}");
    });
}
