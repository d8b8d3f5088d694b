//! Shares the connection-reading thread fairly among clients.
//!
//! In each turn of the runtime, all of a client's connections together may read a limited number of bytes. Other
//! clients therefore only wait for the work that those bytes cause, even if the client has many connections or all its
//! requests are rejected. The limit never leaves the thread idle.
//!
//! A connection is charged after it reads, so a single request on an idle connection does not wait.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use tokio::io::ReadBuf;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

/// Fixed cost of each read on top of its bytes, to account for the system calls.
const READ_OVERHEAD_BYTES: usize = 128;

/// The read budget of a group of connections; see [`Connection::with_read_share`](crate::Connection::with_read_share).
#[derive(Debug)]
pub struct ReadShare {
    turn_bytes: AtomicUsize,
    /// Bytes left until the next turn. The mutex serves the connections in order.
    credit_bytes: Mutex<usize>,
}

impl ReadShare {
    /// Creates a budget of `turn_bytes` per turn of the runtime.
    pub fn new(turn_bytes: usize) -> Self {
        ReadShare { turn_bytes: turn_bytes.into(), credit_bytes: Mutex::new(turn_bytes) }
    }

    /// Changes the number of bytes per turn.
    pub fn set(&self, turn_bytes: usize) {
        self.turn_bytes.store(turn_bytes, Relaxed);
    }

    fn turn_bytes(&self) -> usize {
        self.turn_bytes.load(Relaxed).max(1)
    }

    /// Returns a task to wait for if there is not enough credit. Because it is a task, the payment completes even if
    /// its connection stops reading, and polling the connection again does not speed it up.
    fn pay(self: &Arc<Self>, bytes: usize) -> Option<JoinHandle<()>> {
        if let Ok(mut credit) = self.credit_bytes.try_lock()
            && *credit >= bytes
        {
            *credit -= bytes;
            return None;
        }
        let share = Arc::clone(self);
        Some(tokio::spawn(async move {
            let mut credit = share.credit_bytes.lock().await;
            while *credit < bytes {
                tokio::task::yield_now().await;
                *credit = credit.saturating_add(share.turn_bytes());
            }
            *credit -= bytes;
        }))
    }
}

/// One connection in a group.
#[derive(Debug)]
pub(crate) struct SharedReader {
    share: Arc<ReadShare>,
    payment: Option<JoinHandle<()>>,
}

impl SharedReader {
    pub(crate) fn new(share: Arc<ReadShare>) -> Self {
        SharedReader { share, payment: None }
    }

    /// Reads at most one turn's worth of bytes, once the previous read is paid for.
    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
        read: impl FnOnce(&mut Context<'_>, &mut ReadBuf<'_>) -> Poll<io::Result<()>>,
    ) -> Poll<io::Result<()>> {
        if let Some(payment) = &mut self.payment {
            // An error means that the runtime is shutting down.
            drop(ready!(Pin::new(payment).poll(cx)));
            self.payment = None;
        }
        let mut part = ReadBuf::new(buf.initialize_unfilled_to(buf.remaining().min(self.share.turn_bytes())));
        ready!(read(cx, &mut part))?;
        let bytes = part.filled().len();
        buf.advance(bytes);
        self.payment = self.share.pay(bytes + READ_OVERHEAD_BYTES);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncRead;

    use super::*;

    /// Starts connections that always have data. Returns the number of bytes that each has read.
    fn flood(connections: usize) -> Vec<Arc<AtomicUsize>> {
        let share = Arc::new(ReadShare::new(1024));
        let counts: Vec<Arc<AtomicUsize>> = (0..connections).map(|_| Arc::default()).collect();
        for count in &counts {
            let count = Arc::clone(count);
            let mut reader = SharedReader::new(Arc::clone(&share));
            tokio::spawn(std::future::poll_fn(move |cx| -> Poll<()> {
                loop {
                    let mut bytes = [0; 4096];
                    let mut buf = ReadBuf::new(&mut bytes);
                    let mut source = tokio::io::repeat(1);
                    ready!(reader.poll_read(cx, &mut buf, |cx, buf| Pin::new(&mut source).poll_read(cx, buf)))
                        .expect("read");
                    count.fetch_add(buf.filled().len(), Relaxed);
                }
            }));
        }
        counts
    }

    #[tokio::test]
    async fn a_client_with_many_connections_reads_as_much_as_a_client_with_one() {
        let one = flood(1);
        let many = flood(20);
        while one[0].load(Relaxed) < 1_000_000 {
            tokio::task::yield_now().await;
        }
        let each: Vec<usize> = many.iter().map(|count| count.load(Relaxed)).collect();
        assert!(each.iter().all(|bytes| (45_000..55_000).contains(bytes)), "{each:?}");
    }
}
