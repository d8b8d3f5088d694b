//! Makes records durable in sequence order, many per flush. It has no thread, so any shell can use it.
//!
//! - A record is reported as durable only after a flush that followed its write.
//! - Entries in one group may reach the medium in any order before their flush. None of them has been reported yet, and
//!   a reopened log uses only those with no gap before them.
//! - A control record is stored separately from the log, so there is a flush before and after it. Of several
//!   consecutive control records, only the last is written.
//! - The log is released after the snapshot that covers it is durable, and before the replica learns that, because from
//!   then on the replica relies on the free space.
//! - After an error, nothing is written or reported.
//! - If there is no room for a snapshot, the previous one stays. This is reported before the
//!   snapshot's record counts as durable.

use crate::shell::storage::store::RecordStore;
use crate::{Mirror, Record, RecordNumber, Viewstamp};

/// An event that the writer reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriterEvent {
    /// All records up to this one are durable.
    Durable(RecordNumber),
    /// There was no room for this entry's snapshot. See [`crate::Input::NoRoom`].
    NoRoom(Viewstamp),
}

/// Writes records to a store and counts them.
#[derive(Debug)]
pub struct RecordWriter<S> {
    store: S,
    /// The last record that was written.
    written: RecordNumber,
    /// The last record that is durable.
    durable: RecordNumber,
    /// A snapshot for which there was no room. Its remaining parts are skipped.
    abandoned_snapshot: Option<Viewstamp>,
    has_failed: bool,
}

impl<S: RecordStore> RecordWriter<S> {
    /// A writer for a store that was just opened. Records are numbered from 1.
    pub fn new(store: S) -> Self {
        RecordWriter { store, written: 0, durable: 0, abandoned_snapshot: None, has_failed: false }
    }

    /// Makes the records durable in order. After each flush it reports the last durable record.
    ///
    /// # Errors
    /// Fails if the store cannot be written. Only what was reported is durable, and all later calls fail.
    pub fn carry_out(&mut self, records: &[Record], report: impl FnMut(WriterEvent)) -> Result<(), nvm_log::Error> {
        if self.has_failed {
            return Err(nvm_log::Error::Poisoned); // A half-finished write must not be continued.
        }
        let result = self.write_all(records, report);
        self.has_failed = result.is_err();
        result
    }

    fn write_all(&mut self, records: &[Record], mut report: impl FnMut(WriterEvent)) -> Result<(), nvm_log::Error> {
        let mut superseded = 0;
        for (index, record) in records.iter().enumerate() {
            let next = records.get(index + 1);
            if let (Record::Control(_), Some(Record::Control(_))) = (record, next) {
                superseded += 1;
                continue;
            }
            self.write(record, 1 + std::mem::take(&mut superseded), &mut report)?;
        }
        self.flush(&mut report)
    }

    /// Writes a record, which counts as `count` records if it replaces earlier control records.
    fn write(
        &mut self,
        record: &Record,
        count: RecordNumber,
        report: &mut impl FnMut(WriterEvent),
    ) -> Result<(), nvm_log::Error> {
        match record {
            // Changes at the end of the log share the next flush.
            Record::Append(entry) => self.store.append(entry)?,
            Record::TruncateAfter { op } => self.store.truncate_after(*op)?,
            // Any other record has a flush before and after it, so that records become durable in their order.
            _ => {
                self.flush(report)?;
                self.write_between_flushes(record, report)?;
                self.written += count;
                return self.flush(report);
            }
        }
        self.written += count;
        Ok(())
    }

    /// Writes a record other than an entry or a truncation, and releases the part of the log that it makes redundant.
    fn write_between_flushes(
        &mut self,
        record: &Record,
        report: &mut impl FnMut(WriterEvent),
    ) -> Result<(), nvm_log::Error> {
        match record {
            Record::Control(control) => self.store.set_control(control)?,
            Record::Install { image, keep_suffix, control } => self.store.install(image, *keep_suffix, control)?,
            Record::Repair { entries } => {
                let is_repaired = self.store.repair(entries)?;
                if !is_repaired {
                    tracing::warn!("cannot repair the log now; the next snapshot will replace the damaged part");
                }
            }
            Record::SnapshotPart { .. } | Record::Snapshot { .. } | Record::Reserve { .. } => {
                let had_room = self.write_snapshot(record, report)?;
                if !had_room {
                    return Ok(()); // The previous snapshot stays, and needs the log after it.
                }
            }
            Record::Release { .. } | Record::Append(_) | Record::TruncateAfter { .. } => {}
        }

        let released = match record {
            Record::Snapshot { release, .. } => *release,
            Record::Release { op } => *op,
            // The replica has dropped these entries.
            Record::Install { image, keep_suffix: true, .. } => image.viewstamp.op,
            _ => 0,
        };
        if released > 0 {
            // The snapshot must be durable before the entries that it covers are gone.
            self.store.flush()?;
            self.store.release_prefix(released)?;
        }
        Ok(())
    }

    /// Writes part of a snapshot, or reserves room for another member's. Returns `false` if there is no room.
    fn write_snapshot(
        &mut self,
        record: &Record,
        report: &mut impl FnMut(WriterEvent),
    ) -> Result<bool, nvm_log::Error> {
        let (viewstamp, written) = match record {
            Record::SnapshotPart { viewstamp, offset: 1.., .. } if self.abandoned_snapshot == Some(*viewstamp) => {
                return Ok(false);
            }
            Record::Snapshot { image, .. } if self.abandoned_snapshot.take() == Some(image.viewstamp) => {
                return Ok(false);
            }
            Record::SnapshotPart { viewstamp, offset, bytes } => {
                self.abandoned_snapshot = None;
                (*viewstamp, self.store.write_snapshot_part(*viewstamp, *offset, bytes))
            }
            Record::Snapshot { image, .. } => (image.viewstamp, self.store.write_snapshot(image)),
            Record::Reserve { viewstamp, bytes } => (*viewstamp, self.store.reserve_snapshot(*bytes)),
            _ => return Ok(true),
        };
        let Err(error @ nvm_log::Error::NoSpace { .. }) = written else { return written.map(|()| true) };
        tracing::warn!(%error, "no room for a snapshot, so the log will keep growing; free up disk space");
        if matches!(record, Record::SnapshotPart { .. }) {
            self.abandoned_snapshot = Some(viewstamp);
        }
        report(WriterEvent::NoRoom(viewstamp));
        Ok(false)
    }

    /// Makes the mirror record durable (S14).
    ///
    /// # Errors
    /// Same as [`Self::carry_out`].
    pub fn set_mirror(&mut self, mirror: Option<Mirror>) -> Result<(), nvm_log::Error> {
        self.change_store(|store| store.set_mirror(mirror))
    }

    /// See [`RecordStore::require_revision`].
    pub(crate) fn require_revision(&mut self, revision: u32) -> Result<(), nvm_log::Error> {
        self.change_store(|store| store.require_revision(revision))
    }

    fn change_store(
        &mut self,
        change: impl FnOnce(&mut S) -> Result<(), nvm_log::Error>,
    ) -> Result<(), nvm_log::Error> {
        if self.has_failed {
            return Err(nvm_log::Error::Poisoned);
        }
        let result = change(&mut self.store);
        self.has_failed = result.is_err();
        result
    }

    /// The store's counters.
    pub fn statistics(&self) -> nvm_log::Statistics {
        self.store.statistics()
    }

    /// Checks about this many bytes of the store, and returns what is damaged.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn scrub(&mut self, budget_bytes: u64) -> Result<Vec<nvm_log::Finding>, nvm_log::Error> {
        if self.has_failed {
            return Ok(Vec::new());
        }
        let findings = self.store.scrub(budget_bytes)?;
        self.repair_control(&findings)?;
        Ok(findings)
    }

    /// See [`RecordStore::next_scrub_step`].
    pub(crate) fn next_scrub_step(&self, budget_bytes: u64) -> Option<nvm_log::ScrubStep> {
        if self.has_failed { None } else { self.store.next_scrub_step(budget_bytes) }
    }

    /// See [`RecordStore::conclude_scrub`].
    pub(crate) fn conclude_scrub(
        &mut self,
        report: Result<nvm_log::ScrubReport, nvm_log::Error>,
    ) -> Result<nvm_log::Scrubbed, nvm_log::Error> {
        if self.has_failed {
            return Err(nvm_log::Error::Poisoned);
        }
        let scrubbed = self.store.conclude_scrub(report)?;
        self.repair_control(&scrubbed.findings)?;
        Ok(scrubbed)
    }

    fn repair_control(&mut self, findings: &[nvm_log::Finding]) -> Result<(), nvm_log::Error> {
        if findings.contains(&nvm_log::Finding::Control) {
            self.store.flush()?; // Writes the control record again.
        }
        Ok(())
    }

    /// Closes the store cleanly.
    ///
    /// # Errors
    /// Fails if the store cannot be written.
    pub fn close(self) -> Result<(), nvm_log::Error> {
        self.store.close()
    }

    fn flush(&mut self, report: &mut impl FnMut(WriterEvent)) -> Result<(), nvm_log::Error> {
        if self.durable < self.written {
            self.store.flush()?;
            self.durable = self.written;
            report(WriterEvent::Durable(self.durable));
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::assert_matches;
    use std::sync::Arc;

    use super::*;
    use crate::{Control, Entry, Payload, SnapshotImage, Viewstamp};

    /// A store that records the calls.
    #[derive(Default)]
    pub(in super::super) struct Journal {
        calls: Vec<String>,
        fails_at: Option<&'static str>,
        /// The space for snapshots, in bytes.
        room: Option<u64>,
    }

    impl Journal {
        pub(in super::super) fn failing_at(call: &'static str) -> Self {
            Journal { fails_at: Some(call), ..Journal::default() }
        }

        fn record_call(&mut self, call: impl Into<String>) -> Result<(), nvm_log::Error> {
            let call = call.into();
            if self.fails_at == Some(&*call) {
                return Err(nvm_log::Error::Poisoned);
            }
            self.calls.push(call);
            Ok(())
        }
    }

    impl RecordStore for Journal {
        fn append(&mut self, entry: &Entry) -> Result<(), nvm_log::Error> {
            self.record_call(format!("append {}", entry.viewstamp.op))
        }
        fn truncate_after(&mut self, op: u64) -> Result<(), nvm_log::Error> {
            self.record_call(format!("truncate {op}"))
        }
        fn set_control(&mut self, control: &Control) -> Result<(), nvm_log::Error> {
            self.record_call(format!("control {}", control.bootstrap_view.is_some()))
        }
        fn write_snapshot_part(&mut self, at: Viewstamp, offset: u64, part: &[u8]) -> Result<(), nvm_log::Error> {
            let end = offset + part.len() as u64;
            self.record_call(format!("part {}: {offset} to {end}", at.op))?;
            if self.room.is_some_and(|room| end > room) { Err(nvm_log::Error::NoSpace { bytes: end }) } else { Ok(()) }
        }
        fn write_snapshot(&mut self, image: &SnapshotImage) -> Result<(), nvm_log::Error> {
            self.record_call(format!("snapshot {}", image.viewstamp.op))?;
            if self.room == Some(0) { Err(nvm_log::Error::NoSpace { bytes: 1 }) } else { Ok(()) }
        }
        fn install(&mut self, image: &SnapshotImage, keep: bool, _: &Control) -> Result<(), nvm_log::Error> {
            self.record_call(format!("install {} {keep}", image.viewstamp.op))
        }
        fn release_prefix(&mut self, op: u64) -> Result<(), nvm_log::Error> {
            self.record_call(format!("release {op}"))
        }
        fn flush(&mut self) -> Result<(), nvm_log::Error> {
            self.record_call("flush")
        }
        fn close(self) -> Result<(), nvm_log::Error> {
            Ok(())
        }
    }

    pub(in super::super) fn append(op: u64) -> Record {
        Record::Append(Arc::new(Entry {
            viewstamp: Viewstamp { view: 1, op },
            previous: Viewstamp { view: 1, op: op - 1 },
            payload: Payload::Batch(vec![vec![]]),
        }))
    }

    fn durable_record_number(told: WriterEvent) -> RecordNumber {
        match told {
            WriterEvent::Durable(token) => token,
            WriterEvent::NoRoom(_) => panic!("there is room"),
        }
    }

    fn control() -> Record {
        Record::Control(Control::default())
    }

    fn image(op: u64) -> Arc<SnapshotImage> {
        Arc::new(SnapshotImage::new(Viewstamp { view: 1, op }))
    }

    /// The calls and the reports, as one line.
    fn trace(records: &[Record]) -> String {
        let mut writer = RecordWriter::new(Journal::default());
        let mut reports = Vec::new();
        writer.carry_out(records, |told| reports.push(durable_record_number(told))).expect("written");
        format!("{} | {reports:?}", writer.store.calls.join(", "))
    }

    #[test]
    fn a_group_of_log_records_shares_one_flush() {
        let records = [append(1), append(2), Record::TruncateAfter { op: 1 }, append(2)];
        assert_eq!(trace(&records), "append 1, append 2, truncate 1, append 2, flush | [4]");
    }

    #[test]
    fn there_is_a_flush_before_and_after_a_control_record() {
        let records = [append(1), control(), append(2)];
        assert_eq!(trace(&records), "append 1, flush, control false, flush, append 2, flush | [1, 2, 3]");
    }

    #[test]
    fn only_the_last_of_several_control_records_is_written() {
        let last = Record::Control(Control { bootstrap_view: Some(view()), config: None });
        let records = [control(), control(), last, append(1)];
        assert_eq!(trace(&records), "control true, flush, append 1, flush | [3, 4]");
    }

    #[test]
    fn the_log_is_released_when_the_snapshot_is_durable() {
        let records = [append(1), Record::Snapshot { image: image(1), release: 7 }, append(2)];
        let expected = "append 1, flush, snapshot 1, flush, release 7, flush, append 2, flush | [1, 2, 3]";
        assert_eq!(trace(&records), expected);
        assert_eq!(trace(&[Record::Snapshot { image: image(1), release: 0 }]), "snapshot 1, flush | [1]");
    }

    #[test]
    fn entries_do_not_wait_for_a_part_of_a_snapshot() {
        let part = |offset| {
            let viewstamp = Viewstamp { view: 1, op: 1 };
            Record::SnapshotPart { viewstamp, offset, bytes: Arc::new(vec![0; 9]) }
        };
        let records = [append(1), part(0), append(2), part(9)];
        let expected = "append 1, flush, part 1: 0 to 9, flush, append 2, flush, part 1: 9 to 18, flush | [1, 2, 3, 4]";
        assert_eq!(trace(&records), expected);
    }

    #[test]
    fn a_snapshot_that_runs_out_of_space_does_not_block_the_log() {
        let part = |op, offset| {
            let viewstamp = Viewstamp { view: 1, op };
            Record::SnapshotPart { viewstamp, offset, bytes: Arc::new(vec![0; 9]) }
        };
        let told_of = |room, records: &[Record]| {
            let mut writer = RecordWriter::new(Journal { room: Some(room), ..Journal::default() });
            let mut told = Vec::new();
            writer.carry_out(records, |what| told.push(what)).expect("written");
            writer.carry_out(&[append(9)], |what| told.push(what)).expect("the store goes on");
            let kept = writer.store.calls.into_iter().filter(|call| call != "flush" && !call.starts_with("append"));
            (kept.collect::<Vec<_>>(), told)
        };
        let durable = WriterEvent::Durable;
        let no_room = |op| WriterEvent::NoRoom(Viewstamp { view: 1, op });
        let whole = |op| Record::Snapshot { image: image(op), release: 7 };
        let (calls, told) = told_of(10, &[part(5, 0), part(5, 9), part(5, 18), whole(5), part(5, 0)]);
        assert_eq!(
            calls,
            ["part 5: 0 to 9", "part 5: 9 to 18", "part 5: 0 to 9"],
            "nothing is released, and it can be tried again"
        );
        assert_eq!(told, [durable(1), no_room(5), durable(2), durable(3), durable(4), durable(5), durable(6)]);
        let (calls, told) = told_of(0, &[whole(5), whole(5)]);
        assert_eq!(calls, ["snapshot 5", "snapshot 5"]);
        assert_eq!(told, [no_room(5), durable(1), no_room(5), durable(2), durable(3)]);
    }

    #[test]
    fn an_installed_snapshot_is_durable_before_later_records() {
        let install = Record::Install { image: image(5), keep_suffix: true, control: Control::default() };
        assert_eq!(trace(&[install, append(6)]), "install 5 true, flush, release 5, flush, append 6, flush | [1, 2]");
    }

    #[test]
    fn an_installed_snapshot_releases_the_log() {
        // A witness installs a snapshot to free its log, so the space must be freed immediately.
        let install = |keep_suffix| Record::Install { image: image(5), keep_suffix, control: Control::default() };
        assert_eq!(trace(&[install(true)]), "install 5 true, flush, release 5, flush | [1]");
        assert_eq!(trace(&[install(false)]), "install 5 false, flush | [1]");
    }

    #[test]
    fn record_numbers_continue_in_the_next_group() {
        let mut writer = RecordWriter::new(Journal::default());
        let mut reports = Vec::new();
        for group in [vec![append(1)], vec![], vec![append(2), append(3)]] {
            writer.carry_out(&group, |told| reports.push(durable_record_number(told))).expect("written");
        }
        assert_eq!(reports, [1, 3]);
    }

    #[test]
    fn after_a_failed_flush_nothing_is_reported_durable() {
        let mut writer = RecordWriter::new(Journal::failing_at("flush"));
        let result = writer.carry_out(&[append(1)], |told| panic!("{told:?} was reported"));
        assert_matches!(result, Err(nvm_log::Error::Poisoned));
    }

    #[test]
    fn after_an_error_nothing_is_written() {
        let mut writer = RecordWriter::new(Journal::failing_at("append 1"));
        assert!(writer.carry_out(&[append(1)], |_| {}).is_err());
        assert!(writer.carry_out(&[append(2)], |_| {}).is_err());
        assert_eq!(writer.store.calls, [""; 0]);
    }

    fn view() -> crate::View {
        crate::View { number: 1, parent: 0, cluster: crate::ClusterId(1), primary: crate::MemberId(1), slots: vec![] }
    }
}
