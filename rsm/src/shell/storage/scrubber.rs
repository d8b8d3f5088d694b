//! Paces the *scrub*, which reads the store back from its device to find damage while the member still has the data in
//! memory. The replica thread then rewrites that data.
//!
//! The thread that writes the store does none of the reading. Each step runs on its own thread, which is joined only
//! after it has finished. A stopping member abandons the step, which is harmless because it only reads.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nvm_log::{Finding, ScrubReport, ScrubStep};

use crate::Damage;
use crate::shell::inbox::Inbox;
use crate::shell::storage::record_writer::RecordWriter;
use crate::shell::storage::store::RecordStore;

/// Number of bytes that one step reads. With [`STEP_PAUSE`], that comes to about 450 MiB per hour.
const STEP_BYTES: u64 = 512 << 10;
/// Pause between steps. A flush may queue behind a read in the device, so steps must be much rarer than flushes.
const STEP_PAUSE: Duration = Duration::from_secs(4);
/// Pause between rounds after startup or a finding, when the disk has not proved itself.
const ROUND_PAUSE_MIN: Duration = Duration::from_secs(5);
/// The pause doubles up to this time, because reads cost money on some storage, and a slow one can delay a write.
const ROUND_PAUSE_MAX: Duration = Duration::from_secs(30 * 60);

/// The state of one store's scrub.
pub(crate) struct Scrubber {
    running: Option<JoinHandle<Result<ScrubReport, nvm_log::Error>>>,
    next_step_at: Instant,
    /// Pause after the current round.
    round_pause: Duration,
}

impl Default for Scrubber {
    fn default() -> Self {
        Scrubber { running: None, next_step_at: Instant::now() + STEP_PAUSE, round_pause: ROUND_PAUSE_MIN }
    }
}

impl Scrubber {
    /// Concludes a step that has finished, or starts one that is due.
    ///
    /// # Errors
    /// Fails if the medium has failed, in which case the member must stop.
    pub(crate) fn poll<S: RecordStore>(
        &mut self,
        writer: &mut RecordWriter<S>,
        inbox: &Inbox,
    ) -> Result<(), nvm_log::Error> {
        let now = Instant::now();
        if let Some(finished) = self.running.take_if(|thread| thread.is_finished()) {
            let report = finished.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            let scrubbed = writer.conclude_scrub(report)?;
            request_repairs(&scrubbed.findings, inbox);
            if !scrubbed.findings.is_empty() {
                self.round_pause = ROUND_PAUSE_MIN;
            }
            if scrubbed.is_round_complete {
                self.next_step_at = now + self.round_pause;
                self.round_pause = ROUND_PAUSE_MAX.min(2 * self.round_pause);
            } else {
                self.next_step_at = now + STEP_PAUSE;
            }
        } else if self.running.is_none() && now >= self.next_step_at {
            // If no step starts now, try again at this time.
            self.next_step_at = now + ROUND_PAUSE_MIN;
            if let Some(step) = writer.next_scrub_step(STEP_BYTES) {
                self.start(step);
            }
        }
        Ok(())
    }

    fn start(&mut self, step: ScrubStep) {
        match std::thread::Builder::new().name("scrub".into()).spawn(|| step.run()) {
            Ok(thread) => self.running = Some(thread),
            Err(error) => {
                tracing::warn!(%error, "cannot start a thread for the background integrity check; trying again later")
            }
        }
    }
}

fn request_repairs(findings: &[Finding], inbox: &Inbox) {
    for finding in findings {
        let part = match finding {
            Finding::Log { ops } => format!("log entries {} to {}", ops.start(), ops.end()),
            Finding::Snapshot { op } => format!("the snapshot at log position {op}"),
            Finding::Control => "the control record".to_owned(),
            Finding::Superblock => "the superblock".to_owned(),
        };
        tracing::warn!(
            "found damage in the data directory ({part}); repairing it automatically, but the disk may be failing \
             and should be checked"
        );
        match finding {
            Finding::Log { ops } => inbox.note_damage(Damage::Log { op: *ops.start() }),
            Finding::Snapshot { .. } => inbox.note_damage(Damage::Snapshot),
            Finding::Control | Finding::Superblock => {}
        }
    }
}
