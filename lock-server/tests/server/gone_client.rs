//! A client that exits right after its last requests.

use std::time::Duration;

use futures::{SinkExt, StreamExt};
use lock_protocol::{
    Command, FetchChanges, LockServiceRequest, LockServiceResponse, ReadLocks, Request, RequestNumber, Submission,
};
use rustix::process::Signal;
use tarpc::{ClientMessage, Response};
use wire::{Hello, Role};

use crate::cluster::{Client, Cluster, DEADLINE, context, name, run, signal, token};

#[test]
fn c2_the_primary_executes_releases_that_arrived_before_the_connection_closed() {
    const LOCKS: u64 = 20;
    const LEASE: Duration = Duration::from_secs(600);
    run(async {
        let cluster = Cluster::start(1).await;
        let mut holder = Client::open(&cluster, LEASE).await;
        let mut next = Client::open(&cluster, LEASE).await;
        let mut messages = Vec::new();
        for lock in 0..LOCKS {
            let token = token(&holder.acquire(&lock.to_string()).await);
            let command = Command::Release { name: name(&lock.to_string()), token, requeue: None };
            let requests = vec![Request { number: RequestNumber(LOCKS + 1 + lock), command }];
            let submission = Submission { session: holder.session, floor: RequestNumber(LOCKS + 1), requests };
            // The member answers a status call immediately, and that write fails.
            messages.extend([LockServiceRequest::Status {}, LockServiceRequest::Submit { submission }]);
        }
        let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
        let (connection, ..) = wire::dial(None, &cluster.endpoints[0], &hello, DEADLINE).await.expect("welcome");
        let mut transport = wire::transport::<Response<LockServiceResponse>, _>(connection);
        signal(cluster.pid(1), Signal::STOP);
        for (id, message) in (0..).zip(messages) {
            let call = ClientMessage::Request(tarpc::Request { context: context(), id, message });
            transport.send(call).await.expect("it is open");
        }
        drop(transport);
        signal(cluster.pid(1), Signal::CONT);

        assert_eq!(next.attach(&cluster.endpoints[0]).await, Ok(true));
        for lock in (0..LOCKS).map(|lock| lock.to_string()) {
            if next.acquire(&lock).await == lock_protocol::Outcome::Queued {
                next.wait_for_grant(&lock).await;
            }
        }
    });
}

#[test]
fn waiting_calls_end_when_their_connections_input_closes() {
    run(async {
        let cluster = Cluster::start(1).await;
        cluster.primary().await;
        let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
        let (connection, ..) = wire::dial(None, &cluster.endpoints[0], &hello, DEADLINE).await.expect("welcome");
        let mut transport = wire::transport::<Response<LockServiceResponse>, _>(connection);
        let call = |id, message| ClientMessage::Request(tarpc::Request { context: context(), id, message });
        let read = ReadLocks { prefix: String::new(), after: None, limit: 1, watch: true };
        transport.send(call(0, LockServiceRequest::ReadLocks { read })).await.expect("it is open");
        let Some(Ok(Response { message: Ok(LockServiceResponse::ReadLocks(Ok(page))), .. })) = transport.next().await
        else {
            panic!("no page")
        };
        let fetch = FetchChanges { prefix: String::new(), position: page.position.expect("a watch"), wait_ms: 10_000 };
        transport.send(call(1, LockServiceRequest::FetchChanges { fetch })).await.expect("it is open");
        transport.send(call(2, LockServiceRequest::FetchMail { in_use: Vec::new() })).await.expect("it is open");
        transport.close().await.expect("it is open");
        let answers = tokio::time::timeout(DEADLINE, transport.collect::<Vec<_>>()).await.expect("it is closed");
        assert_eq!(format!("{answers:?}").matches("has closed the connection").count(), 2, "{answers:?}");
    });
}
