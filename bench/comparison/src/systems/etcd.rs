//! etcd, with the lock service of its gRPC interface.
//!
//! The messages contain only the fields that the benchmark uses. Their numbers are those of etcd's
//! `rpc.proto` and `v3lock.proto`. The crate `etcd-client` is not used, because it needs a protobuf
//! compiler to build.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use crate::cluster::{Site, guarded};
use crate::systems::{Client, Locker, System};

/// Lease of a session, longer than the benchmark. The client does not renew it.
const LEASE_S: i64 = 3600;

/// The server.
#[derive(Clone, Debug)]
pub(crate) struct Etcd {
    pub(crate) server: PathBuf,
}

impl System for Etcd {
    type Client = EtcdClient;

    fn command(&self, site: &Site, member: u16) -> Result<Command> {
        let list: Vec<String> =
            site.members().map(|member| format!("member-{member}=http://{}", site.peer(member))).collect();
        let (client, peer) = (format!("http://{}", site.client(member)), format!("http://{}", site.peer(member)));
        let mut command = guarded(&self.server);
        command
            .arg(format!("--name=member-{member}"))
            .arg(format!("--data-dir={}", site.data(member).display()))
            .arg(format!("--listen-client-urls={client}"))
            .arg(format!("--advertise-client-urls={client}"))
            .arg(format!("--listen-peer-urls={peer}"))
            .arg(format!("--initial-advertise-peer-urls={peer}"))
            .arg(format!("--initial-cluster={}", list.join(",")));
        Ok(command)
    }
}

/// A connection with a lease.
#[derive(Debug)]
pub(crate) struct EtcdClient {
    channel: Channel,
    lease: i64,
}

impl Locker for EtcdClient {
    /// The key that stands for the lock.
    type Guard = Vec<u8>;

    /// Connects to the leader if it is among the members.
    async fn connect(endpoints: &[String]) -> Result<Self> {
        with_lease(channel(Self::leader_of(endpoints).await?).await?).await
    }

    /// Shares the connection. Two tasks with one lease would both get the same lock.
    async fn for_task(&self, _: &[String]) -> Result<Self> {
        with_lease(self.channel.clone()).await
    }

    async fn acquire(&self, name: &str) -> Result<Vec<u8>> {
        let request = LockRequest { name: name.into(), lease: self.lease };
        let locked: LockResponse = call(&self.channel, "/v3lockpb.Lock/Lock", request).await?;
        Ok(locked.key)
    }

    async fn release(&self, key: Vec<u8>) -> Result<()> {
        let _: Empty = call(&self.channel, "/v3lockpb.Lock/Unlock", UnlockRequest { key }).await?;
        Ok(())
    }
}

impl Client for EtcdClient {
    const REPEAT_AFTER: Option<Duration> = Some(Duration::from_millis(100));

    async fn leads(endpoint: &str) -> Option<bool> {
        let channel = channel(endpoint).await.ok()?;
        let status: StatusResponse = call(&channel, "/etcdserverpb.Maintenance/Status", Empty {}).await.ok()?;
        (status.leader != 0).then(|| status.header.is_some_and(|header| header.member == status.leader))
    }
}

async fn with_lease(channel: Channel) -> Result<EtcdClient> {
    let granted: LeaseGrantResponse =
        call(&channel, "/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest { ttl_s: LEASE_S }).await?;
    Ok(EtcdClient { channel, lease: granted.id })
}

async fn channel(endpoint: &str) -> Result<Channel> {
    Ok(Endpoint::from_shared(format!("http://{endpoint}"))?.tcp_nodelay(true).connect().await?)
}

async fn call<Q, A>(channel: &Channel, path: &'static str, request: Q) -> Result<A>
where
    Q: Message + Default + 'static,
    A: Message + Default + 'static,
{
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await?;
    let codec = ProstCodec::<Q, A>::default();
    Ok(grpc.unary(tonic::Request::new(request), PathAndQuery::from_static(path), codec).await?.into_inner())
}

#[derive(Clone, PartialEq, Message)]
struct Empty {}

#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member: u64,
}

#[derive(Clone, PartialEq, Message)]
struct LeaseGrantRequest {
    #[prost(int64, tag = "1")]
    ttl_s: i64,
}

#[derive(Clone, PartialEq, Message)]
struct LeaseGrantResponse {
    #[prost(int64, tag = "2")]
    id: i64,
}

#[derive(Clone, PartialEq, Message)]
struct LockRequest {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(int64, tag = "2")]
    lease: i64,
}

#[derive(Clone, PartialEq, Message)]
struct LockResponse {
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct UnlockRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}
