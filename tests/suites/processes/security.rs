//! Mutual TLS on real server processes: which clients and members are accepted, and that rejected ones do not disturb
//! the others.

#![expect(clippy::disallowed_methods, reason = "certificates live in real time; the bans are for the simulator")]

use std::assert_matches;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use lock_client::{
    AcquireError, ForceRelease, LockClient, MemberChange, Mode, Once, Period, PermitError, QueryError, Refusal, Retry,
    Tls, TlsFiles, change_members, member_status,
};
use lock_server::certificates::{Authority, CertifiedKey, Holder};
use plumeria_tests::lab::{Cluster, Turn};
use rustix::process::Signal;
use tempfile::TempDir;
use test_cluster::wait::until_async;
use wire::{DialError, Endpoint, Expected, Hello, Role};

/// Deadline for everything that must happen, long enough even for a busy machine.
const DEADLINE: Duration = Duration::from_secs(30);
const LEASE: Duration = Duration::from_secs(10);
const DAY: Duration = Duration::from_secs(24 * 3600);
const CLUSTER: &str = "plumeria";

/// Three members with their certificates, and the directory with all files.
struct TlsCluster {
    cluster: Cluster,
    authority: Authority,
    dir: TempDir,
}

fn authority() -> Authority {
    Authority::new().expect("an authority")
}

fn member(id: u64) -> Holder {
    Holder::Member(id, CLUSTER.into())
}

fn client(name: &str) -> Holder {
    Holder::Client(name.into())
}

/// Replaces the file by renaming, as certificate tools do.
fn write(path: &Path, text: &str) {
    let new = path.with_extension("new");
    fs::write(&new, text).expect("written");
    fs::rename(new, path).expect("renamed");
}

/// Writes a certificate and its key.
fn write_pair(dir: &Path, stem: &str, issued: &CertifiedKey, cluster: &str) -> TlsFiles {
    let at = |extension| dir.join(format!("{stem}.{extension}"));
    let files =
        TlsFiles { certificate: at("crt"), key: at("key"), authority: dir.join("ca.crt"), cluster: cluster.into() };
    write(&files.key, &issued.key);
    write(&files.certificate, &issued.certificate);
    files
}

impl TlsCluster {
    fn start(more: &[(&str, &str)]) -> TlsCluster {
        let authority = authority();
        let dir = tempfile::tempdir().expect("a directory");
        write(&dir.path().join("ca.crt"), &authority.issued().certificate);
        let server = Path::new(env!("CARGO_BIN_EXE_lock-server-under-test"));
        let places = Cluster::loopback(3).expect("an address");
        let mut cluster = Cluster::new(server, places).expect("a directory");
        for id in 1..=3 {
            let issued = authority.issue(&member(id), SystemTime::now() + DAY).expect("issued");
            let files = write_pair(dir.path(), &format!("member-{id}"), &issued, CLUSTER);
            let variable = |name: &str, path: &PathBuf| format!("LOCK_SERVER_TLS_{name}={}", path.display());
            let mut through = vec![
                "env".to_owned(),
                variable("CERT", &files.certificate),
                variable("KEY", &files.key),
                variable("CA", &files.authority),
            ];
            through.extend(more.iter().map(|(name, value)| format!("{name}={value}")));
            cluster.set_launcher(id, through);
            cluster.launch(id).expect("a process");
        }
        TlsCluster { cluster, authority, dir }
    }

    /// Issues a certificate and writes it with its key.
    fn issue(&self, holder: &Holder) -> TlsFiles {
        let issued = self.authority.issue(holder, SystemTime::now() + DAY).expect("issued");
        write_pair(self.dir.path(), &format!("{}-of-a-test", holder.file_stem()), &issued, CLUSTER)
    }

    fn tls(&self, holder: &Holder) -> Tls {
        Tls::client(self.issue(holder)).expect("right")
    }

    async fn connect(&self, name: &str) -> LockClient {
        connect(&self.cluster.endpoints(), self.tls(&client(name))).await
    }

    fn endpoint(&self, id: u64) -> Endpoint {
        self.cluster.endpoint(id).parse().expect("an address")
    }
}

async fn connect(endpoints: &[String], tls: Tls) -> LockClient {
    let builder = LockClient::builder(endpoints.iter().cloned()).tls(tls).lease(LEASE).connect_timeout(DEADLINE);
    builder.connect().await.expect("a session")
}

async fn assert_can_acquire(client: &LockClient, name: &str) {
    drop(client.acquire_timeout(name, Mode::Exclusive, DEADLINE).await.expect("the lock is free"));
}

fn run(test: impl Future<Output = ()>) {
    let _turn = Turn::wait();
    plumeria_tests::program::runtime().expect("a runtime").block_on(test);
}

/// Connects as a member, and returns the reason for the rejection.
async fn connect_as_member(at: &Endpoint, tls: &Tls, sender: u64) -> String {
    let hello = Hello { role: Role::Peer, cluster: 0, sender, secret: 7 };
    match wire::dial(Some((tls, Expected::AnyMember)), at, &hello, DEADLINE).await {
        Err(DialError::Refused(reason)) => reason,
        Err(error) => panic!("not refused in words: {error}"),
        Ok(_) => panic!("taken as member {sender}"),
    }
}

#[test]
fn tls_members_serve_their_own_clients_and_reject_others_with_a_reason() {
    run(async {
        let secured = TlsCluster::start(&[]);
        let endpoints = secured.cluster.endpoints();
        let ours = secured.connect("indexer-7").await;
        assert_can_acquire(&ours, "a").await;

        let strangers = authority();
        let dir = tempfile::tempdir().expect("a directory");
        let both = format!("{}{}", strangers.issued().certificate, secured.authority.issued().certificate);
        write(&dir.path().join("ca.crt"), &both);
        let issued = strangers.issue(&client("indexer-7"), SystemTime::now() + DAY).expect("issued");
        let stranger = Tls::client(write_pair(dir.path(), "stranger", &issued, CLUSTER)).expect("right for itself");
        for (tls, words) in [
            (None, "the peer speaks TLS, but this process has no certificate"),
            (Some(&stranger), "rejected our certificate because it does not trust the CA"),
        ] {
            let line = member_status(&endpoints[0], tls).await.expect_err("refused").to_string();
            assert!(line.contains(words), "{line}");
            let builder = LockClient::builder(endpoints.clone()).connect_timeout(Duration::from_millis(300));
            let builder = tls.into_iter().fold(builder, |builder, tls| builder.tls(tls.clone()));
            let line = builder.connect().await.expect_err("refused").to_string();
            assert!(line.contains(words), "{line}");
            assert_can_acquire(&ours, "b").await;
        }
        let issued = secured.authority.issue(&client("late"), SystemTime::now() - DAY).expect("issued");
        write(&dir.path().join("ca.crt"), &secured.authority.issued().certificate);
        let late = Tls::client(write_pair(dir.path(), "late", &issued, CLUSTER)).expect_err("it is over").to_string();
        assert!(late.contains("late.crt: this certificate has expired"), "{late}");
        assert_can_acquire(&ours, "c").await;
        let log = fs::read_to_string(secured.cluster.log(1)).expect("its log");
        assert!(log.contains("a TLS handshake failed"), "{log}");
    });
}

#[test]
fn sessions_with_tls_share_a_connection_and_keep_their_locks_when_the_primary_hangs() {
    run(async {
        let secured = TlsCluster::start(&[]);
        let cluster = &secured.cluster;
        let holder = secured.connect("indexer-7").await;
        let guard = holder.acquire("a", Mode::Exclusive).await.expect("it is free");
        let shows = |id, metric| cluster.metrics(id).is_ok_and(|page| page.lines().any(|line| line == metric));
        let second = LockClient::builder([""; 0]).share_connection(&holder).connect().await.expect("a session");
        let second_guard = second.acquire("c", Mode::Exclusive).await.expect("it is free");
        let primary = (1..=3).find(|id| shows(*id, r#"plumeria_requests_total{kind="attach"} 2"#)).expect("a primary");
        cluster.signal(primary, Signal::STOP).expect("it runs");

        assert_can_acquire(&holder, "b").await;
        assert_can_acquire(&second, "d").await;
        assert!(guard.is_valid() && second_guard.is_valid());
        drop(guard);
        let others = (1..=3).filter(|id| *id != primary);
        let endpoints: Vec<_> = others.clone().map(|id| cluster.endpoint(id)).collect();
        assert_can_acquire(&connect(&endpoints, secured.tls(&client("indexer-8"))).await, "a").await;
        for id in others {
            assert!(shows(id, r#"plumeria_refusals_total{reason="denied"} 0"#), "the session's owner was not known");
        }
    });
}

#[test]
fn a_member_can_authenticate_only_with_its_own_certificate() {
    run(async {
        let secured = TlsCluster::start(&[]);
        assert_can_acquire(&secured.connect("indexer-7").await, "a").await;
        let at = secured.endpoint(1);
        let line = connect_as_member(&at, &secured.tls(&client("indexer-7")), 2).await;
        assert!(line.contains("a certificate for indexer-7 is not valid for member-2.plumeria"), "{line}");
        let line = connect_as_member(&at, &secured.tls(&member(3)), 2).await;
        assert!(line.contains("is not valid for member-2.plumeria"), "{line}");
        let other_cluster = Holder::Member(2, "other".into());
        let line = connect_as_member(&at, &secured.tls(&other_cluster), 2).await;
        assert!(line.contains("is not valid for member-2.plumeria"), "{line}");
    });
}

#[test]
fn the_ca_is_rotated_without_downtime_and_a_damaged_file_is_ignored() {
    run(async {
        let secured = TlsCluster::start(&[]);
        let endpoints = secured.cluster.endpoints();
        let dir = secured.dir.path();
        let ours = secured.connect("indexer-7").await;
        assert_can_acquire(&ours, "a").await;
        let new = authority();
        let new_dir = tempfile::tempdir().expect("a directory");
        let old_pem = &secured.authority.issued().certificate;
        let new_pem = &new.issued().certificate;
        write(&new_dir.path().join("ca.crt"), &format!("{old_pem}{new_pem}"));
        let issued = new.issue(&client("indexer-8"), SystemTime::now() + DAY).expect("issued");
        let newcomer = Tls::client(write_pair(new_dir.path(), "client", &issued, CLUSTER)).expect("right");
        member_status(&endpoints[0], Some(&newcomer)).await.expect_err("not yet");

        let log = || fs::read_to_string(secured.cluster.log(1)).expect("its log");
        write(&dir.join("member-1.crt"), "half a certificate");
        until_async("damage is logged", async || log().contains("the new TLS files are invalid")).await;
        assert_eq!(log().matches("the new TLS files are invalid").count(), 1, "once, not at each look");
        assert_can_acquire(&secured.connect("indexer-9").await, "b").await;

        for id in 1..=3 {
            let issued = secured.authority.issue(&member(id), SystemTime::now() + DAY).expect("issued");
            write_pair(dir, &format!("member-{id}"), &issued, CLUSTER);
        }
        write(&dir.join("ca.crt"), &format!("{old_pem}{new_pem}"));
        for id in 1..=3 {
            secured.cluster.signal(id, Signal::HUP).expect("it runs");
        }
        for endpoint in &endpoints {
            until_async("the new CA is believed", async || member_status(endpoint, Some(&newcomer)).await.is_ok())
                .await;
        }
        assert_can_acquire(&connect(&endpoints, newcomer).await, "c").await;
        assert_can_acquire(&ours, "d").await;
    });
}

#[test]
fn an_operator_with_a_certificate_is_answered_by_the_primary() {
    run(async {
        let secured = TlsCluster::start(&[]);
        assert_can_acquire(&secured.connect("indexer-7").await, "a").await;
        let operator = secured.tls(&client("operator"));
        let endpoint = secured.cluster.endpoint(1);
        let change = MemberChange::Remove { member: 9 };
        let refusal = change_members(&endpoint, Some(&operator), change).await.expect("an answer");
        refusal.expect_err("there is no member 9");
    });
}

const RULES: &str = r#"
    [[rule]]
    client = "indexer-7"
    prefix = "index/"
    may = ["acquire", "list"]
    [[rule]]
    client = "operator"
    may = ["list", "force-release", "members", "promote"]
"#;

#[test]
fn access_rules_apply_to_semaphores_and_marks_as_to_locks() {
    run(async {
        let rules = tempfile::tempdir().expect("a directory");
        let path = rules.path().join("access.toml");
        write(&path, RULES);
        let secured = TlsCluster::start(&[("LOCK_SERVER_ACCESS_RULES", &path.display().to_string())]);
        let indexer = secured.connect("indexer-7").await;
        let operator = secured.connect("operator").await;
        let acquire = async |name| indexer.semaphore(name, 9).expect("a semaphore").acquire().await;
        let reason = "no access rule allows the client 'indexer-7' to acquire 'billing/a'";
        let denied = PermitError::Acquire(AcquireError::Denied(reason.into()));
        assert_eq!(acquire("billing/a").await.expect_err("before the first permit"), denied);
        until_async("all members are connected", async || acquire("index/a").await.is_ok()).await;
        assert_eq!(acquire("billing/a").await.expect_err("after the first permit"), denied);
        let permit = acquire("index/a").await.expect("allowed");
        let period = Period::new(0, 1).expect("a period");
        assert_matches!(indexer.run_once("index/a", period, Retry::Never).await, Ok(Once::Run(_)));
        let run = indexer.run_once("billing/a", period, Retry::Never).await;
        assert_eq!(run.expect_err("no rule allows it"), AcquireError::Denied(reason.into()).into());
        assert_eq!(indexer.marks("index/").await.expect("allowed").len(), 1);
        assert_eq!(operator.marks("billing/").await, Ok(Vec::new()));

        assert_eq!(indexer.semaphores("index/").await.expect("allowed").len(), 1);
        let own = indexer.sessions().await.expect("allowed");
        let all = operator.sessions().await.expect("allowed");
        assert!(own.len() == 1 && all.len() > 1, "a team sees only its own sessions: {own:?} of {all:?}");
        let force = ForceRelease { name: permit.name().clone(), token: permit.token(), now: true };
        let refusals = [
            indexer.semaphores("").await.err(),
            indexer.watch_semaphores("").next().await.err(),
            indexer.marks("").await.err(),
            indexer.operator().owned_sessions().await.err(),
            indexer.wait_graph("").await.err(),
            indexer.force_permit(force.clone()).await.err(),
            indexer.delete_mark("index/a").await.err(),
        ];
        assert!(refusals.iter().all(|error| matches!(error, Some(QueryError::Denied(_)))), "{refusals:?}");
        assert_eq!(operator.force_permit(force).await.expect("allowed").len(), 1);
        assert!(operator.delete_mark("index/a").await.expect("allowed").is_some());
    });
}

#[test]
fn a_request_that_no_access_rule_allows_is_rejected_with_a_reason() {
    run(async {
        let rules = tempfile::tempdir().expect("a directory");
        let path = rules.path().join("access.toml");
        write(&path, RULES);
        let secured = TlsCluster::start(&[("LOCK_SERVER_ACCESS_RULES", &path.display().to_string())]);
        let indexer = secured.connect("indexer-7").await;
        let operator = secured.connect("operator").await;
        let denied = async |client: &LockClient, name: &str| match client.acquire(name, Mode::Exclusive).await {
            Err(AcquireError::Denied(reason)) => reason,
            other => panic!("not denied: {other:?}"),
        };
        let guard = indexer.acquire("index/a", Mode::Exclusive).await.expect("allowed");
        let line = denied(&indexer, "billing/a").await;
        assert_eq!(line, "no access rule allows the client 'indexer-7' to acquire 'billing/a'");
        denied(&operator, "index/b").await;
        // Both go in one submission, to show that a rejected request does not affect an allowed one.
        let (refused, allowed) =
            tokio::join!(denied(&indexer, "billing/b"), indexer.acquire("index/b", Mode::Exclusive));
        assert!(refused.contains("'billing/b'") && allowed.is_ok());

        assert_eq!(indexer.locks("index/").await.expect("allowed").len(), 2);
        assert_matches!(indexer.locks("").await, Err(QueryError::Denied(_)));
        assert_eq!(operator.locks("").await.expect("allowed").len(), 2, "nothing denied is in the table");
        let force = ForceRelease { name: guard.name().clone(), token: guard.token(), now: true };
        assert_matches!(indexer.force_release(force.clone()).await, Err(QueryError::Denied(_)));
        assert!(guard.is_valid());
        assert_eq!(operator.force_release(force).await.expect("allowed").len(), 1);

        let endpoint = secured.cluster.endpoint(1);
        for change in [MemberChange::Promote { member: 9 }, MemberChange::Remove { member: 9 }] {
            let ask = async |name| change_members(&endpoint, Some(&secured.tls(&client(name))), change.clone()).await;
            assert_matches!(ask("indexer-7").await.expect("an answer"), Err(Refusal::Denied(_)));
            let allowed = ask("operator").await.expect("an answer").expect_err("there is no member 9");
            assert!(!matches!(allowed, Refusal::Denied(_)), "{allowed}");
        }

        write(&path, &RULES.replace("index/", "billing/"));
        for id in 1..=3 {
            secured.cluster.signal(id, Signal::HUP).expect("it runs");
        }
        until_async("the new rules are in force", async || indexer.acquire("billing/a", Mode::Exclusive).await.is_ok())
            .await;
        denied(&indexer, "index/c").await;
    });
}
