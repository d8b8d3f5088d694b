//! With TLS, a session can be used only by the client that opened it. Real members, certificates
//! and sockets.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use crate::cluster::{Cluster, DEADLINE, acquire, call, context, run};
use lock_protocol::{
    ClientIdentity, FencingToken, KeepAlive, LockServiceClient, Open, Outcome, Refusal, Request, RequestNumber, Role,
    SessionEnd, SessionId, Submission,
};
use lock_server::certificates::{Authority, Holder, Issued};
use wire::{Connection, Expected, Hello, Tls, TlsFiles};

const CLUSTER: &str = "plumeria";
const DAY: Duration = Duration::from_secs(24 * 3600);
const LEASE_MS: u64 = 60_000;

/// Three members with certificates, and the authority.
struct Secured {
    cluster: Cluster,
    authority: Authority,
}

/// A client's certificate, and its connection to one member.
struct Client {
    tls: Tls,
    service: LockServiceClient,
    member: usize,
}

fn write(dir: &Path, stem: &str, issued: &Issued) -> TlsFiles {
    let path = |extension| dir.join(format!("{stem}.{extension}"));
    std::fs::write(path("crt"), &issued.certificate).expect("written");
    std::fs::write(path("key"), &issued.key).expect("written");
    TlsFiles { certificate: path("crt"), key: path("key"), authority: dir.join("ca.crt"), cluster: CLUSTER.into() }
}

impl Secured {
    fn start() -> Secured {
        let authority = Authority::new().expect("an authority");
        let mut cluster = Cluster::stopped(3);
        let dir = cluster.dir.path().to_owned();
        std::fs::write(dir.join("ca.crt"), &authority.issued().certificate).expect("written");
        for id in 1..=3 {
            let issued = authority.issue(&Holder::Member(id as u64, CLUSTER.into()), SystemTime::now() + DAY);
            let files = write(&dir, &format!("member-{id}"), &issued.expect("issued"));
            let flag = |name: &str, path: &PathBuf| [format!("--tls-{name}"), path.display().to_string()];
            let flags = [flag("cert", &files.certificate), flag("key", &files.key), flag("ca", &files.authority)];
            cluster.extra[id - 1].extend(flags.concat());
            cluster.spawn(id);
        }
        Secured { cluster, authority }
    }

    /// Makes a new certificate for this name.
    fn issue(&self, name: &str) -> Tls {
        let issued = self.authority.issue(&Holder::Client(name.into()), SystemTime::now() + DAY).expect("issued");
        Tls::client(write(self.cluster.dir.path(), name, &issued)).expect("a valid certificate")
    }

    async fn dial(&self, tls: &Tls, member: usize, hello: Hello) -> Result<Connection, wire::DialError> {
        let endpoint = &self.cluster.endpoints[member - 1];
        let dialled = wire::dial_with(Some((tls, Expected::AnyMember)), endpoint, &hello, Duration::from_secs(5)).await;
        dialled.map(|(connection, _, _)| connection)
    }

    /// Connects a client with this certificate to the primary, once there is one.
    async fn connect(&self, tls: Tls) -> Client {
        let started = Instant::now();
        let hello = Hello { role: wire::Role::Client, cluster: 0, sender: 0, secret: 0 };
        loop {
            for member in 1..=3 {
                let Ok(connection) = self.dial(&tls, member, hello).await else { continue };
                let service = LockServiceClient::new(Default::default(), wire::transport(connection)).spawn();
                let status = call(service.status(context())).await;
                if status.is_ok_and(|status| status.serving && status.role == Role::Primary) {
                    return Client { tls, service, member };
                }
            }
            assert!(started.elapsed() < DEADLINE, "no member serves as primary");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Opens a callback connection, which proves the nonce.
    async fn prove(&self, client: &Client, session: SessionId, nonce: u128) -> Result<Connection, wire::DialError> {
        let hello = Hello { role: wire::Role::Callback, cluster: 0, sender: session.0, secret: nonce };
        self.dial(&client.tls, client.member, hello).await
    }
}

impl Client {
    async fn open(&self, nonce: u128) -> SessionId {
        let open = Open { nonce, lease_ms: LEASE_MS, identity: ClientIdentity::default() };
        call(self.service.open(context(), open)).await.expect("an answer").expect("a session").session
    }

    async fn acquire(&self, session: SessionId, number: u64, lock: &str) -> Result<Outcome, Refusal> {
        let requests = vec![Request { number: RequestNumber(number), command: acquire(lock) }];
        let submission = Submission { session, floor: RequestNumber(number), requests };
        let outcomes = call(self.service.submit(context(), submission)).await.expect("an answer")?;
        Ok(outcomes.into_iter().next().expect("one outcome"))
    }

    async fn keep_alive(&self, session: SessionId) -> Result<(), Refusal> {
        let keep_alive = KeepAlive { session, stamp: 1, floor: RequestNumber(1) };
        call(self.service.keep_alive(context(), keep_alive)).await.expect("an answer").map(drop)
    }

    /// Tries each request that uses or ends a session, and checks that all are denied.
    async fn is_denied(&self, session: SessionId) {
        let denied = |answer: Result<(), Refusal>| assert!(matches!(answer, Err(Refusal::Denied(_))), "{answer:?}");
        denied(self.acquire(session, 99, "stolen").await.map(drop));
        denied(self.keep_alive(session).await);
        denied(call(self.service.close(context(), session)).await.expect("an answer"));
        denied(call(self.service.end(context(), session, SessionEnd::Abandoned)).await.expect("an answer"));
        let (token, step) = (lock_protocol::RecoveryToken(1), lock_protocol::RecoveryStep::Recovered);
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
        let mut secured = Secured::start();
        let (owner, thief) = (secured.issue("indexer-7"), secured.issue("indexer-8"));
        let client = secured.connect(owner.clone()).await;
        let session = client.open(0xdead_beef).await;
        let held = token(client.acquire(session, 1, "orders/1").await);
        let stranger = secured.connect(thief.clone()).await;
        stranger.is_denied(session).await;
        stranger.is_denied(SessionId(session.0 + 1000)).await;

        secured.cluster.kill(client.member);
        let stranger = secured.connect(thief).await;
        stranger.is_denied(session).await;
        let client = secured.connect(owner).await;
        client.is_denied(session).await;
        secured.prove(&stranger, session, 0xdead_beee).await.expect_err("a wrong nonce proves nothing");
        let _callback = secured.prove(&client, session, 0xdead_beef).await.expect("accepted");
        client.keep_alive(session).await.expect("renewed");
        let repeated = token(client.acquire(session, 1, "orders/1").await);
        assert_eq!(repeated, held, "the session still has its lock");
        stranger.is_denied(session).await;
    });
}

#[test]
fn a_client_with_a_renewed_certificate_continues_its_session() {
    run(async {
        let secured = Secured::start();
        let client = secured.connect(secured.issue("indexer-7")).await;
        let session = client.open(7).await;
        let renewed = secured.connect(secured.issue("indexer-7")).await;
        renewed.keep_alive(session).await.expect("the names are the same");
        token(renewed.acquire(session, 1, "orders/1").await);

        let renamed = secured.connect(secured.issue("indexer-7b")).await;
        renamed.is_denied(session).await;
        let _callback = secured.prove(&renamed, session, 7).await.expect("accepted");
        renamed.keep_alive(session).await.expect("the nonce proves that it is the same client");
    });
}

#[test]
fn a_request_for_a_session_that_has_ended_is_answered_with_session_gone() {
    run(async {
        let secured = Secured::start();
        let client = secured.connect(secured.issue("indexer-7")).await;
        let session = client.open(7).await;
        call(client.service.close(context(), session)).await.expect("an answer").expect("closed");
        let other = secured.connect(secured.issue("indexer-8")).await;
        assert_eq!(other.keep_alive(session).await, Err(Refusal::SessionGone));
        assert_eq!(other.acquire(session, 1, "orders/1").await, Ok(Outcome::SessionGone));
    });
}
