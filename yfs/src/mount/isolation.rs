//! Ends the session of a mount that cannot use the store while other mounts can.
//!
//! Such a mount cannot store its changes, so it cannot give up its locks, yet the lock service keeps renewing its
//! lease. Ending the session loses the changes, though, and helps no other mount if the store is down for everyone. The
//! mounts therefore signal each other through a lock:
//!
//! - A mount holds that lock in shared mode while it can reach the store but has been waiting a long time for an inode.
//! - A stuck mount ends its session if the lock stays in use for [`BLOCKING_MAX`].
//!
//! Both sides use a second lock client without hooks, because the first client's hooks may all be waiting for the
//! store.
//!
//! A mount whose data is still getting through is not stuck. It holds a second lock in shared mode, which lets
//! operations on the waiting mounts continue past their timeout.

use std::time::{Duration, Instant};

use lock_client::{LockClient, LockGuard, Mode};
use tokio::time::{sleep, timeout};

use super::keeper::MountSettings;
use super::session::Session;
use crate::client::slow_traffic::SlowTraffic;
use crate::model::change::Command;

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a mount can go without progress at the store before it counts as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(3);
/// How long a stuck mount may keep other mounts waiting.
const BLOCKING_MAX: Duration = Duration::from_secs(10);
/// How long the lock can stay in use after its holder has lost the store or died. This is both the probe timeout and
/// the second client's lease, and must be well below [`BLOCKING_MAX`].
const STALE_SIGNAL_MAX: Duration = Duration::from_secs(6);

/// Resolves when this mount has blocked other mounts for too long.
pub(super) async fn blocks_others(session: &Session, settings: &MountSettings) {
    let stuck_for = || session.store.silent_for().max(session.log.stalled_for()).min(session.store.link.idle_for());
    let mut client = None;
    let mut blocks_since = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        if stuck_for() < STUCK_AFTER {
            client = None;
            blocks_since = None;
            continue;
        }
        let tried = match connected(&mut client, settings).await {
            Some(client) => client.try_acquire(lock_name(session), Mode::Exclusive).await.ok(),
            None => None,
        };
        match tried {
            Some(None) if blocks_since.get_or_insert_with(Instant::now).elapsed().min(stuck_for()) >= BLOCKING_MAX => {
                return;
            }
            Some(None) => {}
            Some(Some(_)) => blocks_since = None,
            None => (client, blocks_since) = (None, None),
        }
    }
}

/// Signals to other mounts that this one is waiting for them even though it can reach the store. Also detects when an
/// unresponsive store is back, and whether another mount is making progress on a slow link.
pub(super) async fn signal_waits(session: &Session, settings: &MountSettings, other_links: &SlowTraffic) -> ! {
    let mut client = None;
    let mut guard = None::<LockGuard>;
    loop {
        sleep(CHECK_INTERVAL).await;
        let is_blocked = is_blocked_only_by_mounts(session).await;
        if !is_blocked {
            guard = None;
            client = None;
            continue;
        }

        // Holding this lock is the signal that `blocks_others` checks on a stuck mount.
        if !guard.as_ref().is_some_and(LockGuard::is_valid) {
            guard = match connected(&mut client, settings).await {
                Some(client) => client.acquire_timeout(lock_name(session), Mode::Shared, STALE_SIGNAL_MAX).await.ok(),
                None => None,
            };
            // The client may have lost its session, so the next attempt uses a new one.
            if guard.is_none() {
                client = None;
            }
            continue;
        }

        // The second lock is in use while a mount is making progress on a slow link; see `signal_slow_link`.
        if let Some(client) = &client {
            let is_in_use = matches!(client.try_acquire(slow_lock_name(session), Mode::Exclusive).await, Ok(None));
            if is_in_use {
                other_links.on_progress();
            }
        }
    }
}

/// Whether an operation has been waiting a long time for a lock, even though the store and the bucket are responding.
///
/// This also probes an unresponsive store when no operation is waiting, because only a response resets the recorded
/// silence.
async fn is_blocked_only_by_mounts(session: &Session) -> bool {
    let needs_probe = session.has_long_waits() || !session.store.silent_for().is_zero();
    if !needs_probe {
        return false;
    }

    let probe = Command::Claim { mount: session.mount, locks: Vec::new() };
    let reaches_store = matches!(timeout(STALE_SIGNAL_MAX, session.store.execute(&probe)).await, Ok(Ok(_)));
    if !reaches_store || !session.has_long_waits() {
        return false;
    }

    // A mount running an older version is also stuck if the bucket is down, in which case it must keep its changes.
    matches!(timeout(STALE_SIGNAL_MAX, session.copies.check_bucket()).await, Ok(Ok(())))
}

/// Signals to other mounts that this one is making progress on a slow link.
pub(super) async fn signal_slow_link(session: &Session) -> ! {
    let mut guard = None::<LockGuard>;
    loop {
        sleep(CHECK_INTERVAL).await;
        let is_slow = session.store.link.is_recent();
        guard = guard.filter(|guard| is_slow && guard.is_valid());
        if is_slow && guard.is_none() {
            guard = session.locks.acquire_timeout(slow_lock_name(session), Mode::Shared, STALE_SIGNAL_MAX).await.ok();
        }
    }
}

fn slow_lock_name(session: &Session) -> String {
    format!("{}/slow", session.prefix)
}

fn lock_name(session: &Session) -> String {
    format!("{}/waiting", session.prefix)
}

async fn connected<'a>(client: &'a mut Option<LockClient>, settings: &MountSettings) -> Option<&'a LockClient> {
    if client.is_none() {
        *client = settings.lock_client().lease(STALE_SIGNAL_MAX).connect().await.ok();
    }
    client.as_ref()
}
