//! Waiting for the cluster after the command has exited.

use std::pin::pin;
use std::time::Duration;

use crate::output::failure::{Failure, exit};
use crate::output::say;
use crate::process::signals::{Request, Signals};

/// Time after which a wait is reported, and can be interrupted by a signal. The delay keeps a signal that was meant for
/// the command from cancelling a request that the cluster is about to answer.
pub(super) const SILENT_WAIT: Duration = Duration::from_millis(2500);

/// The state shared by these waits.
#[derive(Debug, Default)]
pub(super) struct PostExitWaits {
    is_reported: bool,
    is_interrupted: bool,
}

impl PostExitWaits {
    /// Waits for a step that finishes by itself when the locks are lost. Fails if a signal has interrupted this wait or
    /// an earlier one. A SIGTERM that the command received counts too.
    pub(super) async fn wait<T>(&mut self, step: impl Future<Output = T>, signals: &mut Signals) -> Result<T, Failure> {
        let mut step = pin!(step);
        if let Ok(done) = tokio::time::timeout(SILENT_WAIT, &mut step).await {
            return Ok(done);
        }

        self.is_interrupted |= signals.has_sigterm();
        if !self.is_interrupted && !self.is_reported {
            self.is_reported = true;
            say(
                "the command has exited, but the cluster is not responding; waiting to report the result (press Ctrl-C \
                to stop waiting)",
            );
        }
        while !self.is_interrupted {
            tokio::select! {
                done = &mut step => return Ok(done),
                request = signals.next() => {
                    self.is_interrupted = matches!(request, Request::End(_) | Request::TerminalSignal(_));
                }
            }
        }
        Err(Failure::new(exit::UNAVAILABLE, "a signal interrupted the wait for the cluster"))
    }
}
