//! A copy of a list that is refreshed in the background, so that a slow or unresponsive cluster does not delay a
//! search.

use std::sync::Arc;

use lock_client::QueryError;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::{LOAD_WAIT, read_pause};
use crate::jobs::now_ms;
use crate::sessions::Refusal;

#[derive(Default)]
pub(super) struct Refreshed<T>(watch::Sender<State<T>>);

#[derive(Default)]
struct State<T> {
    latest: Latest<T>,
    is_reading: bool,
    /// The earliest time for the next refresh.
    next_refresh_at: Option<Instant>,
}

/// The results of the refreshes so far.
#[derive(Default)]
pub(super) struct Latest<T> {
    /// Result of the last complete refresh.
    pub(super) copy: Option<Arc<T>>,
    /// When that refresh started, in ms since 1970. Nothing in the copy is older.
    pub(super) updated_ms: Option<u64>,
    /// Why the last refresh failed.
    pub(super) problem: Option<Refusal>,
}

impl<T: Default + Send + Sync + 'static> Refreshed<T> {
    /// Starts `read` if a refresh is due, and waits up to [`LOAD_WAIT`] for it. Besides the copy, `read` returns the
    /// number of rows it read, which lengthens the delay before the next refresh.
    pub(super) async fn get(
        &self,
        read: impl Future<Output = Result<(T, usize), QueryError>> + Send + 'static,
    ) -> Latest<T> {
        let must_read = self.0.send_if_modified(|state| {
            let is_due = state.next_refresh_at.is_none_or(|due| due <= Instant::now());
            if !is_due || state.is_reading {
                return false;
            }
            state.is_reading = true;
            true
        });
        if must_read {
            let state = self.0.clone();
            let read = Box::pin(read);
            drop(tokio::spawn(async move {
                let began_ms = now_ms();
                let read = read.await;
                state.send_modify(|state| state.finish(read, began_ms));
            }));
        }
        drop(timeout(LOAD_WAIT, self.0.subscribe().wait_for(|state| !state.is_reading)).await);
        let latest = &self.0.borrow().latest;
        Latest { copy: latest.copy.clone(), updated_ms: latest.updated_ms, problem: latest.problem.clone() }
    }

    /// Drops the copy, so that the next search reads the list again.
    pub(super) fn forget(&self) {
        self.0.send_modify(|state| *state = State { is_reading: state.is_reading, ..State::default() });
    }
}

impl<T> State<T> {
    fn finish(&mut self, read: Result<(T, usize), QueryError>, began_ms: u64) {
        self.is_reading = false;
        self.next_refresh_at = Some(Instant::now() + read_pause(read.as_ref().map_or(0, |(_, rows)| *rows)));
        match read {
            Ok((copy, _)) => {
                self.latest = Latest { copy: Some(Arc::new(copy)), updated_ms: Some(began_ms), problem: None };
            }
            Err(error) => self.latest.problem = Some(error.into()),
        }
    }
}
