//! A dial that waits for the welcome of a slow member, and so keeps its place in that member's queue (L32).
//!
//! A load balancer may lead a dial to a member that hangs, so at an address that may be a balancer's, the client soon
//! begins another one. The first dial continues, because its member may only be slow. The others are brief, so at most
//! five wait at a time.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep_until};
use wire::{DialError, Endpoint, Greetings};

use crate::core::storm::overlap_interval;
use crate::shell::connection::cluster::Cluster;
use crate::shell::connection::dial::Connected;

/// Dials until the limit. `timeout` applies to the TCP connect, and to each address of a name that has several.
pub(super) async fn dial_patiently(
    cluster: Arc<Cluster>,
    endpoint: Endpoint,
    timeout: Duration,
    limit: Duration,
) -> Result<Connected, DialError> {
    if cluster.may_be_shared(&endpoint) {
        overlap(&cluster, &endpoint, timeout, limit).await
    } else {
        attempt(&cluster, &endpoint, timeout, limit).await
    }
}

/// Begins attempts until one succeeds, none is left, or the limit is reached.
async fn overlap(
    cluster: &Cluster,
    endpoint: &Endpoint,
    timeout: Duration,
    limit: Duration,
) -> Result<Connected, DialError> {
    let mut running = FuturesUnordered::from_iter([attempt(cluster, endpoint, timeout, limit)]);
    let (mut next, end) = (Instant::now() + overlap_interval(timeout), Instant::now() + limit);
    loop {
        tokio::select! {
            biased;
            Some(result) = running.next() => if result.is_ok() || running.is_empty() || Instant::now() >= end {
                return result;
            },
            () = sleep_until(next), if next < end => {
                running.push(attempt(cluster, endpoint, timeout, 2 * timeout));
                next = Instant::now() + overlap_interval(timeout);
            }
        }
    }
}

/// Waits for a welcome up to the limit. A connect without an answer fails, because it has no place to lose.
async fn attempt(
    cluster: &Cluster,
    endpoint: &Endpoint,
    timeout: Duration,
    limit: Duration,
) -> Result<Connected, DialError> {
    let (mut greetings, began) = (Greetings::default(), Instant::now());
    greetings.age_max = limit;
    loop {
        match cluster.dial(endpoint, timeout, Some(&greetings)).await {
            Err(DialError::Timeout(_)) if began.elapsed() < limit && !greetings.is_empty() => {}
            result => return result,
        }
    }
}
