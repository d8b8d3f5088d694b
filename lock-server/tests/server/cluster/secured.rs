//! Members and clients with certificates.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use lock_protocol::{
    AuxiliaryAnswer, AuxiliaryCall, ClientIdentity, Command, Extended, KeepAlive, LockServiceClient,
    LockServiceRequest, LockServiceResponse, Open, Outcome, Refusal, Request, RequestNumber, Role, SessionId,
    SessionProof, Submission,
};
use lock_server::certificates::{Authority, CertifiedKey, Holder};
use wire::{Connection, Expected, Hello, Tls, TlsFiles};

use super::{Cluster, DEADLINE, acquire, call, context, renew};

const CLUSTER: &str = "plumeria";
const DAY: Duration = Duration::from_secs(24 * 3600);
const LEASE_MS: u64 = 60_000;

/// Members with certificates, and their certificate authority.
pub(crate) struct TlsCluster {
    pub(crate) cluster: Cluster,
    authority: Authority,
}

/// A client's certificate, and its connection to one member.
pub(crate) struct Client {
    tls: Tls,
    pub(crate) service: LockServiceClient,
    pub(crate) member: usize,
}

fn write(dir: &Path, stem: &str, issued: &CertifiedKey) -> TlsFiles {
    let path = |extension| dir.join(format!("{stem}.{extension}"));
    std::fs::write(path("crt"), &issued.certificate).expect("written");
    std::fs::write(path("key"), &issued.key).expect("written");
    TlsFiles { certificate: path("crt"), key: path("key"), authority: dir.join("ca.crt"), cluster: CLUSTER.into() }
}

impl TlsCluster {
    pub(crate) fn start(mut cluster: Cluster) -> TlsCluster {
        let authority = Authority::new().expect("an authority");
        let dir = cluster.dir.path().to_owned();
        std::fs::write(dir.join("ca.crt"), &authority.issued().certificate).expect("written");
        for id in 1..=cluster.endpoints.len() {
            let issued = authority.issue(&Holder::Member(id as u64, CLUSTER.into()), SystemTime::now() + DAY);
            let files = write(&dir, &format!("member-{id}"), &issued.expect("issued"));
            let flag = |name: &str, path: &PathBuf| [format!("--tls-{name}"), path.display().to_string()];
            let flags = [flag("cert", &files.certificate), flag("key", &files.key), flag("ca", &files.authority)];
            cluster.extra_arguments[id - 1].extend(flags.concat());
            cluster.spawn(id);
        }
        TlsCluster { cluster, authority }
    }

    /// Issues a new certificate for this name.
    pub(crate) fn issue(&self, name: &str) -> Tls {
        let issued = self.authority.issue(&Holder::Client(name.into()), SystemTime::now() + DAY).expect("issued");
        Tls::client(write(self.cluster.dir.path(), &name.replace('/', "-"), &issued)).expect("a valid certificate")
    }

    async fn dial(&self, tls: &Tls, member: usize, hello: Hello) -> Result<Connection, wire::DialError> {
        let endpoint = &self.cluster.endpoints[member - 1];
        let dialled = wire::dial(Some((tls, Expected::AnyMember)), endpoint, &hello, Duration::from_secs(5)).await;
        dialled.map(|(connection, _, _)| connection)
    }

    /// Connects a client with this certificate to the primary, once there is one.
    pub(crate) async fn connect(&self, tls: Tls) -> Client {
        let started = Instant::now();
        let hello = Hello { role: wire::Role::Client, cluster: 0, sender: 0, secret: 0 };
        loop {
            for member in 1..=self.cluster.endpoints.len() {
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

    /// Makes a call on a new connection with the client's certificate.
    pub(crate) async fn auxiliary(&self, client: &Client, call: AuxiliaryCall) -> Result<AuxiliaryAnswer, Refusal> {
        let hello = Hello { role: wire::Role::Client, cluster: 0, sender: 0, secret: 0 };
        let connection = self.dial(&client.tls, client.member, hello).await.expect("a connection");
        let channel = tarpc::client::new(Default::default(), wire::transport(connection)).spawn();
        match channel.call(context(), Extended::<LockServiceRequest, _>::Auxiliary(call)).await.expect("an answer") {
            Extended::<LockServiceResponse, _>::Auxiliary(answer) => answer,
            Extended::Base(other) => panic!("the answer to another call: {other:?}"),
        }
    }
}

impl Client {
    /// Returns whether the session exists with this nonce.
    pub(crate) async fn attach(&self, session: SessionId, nonce: u128) -> bool {
        let attached = call(self.service.attach(context(), vec![SessionProof { session, nonce }])).await;
        attached.expect("an answer").expect("it serves") == [true]
    }

    pub(crate) async fn open(&self, nonce: u128) -> SessionId {
        let open = Open { nonce, lease_ms: LEASE_MS, identity: ClientIdentity::default() };
        call(self.service.open(context(), open)).await.expect("an answer").expect("a session").session
    }

    pub(crate) async fn acquire(&self, session: SessionId, number: u64, lock: &str) -> Result<Outcome, Refusal> {
        self.ask(session, number, acquire(lock)).await
    }

    pub(crate) async fn ask(&self, session: SessionId, number: u64, command: Command) -> Result<Outcome, Refusal> {
        let requests = vec![Request { number: RequestNumber(number), command }];
        let submission = Submission { session, floor: RequestNumber(number), requests };
        let outcomes = call(self.service.submit(context(), submission)).await.expect("an answer")?;
        Ok(outcomes.into_iter().next().expect("one outcome"))
    }

    pub(crate) async fn keep_alive(&self, session: SessionId) -> Result<(), Refusal> {
        let keep_alive = KeepAlive { session, stamp: 1, floor: RequestNumber(1) };
        call(renew(&self.service, keep_alive)).await.expect("an answer").map(drop)
    }
}
