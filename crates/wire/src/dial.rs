//! Dialling a member, up to and including the hello exchange.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::net::{TcpStream, UnixStream};

use crate::balancer::{BALANCER_FULL_HINT, NO_TERMINATION, PASS_THROUGH};
use crate::connection::Socket;
use crate::hello::Offer;
use crate::resolver::{self, DialOrder, Resolver};
use crate::tls::{Expected, Tls};
use crate::{Connection, Endpoint, Hello, HelloError, REVISION_MIN, Role, Welcome, handshake, readable};

/// Resolving a known host may take a dial's timeout divided by this number, on top of the timeout itself. The allowance
/// is short because a client must be able to dial every member within its lease.
const LOOKUP_TIMEOUT_DIVISOR: u32 = 4;
/// Interval between additional connection attempts, since the system backs off its own retries.
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Why a dial failed.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// Nothing is listening at the address, or the connection broke.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The TLS handshake failed: one side rejected a certificate or does not speak TLS.
    #[error("{0}")]
    Tls(String),
    /// The connection closed during the TLS handshake, which does not necessarily mean that the settings are wrong.
    #[error("{0}")]
    HandshakeEnded(String),
    /// The peer's first frame was invalid.
    #[error("{0}")]
    Hello(#[from] HelloError),
    /// The peer rejected the connection with this reason.
    #[error("refused: {0}")]
    Refused(String),
    /// The member's revision is below [`REVISION_MIN`].
    #[error(
        "the member runs a version older than 0.2.0 (protocol revision {revision}, but {REVISION_MIN} is required); \
         upgrade the cluster to 0.2.0 first"
    )]
    Outdated {
        /// The member's cluster id, or 0 if it has none yet.
        cluster: u128,
        /// Id of the member.
        member: u64,
        /// Revision of the member.
        revision: u32,
    },
    /// One of the dial's round trips took longer than the caller's timeout.
    #[error("no response within {}", readable(*.0))]
    Timeout(Duration),
}

impl DialError {
    /// Returns whether the system immediately reported that nothing is listening, which means that the member is
    /// stopped rather than just slow.
    pub fn is_connection_refused(&self) -> bool {
        matches!(self, DialError::Io(error) if matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound))
    }

    /// Returns whether the dial was made without TLS to a peer that requires it.
    pub fn wants_tls(&self) -> bool {
        matches!(self, DialError::Hello(HelloError::SpeaksTls))
    }
}

/// Connects, sends the hello, and waits for the welcome. Returns the connection with the listener's cluster and member
/// id. With TLS, the peer must be the expected member.
///
/// `timeout` applies separately to each round trip: the connect, the TLS handshake and the hello. A silent server
/// therefore costs one `timeout`, and a dial succeeds over any link with a shorter round trip. If the host has several
/// addresses, they are dialled in turn until one answers the hello.
///
/// Name resolution has its own time limit, because a resolver whose first name server is down often takes longer than
/// `timeout`. If the host's address is known from an earlier lookup, a new lookup gets a quarter of `timeout` before
/// the known address is dialled.
///
/// # Errors
/// See [`DialError`].
pub async fn dial(
    tls: Option<(&Tls, Expected)>,
    endpoint: &Endpoint,
    hello: &Hello,
    timeout: Duration,
) -> Result<(Connection, u128, u64), DialError> {
    Dial { tls, hello, first_frames: &Vec::new, timeout, handshake_limit: None }
        .dial_endpoint(resolver::of_this_process(), endpoint)
        .await
}

/// Like [`dial`], but once connected, waits up to `limit` for the welcome, so that it keeps its place in a slow
/// member's queue. If the host has several addresses, the next one is dialled after `timeout`, in parallel with the
/// earlier ones.
///
/// Each hello is followed by the bytes that `first_frames` returns at that moment, which saves a round trip.
///
/// # Errors
/// See [`DialError`].
pub async fn dial_with_handshake_limit(
    tls: Option<(&Tls, Expected)>,
    endpoint: &Endpoint,
    hello: &Hello,
    first_frames: &(dyn Fn() -> Vec<u8> + Sync),
    timeout: Duration,
    limit: Duration,
) -> Result<(Connection, u128, u64), DialError> {
    Dial { tls, hello, first_frames, timeout, handshake_limit: Some(limit) }
        .dial_endpoint(resolver::of_this_process(), endpoint)
        .await
}

/// Connects to the first of the endpoint's addresses that accepts, without sending anything.
pub(crate) async fn dial_plain(endpoint: &Endpoint, timeout: Duration) -> Result<Connection, DialError> {
    let socket = async {
        match endpoint {
            Endpoint::Unix(path) => Ok(Socket::Unix(UnixStream::connect(path).await?)),
            Endpoint::Tcp(name) => {
                let hosts = resolver::of_this_process();
                let mut addresses = hosts.find(name, timeout / LOOKUP_TIMEOUT_DIVISOR).await?;
                // The link to that member has already found the address that answers.
                hosts.sort_for_dialling(name, &mut addresses, DialOrder::Same);
                Ok(Socket::tcp(TcpStream::connect(&addresses[..]).await?)?)
            }
        }
    };
    tokio::time::timeout(timeout, socket).await.unwrap_or(Err(DialError::Timeout(timeout))).map(Connection::plain)
}

/// A connection, with the listener's cluster and member id.
type Dialled = (Connection, u128, u64);

/// The arguments of a dial, except its target.
struct Dial<'a> {
    tls: Option<(&'a Tls, Expected)>,
    hello: &'a Hello,
    first_frames: &'a (dyn Fn() -> Vec<u8> + Sync),
    timeout: Duration,
    /// Time limit from the connect to the welcome. If unset, each of these round trips gets `timeout`.
    handshake_limit: Option<Duration>,
}

impl Dial<'_> {
    async fn dial_endpoint(&self, hosts: &Resolver, endpoint: &Endpoint) -> Result<Dialled, DialError> {
        match endpoint {
            Endpoint::Tcp(name) => self.dial_host(hosts, name).await,
            Endpoint::Unix(path) => {
                let socket = Socket::Unix(self.with_timeout(UnixStream::connect(path)).await??);
                self.greet(socket).await
            }
        }
    }

    /// Dials the addresses of `HOST:PORT` until one answers the hello.
    async fn dial_host(&self, hosts: &Resolver, name: &str) -> Result<Dialled, DialError> {
        let mut addresses = hosts.find(name, self.timeout / LOOKUP_TIMEOUT_DIVISOR).await?;
        // The name may resolve to all members, and a client may be searching for the primary.
        hosts.sort_for_dialling(
            name,
            &mut addresses,
            if self.hello.role == Role::Client { DialOrder::Next } else { DialOrder::Same },
        );
        let mut failures = Vec::new();
        let mut waiting = addresses.into_iter();
        let mut running = FuturesUnordered::new();
        loop {
            let newest = waiting.next();
            running.extend(newest.map(|address| async move { (address, self.dial_address(address).await) }));
            let ended = match newest {
                // A hung member must not keep us from trying the other addresses.
                Some(newest) if self.handshake_limit.is_some() && waiting.len() > 0 => {
                    let Ok(ended) = self.with_timeout(running.next()).await else {
                        hosts.on_failure(name, newest);
                        continue;
                    };
                    ended
                }
                _ => running.next().await,
            };
            let Some((address, result)) = ended else { break };
            match result {
                // Only a member sends a refusal, so this is the right address.
                answer @ (Ok(_) | Err(DialError::Refused(_))) => {
                    hosts.on_answer(name, address);
                    return answer;
                }
                Err(error) => {
                    hosts.on_failure(name, address);
                    failures.push(error);
                }
            }
        }
        let failure = failures.into_iter().max_by_key(error_rank);
        Err(failure.unwrap_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidInput,
                "the host name does not resolve to any \
                 address",
            )
            .into()
        }))
    }

    async fn dial_address(&self, address: SocketAddr) -> Result<Dialled, DialError> {
        self.greet(Socket::tcp(self.with_timeout(connect(address)).await??)?).await
    }

    /// Performs the TLS handshake and exchanges the first frames.
    async fn greet(&self, socket: Socket) -> Result<Dialled, DialError> {
        let Some(limit) = self.handshake_limit else {
            let connection = self.with_timeout(self.secure(socket)).await??;
            return self.with_timeout(exchange_hello(connection, *self.hello, (self.first_frames)())).await?;
        };
        let both = async { exchange_hello(self.secure(socket).await?, *self.hello, (self.first_frames)()).await };
        tokio::time::timeout(limit, Box::pin(both)).await.map_err(|_| DialError::Timeout(limit))?
    }

    async fn secure(&self, socket: Socket) -> Result<Connection, DialError> {
        let Some((tls, expected)) = self.tls else { return Ok(Connection::plain(socket)) };
        Ok(Connection::secure(Box::pin(handshake::connect(tls, expected, self.hello.wanted(), socket)).await?))
    }

    /// Applies the timeout to one round trip.
    async fn with_timeout<T>(&self, work: impl Future<Output = T>) -> Result<T, DialError> {
        tokio::time::timeout(self.timeout, work).await.map_err(|_| DialError::Timeout(self.timeout))
    }
}

async fn exchange_hello(mut connection: Connection, hello: Hello, first_frames: Vec<u8>) -> Result<Dialled, DialError> {
    let has_tls = connection.has_tls();
    let frames = async {
        hello.write(&mut connection, &first_frames).await?;
        Welcome::read(&mut connection).await
    };
    match frames.await.map_err(|error| hello_error(error, hello.role, has_tls))? {
        (Welcome::Accepted { cluster, member }, Offer { revision, .. }) if revision < REVISION_MIN => {
            Err(DialError::Outdated { cluster, member, revision })
        }
        (Welcome::Accepted { cluster, member }, offer) => {
            connection.set_offer(offer);
            Ok((connection, cluster, member))
        }
        (Welcome::Refused(reason), _) => Err(DialError::Refused(reason)),
    }
}

/// Connects, keeping the first attempt open indefinitely and starting a new one every [`CONNECT_RETRY_INTERVAL`]. This
/// way, a long timeout does not delay connecting to a host that comes back.
async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let later = async {
        tokio::time::sleep(CONNECT_RETRY_INTERVAL).await;
        loop {
            if let Ok(connected) = tokio::time::timeout(CONNECT_RETRY_INTERVAL, TcpStream::connect(address)).await {
                return connected;
            }
        }
    };
    tokio::select! {
        connected = TcpStream::connect(address) => connected,
        connected = later => connected,
    }
}

/// Ranks how much one address's error says about the host. An unroutable address says the least, since `localhost` may
/// have one for IPv6. We only report that nothing is listening if all other addresses agree.
fn error_rank(error: &DialError) -> u8 {
    use io::ErrorKind::{AddrNotAvailable, NetworkUnreachable};
    match error {
        DialError::Io(error) if matches!(error.kind(), AddrNotAvailable | NetworkUnreachable) => 0,
        error if error.is_connection_refused() => 1,
        DialError::Io(_) => 2,
        DialError::Timeout(_) => 3,
        DialError::Tls(_)
        | DialError::HandshakeEnded(_)
        | DialError::Hello(_)
        | DialError::Refused(_)
        | DialError::Outdated { .. } => 4,
    }
}

/// In TLS 1.3, the dialling side only learns on its first read that its certificate was rejected.
fn hello_error(error: HelloError, role: Role, has_tls: bool) -> DialError {
    // Only a client can be behind a load balancer.
    let is_client = role != Role::Peer;
    match &error {
        HelloError::Io(io) => match handshake::tls_reason(io) {
            Some(reason) => DialError::Tls(reason),
            None if is_client => {
                // If the TLS handshake completed, the balancer evidently had room.
                let causes = if has_tls {
                    format!("the member may be stopping; {PASS_THROUGH}")
                } else {
                    format!("the member may be stopping, or {BALANCER_FULL_HINT}")
                };
                HelloError::Io(io::Error::new(io.kind(), causes)).into()
            }
            None => DialError::Hello(error),
        },
        HelloError::SpeaksTls if is_client && has_tls => {
            DialError::Tls(format!("the member received unencrypted data; {NO_TERMINATION}"))
        }
        _ => DialError::Hello(error),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::Listener;
    use crate::resolver::tests::NameServer;

    const NAME: &str = "locks.example:80";
    const TIMEOUT: Duration = Duration::from_millis(800);

    async fn welcome_all(listener: Listener, member: u64) {
        loop {
            let mut connection = listener.accept().await.expect("a connection");
            connection.read_hello().await.expect("a hello");
            connection.welcome(&Welcome::Accepted { cluster: 7, member }).await.expect("written");
        }
    }

    /// Starts a member that welcomes every caller.
    async fn member(id: u64) -> SocketAddr {
        let listener = Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("a free port");
        let address = listener.address().expect("it has one");
        tokio::spawn(welcome_all(listener, id));
        address
    }

    /// Mimics a stopped process: the system accepts its connections, but nothing answers.
    fn unresponsive_listener() -> (std::net::TcpListener, SocketAddr) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it has one");
        (listener, address)
    }

    /// Mimics a host that ignores connection requests, by filling its accept queue.
    async fn saturated_listener() -> (tokio::net::TcpListener, Vec<TcpStream>, SocketAddr) {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind("127.0.0.1:0".parse().expect("an address")).expect("a free port");
        let listener = socket.listen(1).expect("it listens");
        let address = listener.local_addr().expect("it has one");
        let mut waiting = Vec::new();
        while let Ok(stream) = tokio::time::timeout(TIMEOUT / 4, TcpStream::connect(address)).await {
            waiting.push(stream.expect("accepted"));
        }
        (listener, waiting, address)
    }

    /// An address at which nothing is listening.
    fn closed_port() -> (tokio::net::TcpSocket, SocketAddr) {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind("127.0.0.1:0".parse().expect("an address")).expect("a free port");
        let address = socket.local_addr().expect("it has one");
        (socket, address)
    }

    fn resolving_to(addresses: &[SocketAddr]) -> Resolver {
        let addresses = addresses.to_vec();
        Resolver::new(move |_| Ok(addresses.clone()))
    }

    /// Returns the id of the member that answers at a host name.
    async fn answering_member(hosts: &Resolver, role: Role) -> Result<u64, DialError> {
        let hello = Hello { role, cluster: 0, sender: 0, secret: 0 };
        let dialled =
            Dial { tls: None, hello: &hello, first_frames: &Vec::new, timeout: TIMEOUT, handshake_limit: None }
                .dial_host(hosts, NAME)
                .await;
        dialled.map(|(_, _, member)| member)
    }

    #[tokio::test]
    async fn a_known_host_can_be_dialled_while_the_name_server_is_silent() {
        let server = NameServer::start();
        let address = member(2).await;
        server.answers(Ok(address));
        for _ in 0..3 {
            let dialled = tokio::time::timeout(4 * TIMEOUT, answering_member(&server.resolver, Role::Client)).await;
            assert_eq!(dialled.expect("without waiting for the name server").expect("welcomed"), 2);
            server.resolver.on_failure(NAME, address);
        }
    }

    #[tokio::test]
    async fn a_silent_address_does_not_hide_the_next() {
        let (_listener, _waiting, silent) = saturated_listener().await;
        let hosts = resolving_to(&[silent, member(2).await]);
        assert_eq!(answering_member(&hosts, Role::Client).await.expect("welcomed"), 2);
    }

    #[tokio::test]
    async fn a_stopped_member_does_not_hide_others_at_the_same_name_and_is_then_dialled_last() {
        let (listener, stopped) = unresponsive_listener();
        let hosts = resolving_to(&[stopped, member(2).await, member(3).await]);
        for expected in [2, 3, 2, 3] {
            assert_eq!(answering_member(&hosts, Role::Client).await.expect("welcomed"), expected);
        }
        listener.set_nonblocking(true).expect("an option");
        assert_eq!(listener.incoming().take_while(Result::is_ok).count(), 1, "dials of the stopped member");
    }

    #[tokio::test]
    async fn a_patient_dial_waits_for_a_slow_member_while_it_tries_the_next_address() {
        let bind = async || Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("a free port");
        let slow = bind().await;
        let mute = bind().await;
        let hosts = resolving_to(&[&slow, &mute].map(|listener| listener.address().expect("it has one")));
        let hello = Hello::wanting(0, []);
        let dial = Dial {
            tls: None,
            hello: &hello,
            first_frames: &Vec::new,
            timeout: TIMEOUT,
            handshake_limit: Some(100 * TIMEOUT),
        };
        let members = async {
            let _unanswered = mute.accept().await.expect("the second dial");
            welcome_all(slow, 1).await;
        };
        tokio::select! {
            dialled = dial.dial_host(&hosts, NAME) => assert_eq!(dialled.expect("welcomed").2, 1),
            () = members => panic!("the members have stopped"),
        }
    }

    #[tokio::test]
    async fn a_client_rotates_through_a_names_addresses_but_a_member_keeps_the_one_that_answered() {
        let hosts = resolving_to(&[member(1).await, member(2).await, member(3).await]);
        for expected in [1, 2, 3, 1] {
            assert_eq!(answering_member(&hosts, Role::Client).await.expect("welcomed"), expected);
            assert_eq!(answering_member(&hosts, Role::Peer).await.expect("welcomed"), expected);
        }
    }

    #[tokio::test]
    async fn a_member_below_the_oldest_revision_is_rejected_with_upgrade_instructions() {
        for (revision, ending) in [(0, &[0, 0][..]), (10, &[4, 0, 10, 0, 0, 0])] {
            for role in [Role::Client, Role::Peer] {
                let listener = Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("a free port");
                let hosts = resolving_to(&[listener.address().expect("it has one")]);
                let old_member = async {
                    let mut connection = listener.accept().await.expect("a connection");
                    connection.read_hello().await.expect("a hello");
                    let welcome = [&b"PLUMERIA\x01\0\0"[..], &7_u128.to_le_bytes(), &2_u64.to_le_bytes(), ending];
                    connection.write_all(&welcome.concat()).await.expect("written");
                };
                let error = tokio::join!(answering_member(&hosts, role), old_member).0.expect_err("too old");
                assert_matches!(error, DialError::Outdated { cluster: 7, member: 2, revision: it } if it == revision);
                assert!(error.to_string().contains("upgrade the cluster to 0.2.0 first"), "{error}");
            }
        }
    }

    #[tokio::test]
    async fn a_client_whose_connection_is_closed_unanswered_learns_that_a_balancer_may_be_full() {
        let balancer = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let hosts = resolving_to(&[balancer.local_addr().expect("it has one")]);
        let (dialled, ()) =
            tokio::join!(answering_member(&hosts, Role::Client), async { drop(balancer.accept().await) });
        let line = dialled.expect_err("closed").to_string();
        assert!(line.contains(BALANCER_FULL_HINT) && !line.contains("TLS"), "{line}");
    }

    #[tokio::test]
    async fn a_process_counts_as_gone_only_if_it_listens_at_none_of_its_addresses() {
        let (_listener, stopped) = unresponsive_listener();
        let (_first, first) = closed_port();
        let (_second, second) = closed_port();
        for (addresses, is_gone) in [([stopped, first], false), ([first, stopped], false), ([first, second], true)] {
            let error = answering_member(&resolving_to(&addresses), Role::Peer).await.expect_err("no member answers");
            assert_eq!(error.is_connection_refused(), is_gone, "{error}");
        }
    }
}
