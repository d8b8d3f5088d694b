//! Slowly reads all of a member's data, so that damage is found while the other members still have good copies.
//!
//! The copier replaces damaged extents, while a damaged database page stops the member (Y10).

use std::sync::Arc;
use std::time::Duration;

use rsm::Handle;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};

use super::extents::ExtentDir;
use super::state::keys;
use super::state::machine::Store;
use super::state::rows::Order;

/// Delay between the member's startup and the first pass.
const START_DELAY: Duration = Duration::from_secs(5);
/// Minimum interval between the starts of two passes.
const PASS_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Pause after each extent, or a similar amount of rows, which limits a pass to 10 MiB/s.
const STEP_PAUSE: Duration = Duration::from_millis(100);
const STEP_BYTES: usize = 1 << 20;
/// Per-row cost on top of its value, in bytes.
const ROW_BYTES: usize = 200;

pub(super) async fn run(handle: Handle, dir: Arc<ExtentDir>) {
    sleep(START_DELAY).await;
    loop {
        let began = Instant::now();
        let extents = async {
            for extent in dir.present() {
                let dir = Arc::clone(&dir);
                drop(spawn_blocking(move || dir.verify(extent)).await);
                sleep(STEP_PAUSE).await;
            }
        };
        tokio::join!(extents, read_rows(&handle));
        sleep_until(began + PASS_INTERVAL).await;
    }
}

async fn read_rows(handle: &Handle) -> Option<()> {
    let mut from = keys::HEAD;
    loop {
        let rows = handle.visit(|store: &mut Store| store.image().rows.clone()).await?;
        let step = move || {
            let mut bytes = 0;
            let last = rows.range(from.clone(), keys::END, Order::Ascending).find(|(_, value)| {
                bytes += ROW_BYTES + value.len();
                bytes >= STEP_BYTES
            });
            let next = last.map(|(key, _)| keys::after(&key));
            rows.verify(&from, &next.clone().unwrap_or(keys::END));
            next
        };
        from = spawn_blocking(step).await.ok()??;
        sleep(STEP_PAUSE).await;
    }
}
