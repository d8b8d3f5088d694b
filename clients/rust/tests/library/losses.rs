//! Lost locks, outages and closing the client.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use lock_client::{FencingToken, ForceRelease, LockClient, LockName};
use plumeria::testing::Cluster;
use plumeria::{ErrorKind, Lock, LockSet, Loss, Semaphore, State, blocking};
use test_cluster::{Launcher, Program};

use crate::{DEADLINE, client, cluster, until_async};

crate::trials![
    a_loss_reaches_all_guards_and_the_notice_and_the_next_call_has_a_new_session,
    a_section_reports_a_forced_release_and_an_expired_max_hold,
    an_outage_expires_the_lease_and_is_not_reported_as_contention,
    a_lock_lost_after_a_ca_change_reports_the_rejection,
    a_timeout_before_the_connect_timeout_lists_each_servers_response,
    reading_the_state_connects_a_client_whose_first_call_failed,
    close_waits_for_an_async_section_but_not_for_a_manual_guard,
    a_lock_survives_stopping_each_member_in_turn,
    the_test_cluster_says_what_is_wrong,
];

async fn a_loss_reaches_all_guards_and_the_notice_and_the_next_call_has_a_new_session() {
    let cluster = cluster(1);
    let (sender, notices) = mpsc::channel();
    let builder = cluster.builder().cache(true).on_session_lost(move || sender.send(()).expect("sent"));
    let client = builder.build().expect("a client");
    assert_eq!(client.state(), State::Idle);
    drop(client.lock("cached").await);
    let cached = client.lock("cached").await.expect("held");
    let permit = client.lock(Semaphore::new("encode", 1)).await.expect("held");
    let set = client.lock(LockSet::new(["a", "b"])).await.expect("held");
    assert_eq!(client.state(), State::Connected);
    cluster.lose_locks(&client).expect("ended");
    for error in
        [cached.lost().await, permit.lost().await, set.lost().await, cached.publish("x").await.expect_err("lost")]
    {
        assert_eq!((error.kind(), error.loss()), (ErrorKind::Lost, Some(Loss::SessionLost)), "{error}");
    }
    notices.recv_timeout(DEADLINE).expect("a notice");
    let again = client.lock("cached").await.expect("a new session");
    assert!(again.token() > cached.token() && !cached.is_valid());
    drop(again);
    assert!(client.lock("cached").await.expect("from the new cache").is_valid());
    assert_eq!(set.release().await.expect_err("lost").name(), Some("a"));
    assert!(notices.try_recv().is_err(), "one notice for one loss");
}

async fn a_section_reports_a_forced_release_and_an_expired_max_hold() {
    let cluster = cluster(1);
    let client = client(&cluster);
    let operator = LockClient::builder(cluster.endpoints()).connect().await.expect("open");
    let forced = client.with_lock("a", async |guard| {
        let name = LockName::new("a").expect("a name");
        let token = FencingToken(guard.token());
        operator.force_release(ForceRelease { name, token, now: false }).await.expect("forced");
        guard.lost().await
    });
    assert_eq!(forced.await.expect_err("lost").loss(), Some(Loss::Forced));
    let limited = Lock::new("a").max_hold(Duration::from_millis(100));
    let overdue = blocking::Client::from(client).with_lock(limited, |guard| {
        assert!(guard.lost_within(DEADLINE).is_some() && guard.valid_for().is_zero());
    });
    let message = overdue.expect_err("lost").to_string();
    assert_eq!(
        message,
        "the lock 'a' is lost: its maximum hold time of 100 ms has expired; increase max_hold if the work needs longer"
    );
}

async fn an_outage_expires_the_lease_and_is_not_reported_as_contention() {
    let cluster = cluster(1);
    let client = cluster.builder().lease(Duration::from_secs(2)).build().expect("a client");
    let guard = client.lock("a").await.expect("held");
    cluster.stop_member(1).expect("stopped");
    for client in [&client, &crate::client(&cluster)] {
        let error = client.lock(Lock::new("b").timeout(Duration::from_millis(300))).await.expect_err("no answer");
        assert!(error.is_timeout() && error.is_unavailable() && !error.is_in_use(), "{error:?}");
        until_async("it is disconnected", async || client.state() == State::Disconnected).await;
    }
    assert_eq!(guard.lost().await.loss(), Some(Loss::LeaseEnded));
    cluster.start_member(1).expect("started");
    drop(client.lock("b").await.expect("held"));
    assert_eq!(client.state(), State::Connected);
}

/// Runs members with arbitrary flags, unlike [`Cluster`].
#[derive(Default)]
struct CurrentExe;

impl Program for CurrentExe {
    fn command(&self, _: usize, arguments: &[String]) -> Command {
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command.args(arguments);
        command
    }

    fn files(&self) -> &Path {
        Path::new(env!("CARGO_TARGET_TMPDIR"))
    }
}

async fn a_lock_lost_after_a_ca_change_reports_the_rejection() {
    let mut cluster = Launcher::<CurrentExe>::stopped(1);
    let [old, new] = ["old", "new"].map(|name| cluster.dir.path().join(name).display().to_string());
    for directory in [&old, &new] {
        let arguments = ["certs", directory, "--member=1", "--client=me"].map(str::to_owned);
        assert!(CurrentExe.command(1, &arguments).output().expect("it runs").status.success());
    }
    let flags = |directory: &str| {
        let files = [("cert", "member-1.crt"), ("key", "member-1.key"), ("ca", "ca.crt")];
        files.map(|(flag, file)| format!("--tls-{flag}={directory}/{file}")).to_vec()
    };
    cluster.extra_arguments[0] = flags(&old);
    cluster.spawn(1);
    let endpoint = cluster.endpoints[0].to_string();
    let builder = plumeria::Client::builder().endpoints([&endpoint]).lease(Duration::from_secs(8));
    let builder = builder.tls_cert(format!("{old}/me.crt")).tls_key(format!("{old}/me.key"));
    let client = builder.tls_ca(format!("{old}/ca.crt")).connect_timeout(DEADLINE).build().expect("a client");
    let lock = client.lock("a").await.expect("held");
    let permit = client.lock(Semaphore::new("b", 1)).await.expect("held");
    let with_grace = client.lock(Lock::new("c").outage_grace(Duration::from_secs(1))).await.expect("held");
    cluster.kill(1);
    cluster.extra_arguments[0] = flags(&new);
    cluster.spawn(1);
    // The client cannot distinguish this from an outage with one outdated endpoint, so the message still mentions the
    // grace period.
    for (guard, on_grace) in [(lock, "outage_grace"), (permit, "outage_grace"), (with_grace, "within its outage grace")]
    {
        let error = guard.lost().await;
        let names_refusal = error.message().contains(&format!("last rejection: {endpoint}"));
        assert!(names_refusal && error.message().contains(on_grace), "{error}");
    }
}

async fn a_timeout_before_the_connect_timeout_lists_each_servers_response() {
    let cluster = cluster(1);
    let client = cluster.builder().connect_timeout(DEADLINE).build().expect("a client");
    cluster.stop_member(1).expect("stopped");
    let error = client.lock(Lock::shared("a").timeout(Duration::from_secs(1))).await.expect_err("no answer");
    assert!(error.is_unavailable() && error.to_string().contains(": Connection refused"), "{error}");
}

async fn reading_the_state_connects_a_client_whose_first_call_failed() {
    let cluster = cluster(1);
    let client = cluster.builder().connect_timeout(Duration::from_millis(500)).build().expect("a client");
    cluster.stop_member(1).expect("stopped");
    assert_eq!(client.try_lock("a").await.expect_err("no answer").kind(), ErrorKind::Unavailable);
    assert_eq!(client.state(), State::Disconnected);
    cluster.start_member(1).expect("started");
    until_async("it is connected", async || client.state() == State::Connected).await;
}

async fn close_waits_for_an_async_section_but_not_for_a_manual_guard() {
    let cluster = cluster(1);
    let (client, other, has_stopped) = (client(&cluster), client(&cluster), Arc::new(AtomicBool::new(false)));
    let manual = client.lock("bare").await.expect("held");
    let has_begun = AtomicBool::new(false);
    let block = client.with_lock("a", async |guard| {
        has_begun.store(true, Ordering::SeqCst);
        guard.lost().await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        has_stopped.store(true, Ordering::SeqCst);
    });
    let close = async {
        until_async("the block runs", async || has_begun.load(Ordering::SeqCst)).await;
        let next = async { other.lock(LockSet::new(["a", "bare"])).await.map(|_| has_stopped.load(Ordering::SeqCst)) };
        tokio::join!(client.close(), tokio::time::timeout(Duration::from_secs(10), next))
    };
    let (ended, (closed, next)) = tokio::join!(block, close);
    assert_eq!((closed, next), (Ok(()), Ok(Ok(true))));
    assert_eq!([ended, manual.check()].map(|result| result.expect_err("lost").loss()), [Some(Loss::Closed); 2]);
    assert_eq!(client.lock("a").await.expect_err("closed").kind(), ErrorKind::Closed);
    assert_eq!((client.state(), client.close().await), (State::Closed, Ok(())));
}

async fn a_lock_survives_stopping_each_member_in_turn() {
    let cluster = cluster(3);
    let client = cluster.builder().lease(DEADLINE).build().expect("a client");
    let guard = client.lock("a").await.expect("held");
    for member in 1..=3 {
        cluster.stop_member(member).expect("stopped");
        assert!(std::net::TcpStream::connect(&cluster.endpoints()[usize::from(member) - 1]).is_err());
        drop(client.lock("b").await.expect("a majority serves"));
        cluster.start_member(member).expect("started");
    }
    guard.release().await.expect("it stayed valid");
}

async fn the_test_cluster_says_what_is_wrong() {
    let this = std::env::current_exe().expect("this program");
    let missing = Cluster::start_with(this.with_file_name("missing"), 1).expect_err("no program");
    assert!(missing.message().contains("install the Plumeria server"), "{missing}");
    let empty = Cluster::start_with(&this, 0).expect_err("no members");
    assert!(empty.message().contains("--replicas"), "{empty}");
    let unknown = cluster(1).stop_member(2).expect_err("no such member");
    assert_eq!(unknown.message(), "there is no member 2; the members are numbered 1 to 1");
}
