//! The records that a member has asked its medium to store, by number.

use crate::{Control, Micros, Output, Record, RecordNumber};

/// Which records have been requested, and which of them are durable.
#[derive(Clone, Debug)]
pub(super) struct Records {
    /// The last record requested.
    last: RecordNumber,
    /// All records up to this one are durable.
    durable: RecordNumber,
    /// The record with which this run entered the last view. 0 if an earlier run entered it.
    view_entry_record: RecordNumber,
    /// The last control record, with its number. The number is 0 if an earlier run stored it.
    control: (Control, RecordNumber),
    /// When a record last became durable, or when this member last saw that none was waiting.
    flushed_at: Micros,
}

impl Records {
    pub(super) fn new(now: Micros, stored: Control) -> Self {
        Records { last: 0, durable: 0, view_entry_record: 0, control: (stored, 0), flushed_at: now }
    }

    /// Asks for a record to be stored, and returns its number.
    pub(super) fn request(&mut self, record: Record, out: &mut Output) -> RecordNumber {
        self.last += 1;
        if let Record::Control(control) | Record::Install { control, .. } = &record {
            self.control = (control.clone(), self.last);
        }
        out.persist.push(record);
        self.last
    }

    /// Returns the number of a record that contains `control`. Requests a new record only if the last one differs, so
    /// that repeated messages cause no extra flushes.
    pub(super) fn request_control(&mut self, control: Control, out: &mut Output) -> RecordNumber {
        if self.control.0 == control { self.control.1 } else { self.request(Record::Control(control), out) }
    }

    pub(super) fn durable(&self) -> RecordNumber {
        self.durable
    }

    pub(super) fn last(&self) -> RecordNumber {
        self.last
    }

    pub(super) fn is_durable(&self, number: RecordNumber) -> bool {
        number <= self.durable
    }

    pub(super) fn on_durable(&mut self, now: Micros, number: RecordNumber) {
        assert!(number <= self.last, "only a record that was asked for can become durable");
        self.durable = self.durable.max(number);
        self.flushed_at = now;
    }

    /// The record that must be durable before a message of the last view is sent (S2).
    pub(super) fn entered(&self) -> RecordNumber {
        self.view_entry_record
    }

    /// Whether the last control record has this view, and is durable when the record [`Self::view_entry_record`] is.
    pub(super) fn entered_covers(&self, view: u64) -> bool {
        let (control, number) = &self.control;
        *number <= self.view_entry_record && control.config.as_ref().is_some_and(|config| config.last.number == view)
    }

    pub(super) fn enter_view(&mut self, number: RecordNumber) {
        self.view_entry_record = number;
    }

    /// Notes that no record is waiting, so the medium does not count as stalled.
    pub(super) fn note_idle(&mut self, now: Micros) {
        self.flushed_at = now;
    }

    /// Whether records have waited for longer than `limit`.
    pub(super) fn is_stalled(&self, now: Micros, limit: Micros) -> bool {
        now > self.flushed_at + limit
    }

    /// Renumbers the records so that the last durable one is 0, and returns the amount subtracted.
    #[cfg(any(test, feature = "model"))]
    pub(super) fn renumber(&mut self, now: Micros) -> RecordNumber {
        let by = std::mem::take(&mut self.durable);
        self.last -= by;
        self.view_entry_record = self.view_entry_record.saturating_sub(by);
        self.control.1 = self.control.1.saturating_sub(by);
        self.flushed_at = now;
        by
    }
}
