//! Copies another member's database, when this member has fallen behind the log or has lost its own database.
//!
//! The first round copies one checkpoint. Each further round copies the rows that have changed in the meantime, so the
//! rounds get shorter. The copy is only offered to the replica between rounds, when it holds the state as of a single
//! op (Y7). Until then, the member keeps its old state and its vote.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rsm::{Handle, MemberId, NodeSettings};
use tokio::time::sleep;
use wire::{Endpoint, Tls};

use super::database::{self, Database};
use super::disk::{COPY_FILE, Files, OpenDatabase};
use super::readers::READER_IDLE_MAX;
use crate::client::member::Member;
use crate::client::reader::Reader;
use crate::model::service::Marker;

/// Interval between checks of what the replica needs.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Delay before retrying if no member could be copied from.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// A round that takes longer than this is followed by another, as long as the rounds keep getting shorter.
const SHORT_ROUND: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct CatchUp {
    files: Arc<Files>,
    own_id: MemberId,
    /// The other members in the configuration.
    configured: Vec<Endpoint>,
    tls: Option<Tls>,
    /// Set when the replica has started.
    pub(super) handle: OnceLock<Handle>,
    copied_bytes: Mutex<u64>,
}

impl CatchUp {
    pub(super) fn new(files: Arc<Files>, settings: &NodeSettings) -> Self {
        let others = settings.members.iter().filter(|(member, ..)| *member != settings.member);
        let configured = others.map(|(_, endpoint, _)| endpoint.clone()).collect();
        let own = settings.member;
        let tls = settings.tls.clone();
        CatchUp { files, own_id: own, configured, tls, handle: OnceLock::new(), copied_bytes: Mutex::default() }
    }

    /// `None` if the member needs no copy.
    pub(super) fn copied_bytes(&self) -> Option<u64> {
        self.files.wanted_marker().map(|_| *self.copied_bytes.lock())
    }

    pub(super) async fn run(self: Arc<Self>) {
        loop {
            sleep(POLL_INTERVAL).await;
            let Some(marker) = self.files.wanted_marker() else { continue };
            let mut is_copied = false;
            for source in self.sources() {
                let copied = self.copy_from(&source, marker).await;
                drop(self.files.set_copy(None));
                if let Err(error) = database::remove(&self.files.path(COPY_FILE)) {
                    tracing::warn!(%error, "cannot remove a temporary copy of the database; check the disk");
                }
                is_copied = copied
                    .inspect_err(|line| tracing::warn!("cannot copy the database from {source} ({line}); retrying"))
                    .is_ok();
                if is_copied {
                    break;
                }
            }
            if !is_copied {
                sleep(RETRY_PAUSE).await;
            }
            self.files.forget_wanted();
        }
    }

    /// The other members, with the primary last because it is the busiest.
    fn sources(&self) -> Vec<Endpoint> {
        let Some(view) = self.handle.get().and_then(|handle| handle.status().view.clone()) else {
            return self.configured.clone();
        };
        let mut others: Vec<_> = view.slots.iter().filter(|slot| slot.member != self.own_id).collect();
        others.sort_by_key(|slot| slot.member == view.primary);
        others.iter().filter_map(|slot| slot.address.parse().ok()).collect()
    }

    async fn copy_from(&self, source: &Endpoint, marker: Marker) -> Result<(), String> {
        let member = Member::dial(source, self.tls.as_ref(), DIAL_TIMEOUT).await.map_err(|error| error.to_string())?;
        let reader = Reader::of_checkpoints(member, marker).await?;
        tracing::warn!(
            "copying the database from {source}, because this member is too far behind to catch up from the log"
        );
        *self.copied_bytes.lock() = 0;
        let copied = self.copy_rounds(&reader).await;
        reader.end().await;
        copied.inspect(|()| tracing::warn!(bytes = *self.copied_bytes.lock(), "finished copying the database"))
    }

    /// Copies rounds into a new database and offers it to the replica, until the replica no longer needs a copy. Fails
    /// if the copy goes unused and the source has no newer state.
    async fn copy_rounds(&self, reader: &Reader) -> Result<(), String> {
        let path = self.files.path(COPY_FILE);
        let problem = |error| format!("cannot write {}: {error}", path.display());
        let database = Database::create(&path).map_err(problem)?;
        let mut last_long_round = Duration::MAX;
        let mut last_op = 0;
        let mut advanced_at = Instant::now();
        loop {
            let began = Instant::now();
            reader.copy_to(&database, |bytes| *self.copied_bytes.lock() += bytes).await?;

            // After a long round, the source is far ahead again. Another round only helps if they keep getting shorter.
            let round = began.elapsed();
            if round > SHORT_ROUND {
                let is_shorter = round < last_long_round;
                last_long_round = round;
                if is_shorter {
                    continue;
                }
            }

            let copy = OpenDatabase::new(database.clone()).map_err(problem)?;
            if copy.marker.op > last_op {
                advanced_at = Instant::now();
            }
            last_op = copy.marker.op;

            let is_finished = self.offer(copy, advanced_at).await?;
            if is_finished {
                return Ok(());
            }
        }
    }

    /// Offers a copy to the replica, and waits. Returns `true` once the replica no longer needs a copy, or `false`
    /// after withdrawing a copy that is too old. `advanced_at` is when a round last brought a newer op.
    async fn offer(&self, copy: OpenDatabase, advanced_at: Instant) -> Result<bool, String> {
        let copied = copy.marker;
        self.files.set_copy(Some(copy));
        loop {
            sleep(POLL_INTERVAL).await;
            let is_late = advanced_at.elapsed() > READER_IDLE_MAX / 2;
            let Some(wanted) = self.files.wanted_marker() else { return Ok(true) };
            if is_late {
                return Err("timed out waiting for this member to load the copied database".into());
            }

            if !copied.includes(wanted) {
                // Once the replica has taken a copy, it is the replica's database, and we must not add more rows.
                let is_withdrawn = self.files.set_copy(None).is_some();
                if is_withdrawn {
                    return Ok(false);
                }
            }
        }
    }
}
