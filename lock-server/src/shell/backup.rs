//! Backups: a snapshot of the state that a client fetches part by part.
//!
//! The snapshot captures the state after one committed op and never changes, so its parts stay consistent while the
//! member keeps serving. A member holds one such snapshot at a time, and drops it when the last part is fetched, the
//! connection that began the backup closes, or the client is silent for [`IDLE_MAX`].

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lock_protocol::{BACKUP_PART_MAX_BYTES, BackupAnswer, BackupError, BackupHeader, BackupRequest, Refusal};
use parking_lot::Mutex;
use rsm::{Handle, SnapshotImage, View};
use tokio::time::Instant;

/// Maximum pause between a client's requests. After that, another client may start a backup.
const IDLE_MAX: Duration = Duration::from_secs(20);
/// Interval between checks of whether the member's state is up to date.
const AGE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Backups {
    handle: Handle,
    /// Name of the cluster.
    name: String,
    current: Mutex<Backup>,
    /// When the state was last up to date, in µs since 1970. 0 if it has not been since startup.
    up_to_date_us: Arc<AtomicU64>,
}

#[derive(Default)]
enum Backup {
    #[default]
    None,
    /// The snapshot is being taken.
    Starting,
    Held {
        op: u64,
        image: Arc<SnapshotImage>,
        connection: Weak<()>,
        /// Time of the last request.
        used_at: Instant,
    },
}

/// Frees the backup slot if the snapshot could not be taken.
struct SlotGuard<'a>(&'a Backups);

impl Drop for SlotGuard<'_> {
    fn drop(&mut self) {
        let mut current = self.0.current.lock();
        if matches!(*current, Backup::Starting) {
            *current = Backup::None;
        }
    }
}

impl Backups {
    pub(crate) fn new(handle: Handle, name: String) -> Self {
        Backups { handle, name, current: Mutex::default(), up_to_date_us: Arc::default() }
    }

    /// Returns the task that lets a backup report its age after the member has lost its majority.
    pub(crate) fn track_age(&self) -> impl Future<Output = ()> + use<> {
        let handle = self.handle.clone();
        let up_to_date_us = Arc::clone(&self.up_to_date_us);
        async move {
            loop {
                last_up_to_date_us(&handle, &up_to_date_us);
                tokio::time::sleep(AGE_INTERVAL).await;
            }
        }
    }

    /// Answers a request. When the client's connection closes, `connection` loses its last strong
    /// reference.
    pub(crate) async fn answer(
        self: &Arc<Self>,
        request: BackupRequest,
        connection: Weak<()>,
    ) -> Result<BackupAnswer, Refusal> {
        match request {
            BackupRequest::Begin => self.begin(connection).await.map(BackupAnswer::Begun),
            BackupRequest::Part { op, offset } => self.part(op, offset).map(BackupAnswer::Part),
        }
    }

    /// Encodes this member's view for a backup file, as in the control record. It is empty before the first view.
    pub(crate) fn view(&self) -> Vec<u8> {
        let status = self.handle.status();
        status.view.as_ref().and_then(|view| postcard::to_vec(view).ok()).unwrap_or_default()
    }

    async fn begin(self: &Arc<Self>, connection: Weak<()>) -> Result<BackupHeader, Refusal> {
        {
            let mut current = self.current.lock();
            if !current.is_free() {
                return Err(Refusal::Busy(
                    "another client is already saving a backup from this member; try again later".into(),
                ));
            }
            *current = Backup::Starting;
        }
        let place = SlotGuard(self);
        let taken_us = last_up_to_date_us(&self.handle, &self.up_to_date_us);
        let image = self.handle.snapshot().await;
        let image = image.ok_or_else(|| {
            Refusal::Invalid(
                "this member has no data to back up; take the backup from an active replica instead".into(),
            )
        })?;
        let summed = Arc::clone(&image);
        let checksum = tokio::task::spawn_blocking(move || summed.from(0).fold(0, crc32c::crc32c_append));
        let state_crc32c = checksum.await.map_err(|_| Refusal::ViewChanging)?;
        let header = BackupHeader {
            cluster: self.handle.status().view.as_ref().map_or(0, |view| view.cluster.0),
            name: self.name.clone(),
            member: self.handle.member().0,
            view: image.viewstamp.view,
            op: image.viewstamp.op,
            taken_us,
            state_bytes: image.size_bytes(),
            state_crc32c,
        };
        *self.current.lock() = Backup::Held { op: header.op, image, connection, used_at: Instant::now() };
        drop(place);
        drop(tokio::spawn(Arc::clone(self).free_when_idle(header.op)));
        Ok(header)
    }

    fn part(&self, wanted: u64, offset: u64) -> Result<Vec<u8>, Refusal> {
        let mut current = self.current.lock();
        let (image, used_at) = match &mut *current {
            Backup::Held { op, image, used_at, .. } if *op == wanted => (image, used_at),
            _ => {
                return Err(Refusal::Invalid(format!(
                    "the backup download has expired (log position {wanted}); run 'lockctl snapshot save' again"
                )));
            }
        };
        *used_at = Instant::now();
        let mut part = Vec::new();
        for piece in image.from(offset) {
            let room = BACKUP_PART_MAX_BYTES - part.len();
            part.extend_from_slice(&piece[..piece.len().min(room)]);
            if part.len() == BACKUP_PART_MAX_BYTES {
                break;
            }
        }
        if offset.saturating_add(part.len() as u64) >= image.size_bytes() {
            *current = Backup::None;
        }
        Ok(part)
    }

    /// Drops the snapshot of this op when its client disconnects or goes silent.
    async fn free_when_idle(self: Arc<Self>, begun: u64) {
        loop {
            let until = match &*self.current.lock() {
                Backup::Held { op, used_at, .. } if *op == begun => *used_at + IDLE_MAX,
                _ => return,
            };
            tokio::time::sleep_until(until).await;
            let mut current = self.current.lock();
            if current.is_free() {
                *current = Backup::None;
            }
        }
    }
}

impl Backup {
    fn is_free(&self) -> bool {
        match self {
            Backup::None => true,
            Backup::Starting => false,
            Backup::Held { connection, used_at, .. } => connection.strong_count() == 0 || used_at.elapsed() >= IDLE_MAX,
        }
    }
}

/// Splits a backup file into its header, its view if it has one, and its state.
pub(crate) fn read_file(file: &[u8]) -> Result<(BackupHeader, Option<View>, &[u8]), BackupError> {
    let (header, view, state) = BackupHeader::read_with_view(file)?;
    match postcard::take_from_bytes::<View>(view) {
        Ok((view, [])) if view.is_well_formed() => Ok((header, Some(view), state)),
        _ if view.is_empty() => Ok((header, None, state)),
        _ => Err(BackupError::Damaged("the list of members is malformed")),
    }
}

/// Records the current time if the member's state is up to date, and returns the last recorded time.
fn last_up_to_date_us(handle: &Handle, noted_us: &AtomicU64) -> u64 {
    let status = handle.status();
    if status.serving && (status.is_primary || handle.has_caught_up()) {
        noted_us.store(now_us(), Ordering::Relaxed);
    }
    noted_us.load(Ordering::Relaxed)
}

/// Returns the µs since 1970, or 0 if the clock is before that.
pub(crate) fn now_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}
