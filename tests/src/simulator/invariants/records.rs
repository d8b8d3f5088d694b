//! Passes each record to the checks in the other files, both when it is requested and when it becomes durable.

use rsm::{Incarnation, Record};

use super::{Check, Invariants};
use crate::simulator::image::Image;

impl Invariants {
    /// Checks that a record requested by a core does not undo a promise, a vote or a committed entry.
    pub(crate) fn check_record(&mut self, before: &Image, record: &Record) -> Check {
        match record {
            Record::Append(_)
            | Record::SnapshotPart { .. }
            | Record::Release { .. }
            | Record::Reserve { .. }
            | Record::Repair { .. } => Ok(()),
            Record::Control(control) | Record::Install { control, .. } => {
                self.check_control_update(&before.control, control)?;
                match record {
                    Record::Install { image, .. } => self.check_snapshot_in_history(image.viewstamp, &image.joined()),
                    _ => Ok(()),
                }
            }
            Record::Snapshot { image, .. } => self.check_snapshot_in_history(image.viewstamp, &image.joined()),
            Record::TruncateAfter { op } => self.check_no_committed_truncated(before, *op),
        }
    }

    /// Called when a record becomes durable. The checks only consider a view or an entry once it is durable or has been
    /// sent, because until then a crash can erase it without any other member having seen it.
    pub(crate) fn on_durable(&mut self, holder: Incarnation, record: &Record) -> Check {
        self.counters.count_record(record);
        match record {
            Record::Append(entry) => {
                self.ledger.note_entry(entry)?;
                self.ledger.note_held(holder, entry.viewstamp);
            }
            Record::Install { image, .. } => self.ledger.note_installed(holder, image.viewstamp.op),
            // A snapshot that is stored again to replace a damaged one drops nothing.
            Record::Snapshot { image, release: 1.. } => self.witness_drops(holder, image)?,
            _ => {}
        }
        match record {
            Record::Control(control) | Record::Install { control, .. } => {
                self.note_vote(holder, control);
                let Some(config) = &control.config else { return Ok(()) };
                self.knows_view(holder, config.last.number);
                self.check_decided_view(&config.last)
            }
            _ => Ok(()),
        }
    }
}
