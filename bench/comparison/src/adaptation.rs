//! How fast a client with default settings learns which of its locks to cache.
//!
//! There are two sets of names. Each name of one set stays with one client, and the names of the
//! other set move between all clients. Each task uses a lock of each set in turn. After two periods
//! the sets change their roles for two more. The last quarter of each of these phases is measured.
//!
//! The reference is a program that knows the roles: it always caches, and calls `release()` on the
//! locks that move.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join_all;
use lock_client::{LockClient, Mode};

use crate::applications::{MOVING_NAMES, Measured, OWN_NAMES, TASKS};
use crate::results::Results;
use crate::systems::{Caching, Locker};
use crate::workload::{new_name, on_threads};

const PHASES: [&str; 2] = ["mixed", "changed"];

/// What one client saw at the end of a phase.
#[derive(Debug, Default)]
struct Seen {
    /// Latencies of the names that move.
    moving: Vec<Duration>,
    /// Acquires of the names that stay that had the same token as the previous one.
    cached: usize,
}

/// Measures the default settings and the reference.
pub(crate) fn measure(endpoints: &[String], period: Duration, results: &mut Results) -> Result<()> {
    for (system, informed) in [("plumeria-informed", true), ("plumeria", false)] {
        let connect = async || match informed {
            true => Ok(Caching::connect(endpoints).await?.0),
            false => LockClient::connect(endpoints).await,
        };
        let sets = [new_name(), new_name()];
        let of_clients = on_threads(connect, async |client: LockClient, number, began| {
            let mut seen = Vec::new();
            for (staying, periods) in [(0, 2), (1, 4)] {
                let (until, stay, moving) = (began + period * periods, &sets[staying], &sets[1 - staying]);
                let phase = Phase { client: &client, number, informed, stay, moving, from: until - period / 2, until };
                seen.push(phase.run().await?);
            }
            client.close().await?;
            Ok(seen)
        })?;
        for (at, phase) in PHASES.into_iter().enumerate() {
            let moving: Vec<Duration> = of_clients.iter().flat_map(|seen| seen[at].moving.iter().copied()).collect();
            let cached: usize = of_clients.iter().map(|seen| seen[at].cached).sum();
            results.add(&format!("{phase}_cached_percent"), system, cached as f64 * 100.0 / moving.len() as f64)?;
            Measured::new(moving, period / 2)?.add_to(results, phase, system)?;
        }
    }
    Ok(())
}

struct Phase<'a> {
    client: &'a LockClient,
    number: usize,
    informed: bool,
    /// Beginnings of the names of the two sets.
    stay: &'a str,
    moving: &'a str,
    /// Begin of the measurement.
    from: Instant,
    until: Instant,
}

impl Phase<'_> {
    async fn run(&self) -> Result<Seen> {
        let (tokens, seen) = (vec![Cell::new(0); OWN_NAMES], RefCell::default());
        try_join_all((0..TASKS).map(|_| self.task(&tokens, &seen))).await?;
        Ok(seen.into_inner())
    }

    /// `tokens` has the last token of each of the client's own names.
    async fn task(&self, tokens: &[Cell<u64>], seen: &RefCell<Seen>) -> Result<()> {
        loop {
            let own = rand::random_range(0..OWN_NAMES);
            let name = format!("{}-{}", self.stay, self.number * OWN_NAMES + own);
            let token = self.client.acquire(name, Mode::Exclusive).await?.token().0;
            let was_cached = tokens[own].replace(token) == token;
            let name = format!("{}-{}", self.moving, rand::random_range(0..MOVING_NAMES));
            let asked = Instant::now();
            let guard = self.client.acquire(name, Mode::Exclusive).await?;
            let granted = Instant::now();
            if self.informed {
                guard.release();
            } else {
                drop(guard);
            }
            if granted >= self.from {
                let mut seen = seen.borrow_mut();
                seen.moving.push(granted - asked);
                seen.cached += usize::from(was_cached);
            }
            if granted >= self.until {
                return Ok(());
            }
        }
    }
}
