//! Reloads the certificates while the member is running, along with any other files that the application uses to check
//! its clients.
//!
//! New files are used only if they are complete and valid (see [`wire::Tls`]). Reading a partly written file is
//! harmless, because it is soon read again.

use std::sync::Arc;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{MissedTickBehavior, interval};
use wire::Tls;

use crate::Clients;

/// Interval between checks of the files.
const INTERVAL: Duration = Duration::from_secs(2);

/// Reloads files when they change, and all files on SIGHUP.
pub(crate) fn watch_files<C: Clients>(tls: Option<Tls>, clients: Arc<C>) -> impl Future<Output = ()> + Send {
    let hang_up = signal(SignalKind::hangup());
    let mut hang_up = hang_up
        .inspect_err(
            |error| tracing::warn!(%error, "cannot install a handler for SIGHUP; restart the member to try again"),
        )
        .ok();
    async move {
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let hung_up = async {
                match &mut hang_up {
                    Some(hang_up) => drop(hang_up.recv().await),
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                _ = ticks.tick() => {
                    if let Some(tls) = &tls {
                        tls.refresh();
                    }
                    clients.refresh(false);
                }
                () = hung_up => {
                    if let Some(tls) = &tls {
                        tls.read_again();
                    }
                    clients.refresh(true);
                }
            }
        }
    }
}
