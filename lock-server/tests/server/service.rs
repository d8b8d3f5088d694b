//! Locks, leases and notices on real members that crash, with clients that speak the protocol
//! directly.

use std::assert_matches;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::cluster::{Client, Cluster, DEADLINE, acquire, call, context, dial, renew, run, signal, token};
use lock_protocol::{
    BackupAnswer, BackupRequest, Command, ForceRelease, ForcedGrant, LockName, Mode, Notice, Outcome, Query, Refusal,
    Role,
};
use rustix::process::Signal;
use wire::Hello;

const LONG: Duration = Duration::from_secs(60);

#[test]
fn a_lock_passes_to_its_waiter_before_and_after_the_primary_is_killed() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        let mut a = Client::open_attached(&cluster, LONG).await;
        let mut b = Client::open_attached(&cluster, LONG).await;
        let first = token(&a.acquire("orders/1").await);
        assert_eq!(b.acquire("orders/1").await, Outcome::Queued);
        a.wait_for_revoke("orders/1", first).await;
        assert_eq!(a.release("orders/1", first).await, Outcome::Released { requeued: None });
        let second = b.wait_for_grant("orders/1").await;
        assert!(second > first);
        let elsewhere = acquire("orders/2");
        let held = a.ask(elsewhere.clone()).await;

        let killed = Instant::now();
        cluster.kill(cluster.primary().await);
        assert_eq!(a.repeat(elsewhere).await, held, "the same number is answered the same by the next primary");
        let third = token(&a.acquire("orders/3").await);
        println!("measured: {:?} from kill -9 of the primary to the next grant", killed.elapsed());
        assert!(third > second);
        let primary = cluster.primary().await;
        assert_eq!(b.attach(&cluster.endpoints[primary - 1]).await, Ok(true));
        assert_eq!(a.acquire("orders/1").await, Outcome::Queued);
        b.wait_for_revoke("orders/1", second).await;
        assert_eq!(b.release("orders/1", second).await, Outcome::Released { requeued: None });
        assert_eq!(a.attach(&cluster.endpoints[primary - 1]).await, Ok(true));
        assert!(a.wait_for_grant("orders/1").await > third);
    });
}

#[test]
fn a_force_released_lock_passes_to_the_waiter_when_its_holder_confirms() {
    run(async {
        let cluster = Cluster::start(3).await;
        let mut holder = Client::open_attached(&cluster, LONG).await;
        let mut waiter = Client::open_attached(&cluster, LONG).await;
        let first = token(&holder.acquire("orders/1").await);
        assert_eq!(waiter.acquire("orders/1").await, Outcome::Queued);
        let name = lock_protocol::LockName::new("orders/1").expect("a name");
        let force = ForceRelease { name: name.clone(), token: first, now: false };
        let ended = waiter.service.force_release(context(), force).await.expect("an answer").expect("no refusal");
        assert_matches!(ended[..], [ForcedGrant { session, withheld_ms: Some(_) }] if session == holder.session);
        let told = Notice::Forced { name, token: first };
        holder.received.wait_for(|notice| (*notice == told).then_some(())).await;
        let renewed = holder.keep_alive().await.expect("renewed");
        assert!(renewed.notices.contains(&told), "{renewed:?}");
        assert_eq!(holder.release("orders/1", first).await, Outcome::Released { requeued: None });
        assert!(waiter.wait_for_grant("orders/1").await > first);
    });
}

#[test]
fn the_lock_of_a_dead_session_is_free_after_its_lease_and_not_before() {
    run(async {
        let cluster = Cluster::start(3).await;
        let lease = Duration::from_secs(1);
        let mut waiter = Client::open_attached(&cluster, lease).await;
        let opened = Instant::now();
        let mut dead = Client::open(&cluster, lease).await;
        let first = token(&dead.acquire("orders/1").await);
        assert_eq!(waiter.acquire("orders/1").await, Outcome::Queued);
        let second = {
            let heard = Arc::clone(&waiter.received);
            let granted = heard.wait_for(|notice| match notice {
                Notice::Granted { token, .. } => Some(*token),
                _ => None,
            });
            let mut alive = async || loop {
                waiter.keep_alive().await.expect("alive");
            };
            tokio::select! {
                never = alive() => never,
                token = granted => token,
            }
        };
        let waited = opened.elapsed();
        println!("measured: a lease of {lease:?} ended after {waited:?}");
        assert!(waited >= lease, "{waited:?}");
        assert!(second > first);
        assert_eq!(dead.keep_alive().await, Err(Refusal::SessionGone));
        assert_eq!(dead.acquire("orders/2").await, Outcome::SessionGone);
    });
}

#[test]
fn waiters_are_served_in_order_and_adjacent_readers_together() {
    run(async {
        let cluster = Cluster::start(3).await;
        let shared = || Command::Acquire { name: LockName::new("orders/1").expect("a name"), mode: Mode::Shared };
        let mut holder = Client::open_attached(&cluster, LONG).await;
        let held = token(&holder.acquire("orders/1").await);
        let mut waiters = Vec::new();
        for command in [acquire("orders/1"), shared(), shared(), acquire("orders/1")] {
            let mut waiter = Client::open_attached(&cluster, LONG).await;
            assert_eq!(waiter.ask(command.clone()).await, Outcome::Queued);
            waiters.push((waiter, command));
        }
        let [(writer, _), (reader, _), (other, _), (last, command)] = &mut waiters[..] else { panic!("four wait") };
        assert_eq!(holder.release("orders/1", held).await, Outcome::Released { requeued: None });
        let first = writer.wait_for_grant("orders/1").await;
        assert_eq!(reader.repeat(shared()).await, Outcome::Queued);
        assert_eq!(writer.release("orders/1", first).await, Outcome::Released { requeued: None });
        let [one, two] = [reader.wait_for_grant("orders/1").await, other.wait_for_grant("orders/1").await];
        assert!(one == two && one > first, "both readers, in one step");
        assert_eq!(last.repeat(command.clone()).await, Outcome::Queued);
        assert_eq!(reader.release("orders/1", one).await, Outcome::Released { requeued: None });
        assert_eq!(last.repeat(command.clone()).await, Outcome::Queued);
        assert_eq!(other.release("orders/1", two).await, Outcome::Released { requeued: None });
        assert!(last.wait_for_grant("orders/1").await > two);
    });
}

#[test]
fn a_session_with_keep_alives_outlives_its_lease() {
    run(async {
        let cluster = Cluster::start(3).await;
        let mut client = Client::open(&cluster, Duration::from_secs(2)).await;
        let held = client.acquire("orders/1").await;
        let started = Instant::now();
        while started.elapsed() < Duration::from_secs(6) {
            assert_eq!(client.keep_alive().await.expect("alive").notices, []);
        }
        assert_eq!(client.repeat(acquire("orders/1")).await, held);
    });
}

#[test]
fn later_grants_have_greater_fencing_tokens() {
    run(async {
        let cluster = Cluster::start(3).await;
        let mut client = Client::open(&cluster, LONG).await;
        let mut last = None;
        for number in 0..50 {
            let next = token(&client.acquire(&format!("orders/{number}")).await);
            assert!(last < Some(next));
            last = Some(next);
        }
    });
}

#[test]
fn a_primary_that_is_killed_and_restarted_still_knows_the_holder() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        let mut holder = Client::open(&cluster, LONG).await;
        token(&holder.acquire("orders/1").await);
        for round in 0..3 {
            let primary = cluster.primary().await;
            cluster.kill(primary);
            cluster.spawn(primary);
            let mut other = Client::open(&cluster, LONG).await;
            assert_eq!(other.acquire("orders/1").await, Outcome::Queued, "round {round}");
        }
    });
}

#[test]
fn a_new_primary_repeats_the_revokes_of_the_old_one() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        let mut holder = Client::open(&cluster, LONG).await;
        let grant = token(&holder.acquire("orders/1").await);
        let mut waiter = Client::open(&cluster, LONG).await;
        assert_eq!(waiter.acquire("orders/1").await, Outcome::Queued);
        cluster.kill(cluster.primary().await);
        let primary = cluster.primary().await;
        assert_eq!(holder.attach(&cluster.endpoints[primary - 1]).await, Ok(true));
        holder.wait_for_revoke("orders/1", grant).await;
        // The keep-alive response contains it too, in case the notice is lost.
        let renewed = holder.keep_alive().await.expect("alive");
        assert_matches!(&renewed.notices[..], [Notice::Revoke { token, .. }] if *token == grant, "{renewed:?}");
        assert!(!renewed.more);
    });
}

#[test]
fn a_revoke_is_repeated_until_the_lock_is_released() {
    run(async {
        let cluster = Cluster::start(1).await;
        let mut holder = Client::open_attached(&cluster, LONG).await;
        let grant = token(&holder.acquire("orders/1").await);
        let mut waiter = Client::open_attached(&cluster, LONG).await;
        assert_eq!(waiter.acquire("orders/1").await, Outcome::Queued);
        let mut count = 0;
        holder
            .received
            .wait_for_all(|notices| {
                count = notices.iter().filter(|notice| matches!(notice, Notice::Revoke { .. })).count();
                count >= 3
            })
            .await;
        holder.release("orders/1", grant).await;
        let second = waiter.wait_for_grant("orders/1").await;
        // No other session is waiting for it.
        assert_eq!(waiter.keep_alive().await.expect("alive").notices, []);
        assert!(second > grant);
    });
}

#[test]
fn after_a_restart_of_the_whole_cluster_the_lock_still_has_its_holder() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        let mut holder = Client::open(&cluster, LONG).await;
        let held = holder.acquire("orders/1").await;
        for id in 1..=3 {
            cluster.kill(id);
        }
        for id in 1..=3 {
            cluster.spawn(id);
        }
        let mut other = Client::open(&cluster, LONG).await;
        assert_eq!(other.acquire("orders/1").await, Outcome::Queued);
        assert_eq!(
            holder.repeat(acquire("orders/1")).await,
            Outcome::Granted { token: token(&held), others_waiting: true }
        );
        let query = Query::Inspect { name: crate::cluster::name("orders/1") };
        let answer =
            crate::cluster::call(holder.service.query(context(), query)).await.expect("an answer").expect("inspected");
        let lock_protocol::QueryAnswer::Inspect(entry) = answer else { panic!("{answer:?}") };
        assert_eq!(entry.holders[0].session, holder.session);
        assert_eq!(entry.waiters[0].session, other.session);
    });
}

#[test]
fn a_primary_that_is_stopped_hands_over_and_exits_with_status_0() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        let mut holder = Client::open(&cluster, LONG).await;
        let held = holder.acquire("orders/1").await;
        let primary = cluster.primary().await;
        let status = cluster.terminate(primary);
        assert_eq!(status.code(), Some(0));
        assert_eq!(holder.repeat(acquire("orders/1")).await, held);
        let backup = (1..=3).find(|id| *id != primary).expect("there are others");
        let status = cluster.status(backup).await.expect("it answers");
        assert_eq!((status.id, status.pid), (backup as u64, cluster.pid(backup)));
        assert_eq!(status.state_hash.len(), 16);
        assert!(status.durability.starts_with("nvm: file, durable"), "{}", status.durability);
        assert_eq!(status.view.expect("a view").members.len(), 3);
    });
}

#[test]
fn a_member_that_is_waiting_for_the_others_exits_on_a_second_signal() {
    run(async {
        let mut cluster = Cluster::stopped(3);
        cluster.extra_arguments = vec![["--durability", "epoch-ss"].map(str::to_owned).to_vec(); 3];
        for id in 1..=3 {
            cluster.spawn(id);
        }
        let stopped = cluster.primary().await;
        cluster.kill(stopped % 3 + 1);
        signal(cluster.pid(stopped), Signal::TERM);
        let started = Instant::now();
        while !cluster.read_log(stopped).contains("delaying the shutdown") {
            assert!(started.elapsed() < DEADLINE, "it does not wait");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(cluster.terminate(stopped).code(), Some(1));
    });
}

#[test]
fn a_member_serves_one_backup_at_a_time() {
    run(async {
        let cluster = Cluster::start(1).await;
        Client::open(&cluster, LONG).await;
        let service = dial(&cluster.endpoints[0]).await.expect("it listens");
        let ask = async |request| call(service.backup(context(), request)).await.expect("an answer");
        let Ok(BackupAnswer::Begun(header)) = ask(BackupRequest::Begin).await else { panic!("no backup") };
        assert_matches!(ask(BackupRequest::Begin).await, Err(Refusal::Busy(_)));
        let part = ask(BackupRequest::Part { op: header.op, offset: 0 }).await;
        assert_matches!(part, Ok(BackupAnswer::Part(_)));
        assert_matches!(ask(BackupRequest::Begin).await, Ok(BackupAnswer::Begun(_)), "the first one is complete");
    });
}

#[test]
fn a_client_that_leaves_during_a_backup_does_not_block_the_next_one() {
    run(async {
        let cluster = Cluster::start(1).await;
        let begin = async || {
            let service = dial(&cluster.endpoints[0]).await.expect("it listens");
            let begun = call(service.backup(context(), BackupRequest::Begin)).await.expect("an answer");
            (service, begun)
        };
        let (first, begun) = begin().await;
        begun.expect("no other backup");
        assert_matches!(begin().await.1, Err(Refusal::Busy(_)));
        drop(first);
        let left = Instant::now();
        while begin().await.1.is_err() {
            // A silent client's backup is abandoned after 20 s.
            assert!(left.elapsed() < Duration::from_secs(10), "its place is not free");
        }
    });
}

#[test]
fn outdated_clients_and_connections_to_the_wrong_cluster_or_member_are_refused_with_a_reason() {
    run(async {
        let cluster = Cluster::start(3).await;
        let primary = cluster.primary().await;
        let at = &cluster.endpoints[primary - 1];
        let client = Client::open(&cluster, LONG).await;
        let refused =
            async |hello: Hello| wire::dial(None, at, &hello, LONG).await.map(|_| ()).expect_err("refused").to_string();
        let foreign = Hello { role: wire::Role::Client, cluster: 7, sender: 0, secret: 0 };
        assert!(refused(foreign).await.contains("belongs to cluster"));
        let standby = Hello { role: wire::Role::Client, cluster: 0, sender: client.session.0, secret: client.nonce };
        assert!(refused(standby).await.contains("this client is too old for the cluster: upgrade"));
        let peer = Hello { role: wire::Role::Peer, cluster: 0, sender: 9, secret: 0 };
        assert!(refused(peer).await.contains("does not recognize member 9"));

        let backup = primary % 3 + 1;
        let service = dial(&cluster.endpoints[backup - 1]).await.expect("it listens");
        let keep_alive =
            lock_protocol::KeepAlive { session: client.session, stamp: 1, floor: lock_protocol::RequestNumber(1) };
        let refusal = call(renew(&service, keep_alive)).await.expect("an answer");
        assert_eq!(refusal, Err(Refusal::NotPrimary { hint: Some(at.to_string()) }));
        assert_eq!(cluster.status(backup).await.expect("it answers").role, Role::Backup);
    });
}

#[test]
fn a_backup_waits_for_the_next_view_before_redirecting_a_session_to_its_primary() {
    run(async {
        let cluster = Cluster::start(3).await;
        let client = Client::open(&cluster, LONG).await;
        // In the first second of a view, the backup answers immediately.
        tokio::time::sleep(Duration::from_millis(1500)).await;
        let primary = cluster.primary().await;
        let began = Instant::now();
        let refusal = client.attach(&cluster.endpoints[primary % 3]).await.expect_err("it is a backup");
        assert!(began.elapsed() >= Duration::from_millis(100), "refused after {:?}", began.elapsed());
        assert!(refusal.to_string().contains(&cluster.endpoints[primary - 1].to_string()), "{refusal}");
    });
}

#[test]
fn a_caller_with_another_protocol_version_is_told_both_versions() {
    use std::io::{Read, Write};
    run(async {
        let cluster = Cluster::start(1).await;
        let mut stream = std::net::TcpStream::connect(cluster.endpoints[0].to_string()).expect("connected");
        stream.write_all(b"PLUMERIA\x09\x09").expect("written");
        stream.write_all(&[2; 41]).expect("written");
        let mut answer = Vec::new();
        // The member does not read the rest of the hello, so the system may reset the connection
        // after the answer.
        drop(stream.read_to_end(&mut answer));
        let answer = String::from_utf8_lossy(&answer).into_owned();
        assert!(answer.contains("uses protocol version 1, but the peer uses 2313"), "{answer}");
    });
}

#[test]
fn attach_and_keep_alive_tell_a_client_that_its_session_has_ended() {
    run(async {
        let cluster = Cluster::start(3).await;
        let primary = cluster.primary().await;
        let at = &cluster.endpoints[primary - 1];
        let mut client = Client::open(&cluster, LONG).await;
        let service = dial(at).await.expect("it listens");
        crate::cluster::call(service.close(context(), client.session)).await.expect("an answer").expect("closed");
        assert_eq!(client.attach(at).await, Ok(false));
        assert_eq!(client.keep_alive().await, Err(Refusal::SessionGone));
    });
}
