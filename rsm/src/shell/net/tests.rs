//! Links and incoming connections over loopback, including peers that violate the protocol.

use std::assert_matches;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Receiver;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinHandle;
use wire::{Connection, Endpoint, Hello, Listener, Role, Welcome};

use crate::shell::break_point::BreakPoints;
use crate::shell::inbox::{Inbox, Request};
use crate::shell::net::incoming::{Incoming, PeerError};
use crate::shell::net::link::{LinkContext, Links, MemberServiceRequest};
use crate::shell::net::outbox::MESSAGES_FOLLOW;
use crate::shell::net::peers::Peers;
use crate::{ClusterId, Identity, Incarnation, MemberId, Message, Viewstamp};

const DEADLINE: Duration = Duration::from_secs(20);

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async { tokio::time::timeout(DEADLINE, test).await.expect("in time") });
}

fn identity(member: u64) -> Identity {
    Identity { member: MemberId(member), incarnation: Incarnation(u128::from(member) * 11) }
}

fn context_of(member: u64, cluster: u128) -> (Arc<LinkContext>, Receiver<Request>) {
    let (inbox, requests) = Inbox::new();
    let context = LinkContext {
        identity: parking_lot::Mutex::new(identity(member)),
        cluster: Mutex::new(ClusterId(cluster)),
        inbox: Arc::new(inbox),
        break_points: Arc::new(BreakPoints::default()),
        peers: Peers::default(),
        revisions: Default::default(),
        clocks: Default::default(),
        serving_view: Default::default(),
        tls: None,
    };
    (Arc::new(context), requests)
}

/// The incoming side of member 2, which knows members 1 and 3.
fn incoming(context: &Arc<LinkContext>) -> Incoming {
    for member in [1, 3] {
        drop(context.peers.add(MemberId(member), "127.0.0.1:1".parse().expect("an address")));
    }
    Incoming::new(Arc::clone(context))
}

async fn listener() -> (Listener, Endpoint) {
    let any = "127.0.0.1:0".parse().expect("an address");
    let listener = Listener::bind(&any).await.expect("bound");
    let endpoint = listener.address().expect("an address").to_string().parse().expect("an address");
    (listener, endpoint)
}

/// A running link from member 1 to member 2. Messages for these views were queued before it connected.
fn link_to(endpoint: Endpoint, views: impl Iterator<Item = u64>) -> (Links, Receiver<Request>, JoinHandle<()>) {
    let (context, requests) = context_of(1, 7);
    let (spawn, spawned) = crossbeam_channel::unbounded();
    let mut links = Links::new(context, Box::new(move |link| drop(spawn.send(link))));
    links.add(MemberId(2), endpoint);
    for view in views {
        links.send(MemberId(2), Message::StepDown { view });
    }
    let link = spawned.recv().expect("it is new");
    (links, requests, tokio::spawn(link.run()))
}

async fn accept(listener: &Listener) -> (Connection, Hello) {
    let mut connection = listener.accept().await.expect("a connection");
    let hello = connection.read_hello().await.expect("a hello");
    (connection, hello)
}

/// Accepts a link as member 2.
async fn accept_link(listener: &Listener) -> Connection {
    let (mut connection, _) = accept(listener).await;
    connection.welcome(&Welcome::Accepted { cluster: 7, member: 2 }).await.expect("written");
    connection
}

async fn next(requests: &Receiver<Request>) -> Request {
    loop {
        match requests.try_recv() {
            Ok(request) => return request,
            Err(_) => tokio::task::yield_now().await,
        }
    }
}

async fn next_view(requests: &Receiver<Request>) -> u64 {
    match next(requests).await {
        Request::Message { message: Message::StepDown { view }, from, cluster, .. } => {
            assert_eq!((from, cluster), (identity(1), ClusterId(7)));
            view
        }
        _ => panic!("not the message"),
    }
}

async fn unreachable(requests: &Receiver<Request>) -> u64 {
    match next(requests).await {
        Request::Unreachable(member, _) => member.0,
        _ => panic!("not the report"),
    }
}

#[test]
fn messages_arrive_in_order() {
    run(async {
        let (listener, endpoint) = listener().await;
        let (links, _own, _link) = link_to(endpoint, 1..=200);
        let (connection, hello) = accept(&listener).await;
        assert_eq!((hello.role, hello.sender, hello.secret, hello.cluster), (Role::Peer, 1, 11, 7));
        let (context, requests) = context_of(2, 7);
        let incoming = incoming(&context);
        tokio::spawn(async move { incoming.serve(connection, &hello).await });
        for view in 1..=200 {
            assert_eq!(next_view(&requests).await, view);
        }
        links.send(MemberId(2), Message::StepDown { view: 201 });
        assert_eq!(next_view(&requests).await, 201);
    });
}

/// The sending thread must not write a message while an earlier one is queued.
#[test]
fn messages_keep_their_order_if_the_receiver_is_slow() {
    const SMALL: u64 = 500;
    run(async {
        let (listener, endpoint) = listener().await;
        let (links, _own, _link) = link_to(endpoint, 1..=1);
        let (connection, hello) = accept(&listener).await;
        let (context, requests) = context_of(2, 7);
        let incoming = incoming(&context);
        let (begin, begun) = tokio::sync::oneshot::channel();
        tokio::spawn(async move {
            let mut connection = connection;
            connection.welcome(&Welcome::Accepted { cluster: 7, member: 2 }).await.expect("written");
            begun.await.expect("it begins");
            let from = Identity { member: MemberId(hello.sender), incarnation: Incarnation(hello.secret) };
            incoming.deliver_all(connection, from).await
        });
        for view in 2..=SMALL {
            // More than the socket buffers can hold.
            let chunk = Message::Chunk { view, viewstamp: Viewstamp::default(), offset: 0, bytes: vec![0; 64 << 10] };
            if view % 2 == 0 {
                links.send(MemberId(2), chunk);
            }
            links.send(MemberId(2), Message::StepDown { view });
            tokio::task::yield_now().await;
        }
        begin.send(()).expect("it waits");
        let mut view = 0;
        while view < SMALL {
            match next(&requests).await {
                Request::Message { message: Message::Chunk { view: next, .. }, .. } => assert_eq!(next, view + 1),
                Request::Message { message: Message::StepDown { view: next }, .. } => {
                    assert_eq!(next, view + 1);
                    view = next;
                }
                _ => panic!("not a message"),
            }
        }
    });
}

#[test]
fn a_broken_connection_is_reported_and_replaced() {
    run(async {
        let (listener, endpoint) = listener().await;
        let (links, own, _link) = link_to(endpoint, 0..0);
        drop(accept_link(&listener).await);
        assert_eq!(unreachable(&own).await, 2);
        let (connection, hello) = accept(&listener).await;
        let (context, requests) = context_of(2, 7);
        tokio::spawn(async move { incoming(&context).serve(connection, &hello).await });
        while requests.is_empty() {
            links.send(MemberId(2), Message::StepDown { view: 1 });
            tokio::task::yield_now().await;
        }
    });
}

#[test]
fn a_member_without_a_process_is_reported_at_a_limited_rate() {
    run(async {
        let (listener, endpoint) = listener().await;
        drop(listener);
        let (_links, own, _link) = link_to(endpoint, 0..0);
        let start = tokio::time::Instant::now();
        for _ in 0..3 {
            assert_eq!(unreachable(&own).await, 2);
        }
        assert!(start.elapsed() >= Duration::from_millis(200), "at most every 100 ms");
    });
}

#[test]
fn another_member_at_the_address_gets_no_messages() {
    run(async {
        let (listener, endpoint) = listener().await;
        let (_links, own, _link) = link_to(endpoint, 1..=3);
        let (mut connection, _) = accept(&listener).await;
        connection.welcome(&Welcome::Accepted { cluster: 7, member: 3 }).await.expect("written");
        assert_eq!(connection.read(&mut [0]).await.expect("a plain end"), 0);
        assert!(own.is_empty(), "mixed-up addresses do not say that a process is gone");
    });
}

#[test]
fn a_link_ends_when_its_queue_is_dropped() {
    run(async {
        let (listener, endpoint) = listener().await;
        let (links, _own, link) = link_to(endpoint, 0..0);
        let _connection = accept_link(&listener).await;
        drop(links);
        link.await.expect("no panic");
    });
}

/// A connection to member 2 as member 1, and the result of serving it.
async fn connected() -> (Connection, Receiver<Request>, Arc<Incoming>, JoinHandle<Result<(), PeerError>>) {
    let (listener, endpoint) = listener().await;
    let (context, requests) = context_of(2, 7);
    let incoming = Arc::new(incoming(&context));
    let (connection, served) = connect(&listener, &endpoint, &incoming).await;
    (connection, requests, incoming, served)
}

async fn connect(
    listener: &Listener,
    endpoint: &Endpoint,
    incoming: &Arc<Incoming>,
) -> (Connection, JoinHandle<Result<(), PeerError>>) {
    let hello = Hello { role: Role::Peer, cluster: 7, sender: 1, secret: 11 };
    let dial = wire::dial(None, endpoint, &hello, DEADLINE);
    let serving = async {
        let (connection, hello) = accept(listener).await;
        let incoming = Arc::clone(incoming);
        (tokio::spawn(async move { incoming.serve(connection, &hello).await }),)
    };
    let (dialled, (served,)) = tokio::join!(dial, serving);
    let (connection, cluster, member) = dialled.expect("welcomed");
    assert_eq!((cluster, member), (7, 2));
    (connection, served)
}

fn assert_invalid_message(result: Result<(), PeerError>) {
    let line = result.expect_err("closed").to_string();
    assert!(line.starts_with("member 1 sent an invalid message; ") && !line.contains('\n'), "{line}");
}

#[test]
fn an_invalid_message_closes_the_connection() {
    run(async {
        let after = |frame: &[u8]| [&MESSAGES_FOLLOW[..], frame].concat();
        let invalid = &[0, 0, 0, 2, 255, 255][..];
        let too_large = &[255, 255, 255, 255, 0][..];
        for frame in [invalid.to_vec(), too_large.to_vec(), after(invalid), after(too_large)] {
            let (mut connection, requests, incoming, served) = connected().await;
            connection.write_all(&frame).await.expect("written");
            assert_invalid_message(served.await.expect("no panic"));
            assert_eq!((incoming.protocol_error_count(), incoming.is_connected(identity(1))), (1, false));
            assert!(requests.is_empty(), "garbage does not say that a process is gone");
        }
    });
}

#[test]
fn a_connection_that_closes_mid_message_is_not_a_protocol_error() {
    run(async {
        for start in [&[][..], &MESSAGES_FOLLOW] {
            let (mut connection, requests, incoming, served) = connected().await;
            connection.write_all(&[start, &[0, 0, 0, 9, 1, 2]].concat()).await.expect("written");
            drop(connection);
            served.await.expect("no panic").expect("a plain end");
            assert_eq!((unreachable(&requests).await, incoming.protocol_error_count()), (1, 0));
            assert!(!incoming.is_connected(identity(1)), "or a stop would count on a process that is gone");
        }
    });
}

#[test]
fn a_member_below_the_oldest_revision_gets_no_messages_and_its_own_connection_is_refused() {
    run(async {
        let (old_listener, old_endpoint) = listener().await;
        let (listener, endpoint) = listener().await;
        let (context, _requests) = context_of(1, 7);
        let mut links = Links::new(Arc::clone(&context), Box::new(|link| drop(tokio::spawn(link.run()))));
        links.add(MemberId(2), old_endpoint);
        links.send(MemberId(2), Message::StepDown { view: 1 });

        let (mut connection, _) = accept(&old_listener).await;
        let revision = (wire::REVISION_MIN - 1).to_le_bytes();
        let welcome = [&b"PLUMERIA\x01\0\0"[..], &7_u128.to_le_bytes(), &2_u64.to_le_bytes(), &[4, 0], &revision];
        connection.write_all(&welcome.concat()).await.expect("written");
        assert_eq!(connection.read(&mut [0]).await.expect("a plain end"), 0);

        let serving = async {
            let (connection, hello) = accept(&listener).await;
            Incoming::new(context).serve(connection, &hello).await
        };
        let hello = Hello { role: Role::Peer, cluster: 7, sender: 2, secret: 22 };
        let (dialled, _) = tokio::join!(wire::dial(None, &endpoint, &hello, DEADLINE), serving);
        let refusal = dialled.expect_err("refused").to_string();
        assert!(refusal.contains("ignoring member 2") && refusal.contains("upgrade it"), "{refusal}");
    });
}

#[test]
fn the_calls_between_members_keep_their_numbers() {
    let number = |request: MemberServiceRequest| postcard::to_vec(&request).expect("it is encoded")[0];
    assert_eq!(number(MemberServiceRequest::ServingView {}), 2);
}

#[test]
fn the_member_is_reported_unreachable_when_its_newest_connection_closes() {
    run(async {
        let (listener, endpoint) = listener().await;
        let (context, requests) = context_of(2, 7);
        let incoming = Arc::new(incoming(&context));
        let (older, older_served) = connect(&listener, &endpoint, &incoming).await;
        let (newer, newer_served) = connect(&listener, &endpoint, &incoming).await;
        drop(older);
        older_served.await.expect("no panic").expect("a plain end");
        assert!(requests.is_empty());
        drop(newer);
        newer_served.await.expect("no panic").expect("a plain end");
        assert_eq!(unreachable(&requests).await, 1);
    });
}

#[test]
fn an_unknown_member_is_refused_with_a_reason() {
    let good = Hello { role: Role::Peer, cluster: 7, sender: 1, secret: 11 };
    let bad = [
        (Hello { role: Role::Client, sender: 0, ..good }, "connect to its client address"),
        (Hello { sender: 2, ..good }, "two members have the same id"),
        (Hello { sender: 4, ..good }, "does not recognize member 4"),
        (Hello { cluster: 8, ..good }, "belongs to cluster 00000000000000000000000000000007"),
    ];
    run(async move {
        for (hello, words) in bad {
            let (listener, endpoint) = listener().await;
            let (context, _requests) = context_of(2, 7);
            let incoming = incoming(&context);
            let serving = async {
                let (connection, hello) = accept(&listener).await;
                incoming.serve(connection, &hello).await
            };
            let (dialled, served) = tokio::join!(wire::dial(None, &endpoint, &hello, DEADLINE), serving);
            assert_matches!(served, Err(PeerError::Refused(reason)) if reason.contains(words));
            assert!(dialled.expect_err("refused").to_string().contains(words));
        }
    });
}
