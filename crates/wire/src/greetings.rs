//! Keeps a client's place in the queue of a slow member.
//!
//! A member welcomes connections in the order of their arrival. If clients connected again after each
//! timeout, a member with a long queue would welcome only connections that their clients have closed.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::dial::{DialError, Dialled};

/// The next round trip on a connection that has no welcome yet.
pub(crate) type RoundTrip = BoxFuture<'static, Result<Progress, DialError>>;

pub(crate) enum Progress {
    Next(RoundTrip),
    Done(Box<Dialled>),
}

/// TCP connections whose dial has timed out or was dropped before the welcome, at most one per address.
/// The next [`dial_resuming`](crate::dial_resuming) continues with them. Clones share the connections,
/// and dropping the last clone closes them.
#[derive(Clone, Default)]
pub struct Greetings {
    /// Each with the time of its connect.
    unfinished: Arc<Mutex<BTreeMap<SocketAddr, (Instant, RoundTrip)>>>,
    /// A connection of this age is replaced, because it may be broken.
    pub age_max: Duration,
}

impl fmt::Debug for Greetings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.lock().keys()).finish()
    }
}

impl Greetings {
    /// Closes the connections for which no dial waits.
    pub fn clear(&self) {
        self.lock().clear();
    }

    /// Whether there is no connection to continue with.
    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    pub(crate) fn resume(&self, address: SocketAddr) -> Option<Greeting<'_>> {
        let mut unfinished = self.lock();
        unfinished.retain(|other, (began, _)| *other != address || began.elapsed() < self.age_max);
        let (began, next) = unfinished.remove(&address)?;
        Some(Greeting { next: Some(next), began, is_resumed: true, place: Some((self, address)) })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, (Instant, RoundTrip)>> {
        self.unfinished.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The round trips from the connect to the welcome.
pub(crate) struct Greeting<'a> {
    next: Option<RoundTrip>,
    began: Instant,
    /// Whether the round trips run in a task.
    is_resumed: bool,
    /// Where the drop stores an unfinished greeting.
    place: Option<(&'a Greetings, SocketAddr)>,
}

impl<'a> Greeting<'a> {
    pub(crate) fn new(first: RoundTrip, place: Option<(&'a Greetings, SocketAddr)>) -> Self {
        Greeting { next: Some(first), began: Instant::now(), is_resumed: false, place }
    }

    /// `limit` applies to each round trip.
    pub(crate) async fn finish(mut self, limit: Duration) -> Result<Dialled, DialError> {
        while let Some(next) = &mut self.next {
            let Ok(progress) = timeout(limit, next).await else { break };
            self.next = None;
            match progress? {
                Progress::Next(next) => self.next = Some(next),
                Progress::Done(dialled) => return Ok(*dialled),
            }
        }
        Err(DialError::Timeout(limit))
    }
}

impl Drop for Greeting<'_> {
    fn drop(&mut self) {
        if let (Some(next), Some((greetings, address))) = (self.next.take(), self.place) {
            greetings.lock().insert(address, (self.began, if self.is_resumed { next } else { in_background(next) }));
        }
    }
}

/// Makes the remaining round trips in a task, which ends when the result is dropped. A member that begins a handshake
/// waits only briefly for the client's answer.
fn in_background(mut next: RoundTrip) -> RoundTrip {
    let Ok(runtime) = tokio::runtime::Handle::try_current() else { return next };
    let rest = async move {
        loop {
            match next.await? {
                Progress::Next(further) => next = further,
                done => return Ok(done),
            }
        }
    };
    let mut task = JoinSet::new();
    task.spawn_on(rest, &runtime);
    Box::pin(async move {
        let ended = task.join_next().await.and_then(Result::ok);
        ended.unwrap_or_else(|| Err(io::Error::other("the dial was cancelled").into()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Endpoint, Hello, Listener, Role, Welcome, dial_resuming};

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn a_dial_continues_on_the_earlier_connection_unless_that_is_too_old_or_closed() {
        for (age_max, stays_open, expected) in [(LONG, true, 1), (Duration::ZERO, true, 2), (LONG, false, 2)] {
            let listener = Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("a free port");
            let endpoint: Endpoint = listener.address().expect("it has one").to_string().parse().expect("an address");
            let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
            let greetings = Greetings { age_max, ..Greetings::default() };
            let dial = |limit| dial_resuming(None, &endpoint, &hello, limit, Some(&greetings));
            let accept = || async {
                let mut connection = listener.accept().await.expect("a connection");
                connection.read_hello().await.expect("a hello");
                connection
            };
            let mut first = tokio::select! {
                _ = dial(LONG) => panic!("the dial has ended without a welcome"),
                first = accept() => first,
            };
            if expected == 1 {
                assert!(matches!(dial(Duration::from_millis(1)).await, Err(DialError::Timeout(_))));
            }
            if stays_open {
                first.welcome(&Welcome::Accepted { cluster: 7, member: 1 }).await.expect("written");
            } else {
                drop(first);
            }
            let second = async {
                let mut second = accept().await;
                second.welcome(&Welcome::Accepted { cluster: 7, member: 2 }).await.expect("written");
                std::future::pending::<()>().await;
            };
            tokio::select! {
                dialled = dial(LONG) => assert_eq!(dialled.expect("a welcome").2, expected),
                () = second => {}
            }
        }
    }
}
