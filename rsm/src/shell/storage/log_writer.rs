//! The log writer: a thread around a [`RecordWriter`]. It is used if a flush takes longer than
//! waking another thread.
//!
//! Groups of records are written in order, and the member stops after an error. Between groups, the thread polls the
//! [`Scrubber`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::Thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded};

use crate::shell::inbox::{Ending, Inbox};
use crate::shell::storage::record_writer::{RecordWriter, WriterEvent};
use crate::shell::storage::scrubber::Scrubber;
use crate::shell::storage::store::RecordStore;
use crate::{Mirror, Record};

/// Maximum number of queued groups. If the medium hangs and the queue fills up, the replica thread blocks, and the
/// other members then treat this one as failed.
const QUEUE_MAX_GROUPS: usize = 1024;
/// Maximum number of records in one flush, so that the first one does not wait long.
const GROUP_MAX_RECORDS: usize = 256;
/// How often an idle log writer polls the scrubber.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Where the replica thread sends its records.
pub(crate) enum Writer<S> {
    /// To the log writer's thread, which must be unparked for each group.
    Thread(Sender<Vec<Record>>, Thread),
    /// Directly to the store, if it is in memory.
    Inline(RecordWriter<S>, Scrubber),
}

impl<S: RecordStore> Writer<S> {
    /// Takes the records out of the vector. Returns `false` if the log writer has stopped.
    pub(crate) fn take(&mut self, records: &mut Vec<Record>, inbox: &Inbox) -> bool {
        match self {
            Writer::Thread(groups, thread) => {
                let is_sent = groups.send(std::mem::take(records)).is_ok();
                thread.unpark();
                is_sent
            }
            Writer::Inline(writer, _) => {
                let result = write(writer, records, inbox, |event| inbox.record_writer_event(event));
                records.clear();
                result.map_err(|error| inbox.fail(fault_message(&error))).is_ok()
            }
        }
    }

    /// Whether the log writer is keeping up. If not, [`Self::take`] may block.
    pub(crate) fn has_room(&self) -> bool {
        match self {
            Writer::Thread(groups, _) => groups.len() < QUEUE_MAX_GROUPS / 2,
            Writer::Inline(..) => true,
        }
    }

    /// Makes the mirror record durable. Returns `false` if that failed.
    pub(crate) fn set_mirror(&mut self, mirror: Option<Mirror>, inbox: &Inbox) -> bool {
        match self {
            Writer::Thread(..) => false,
            Writer::Inline(writer, _) => {
                writer.set_mirror(mirror).map_err(|error| inbox.fail(fault_message(&error))).is_ok()
            }
        }
    }

    /// Publishes the counters of a store that is written directly.
    pub(crate) fn report(&self, inbox: &Inbox) {
        if let Writer::Inline(writer, _) = self {
            inbox.counts.set_store(writer.statistics());
        }
    }

    /// Continues the scrub of a store that is written directly, if it is due.
    pub(crate) fn on_tick(&mut self, inbox: &Inbox) {
        if let Writer::Inline(writer, scrubber) = self
            && let Err(error) = scrubber.poll(writer, inbox)
        {
            inbox.fail(fault_message(&error));
        }
    }

    /// Stops the writer. Its thread writes any queued records first.
    pub(crate) fn end(self, inbox: &Inbox) {
        match self {
            Writer::Thread(groups, thread) => {
                drop(groups);
                thread.unpark();
            }
            Writer::Inline(writer, _) => finish(writer, inbox),
        }
    }
}

/// The queue of the log writer's thread.
pub(crate) fn queue() -> (Sender<Vec<Record>>, Receiver<Vec<Record>>) {
    bounded(QUEUE_MAX_GROUPS)
}

/// The log writer's thread. It exits when the replica thread drops the queue, when the member stops abruptly, or after
/// an error.
pub(crate) fn run<S: RecordStore>(mut writer: RecordWriter<S>, groups: &Receiver<Vec<Record>>, inbox: &Arc<Inbox>) {
    let mut scrubber = Scrubber::default();
    while let Some(records) = next_records(groups) {
        if inbox.ending() == Ending::Abrupt {
            return; // Like a crash, this writes nothing more and does not close the store.
        }

        let written = write(&mut writer, &records, inbox, |event| inbox.post_writer_event(event));
        if let Err(error) = written.and_then(|()| scrubber.poll(&mut writer, inbox)) {
            inbox.fail(fault_message(&error));
            return;
        }

        inbox.counts.set_store(writer.statistics());
    }
    finish(writer, inbox);
}

/// Waits for records, and merges the queued groups so that they share a flush. The result is empty if none arrive in
/// time, so that the scrub also runs on an idle member, and `None` if the replica thread has dropped the queue.
fn next_records(groups: &Receiver<Vec<Record>>) -> Option<Vec<Record>> {
    // A blocking receive would first spin and yield, on a core that the acknowledgement needs.
    let mut next = groups.try_recv();
    if matches!(next, Err(TryRecvError::Empty)) {
        std::thread::park_timeout(IDLE_POLL_INTERVAL);
        next = groups.try_recv();
    }
    let mut records = match next {
        Ok(records) => records,
        Err(TryRecvError::Empty) => Vec::new(),
        Err(TryRecvError::Disconnected) => return None,
    };

    while records.len() < GROUP_MAX_RECORDS {
        let Ok(more) = groups.try_recv() else { break };
        records.extend(more);
    }
    Some(records)
}

/// Stores the needed revision, and then makes the records durable. The replica thread raises that revision before it
/// passes on the records that need it.
fn write<S: RecordStore>(
    writer: &mut RecordWriter<S>,
    records: &[Record],
    inbox: &Inbox,
    report: impl FnMut(WriterEvent),
) -> Result<(), nvm_log::Error> {
    writer.require_revision(inbox.needed_revision.load(Ordering::SeqCst))?;
    writer.carry_out(records, report)
}

fn finish<S: RecordStore>(writer: RecordWriter<S>, inbox: &Inbox) {
    if inbox.ending() == Ending::Clean
        && let Err(error) = writer.close()
    {
        inbox.fail(fault_message(&error));
    }
}

/// The reason why the member stops.
pub(crate) fn fault_message(error: &nvm_log::Error) -> String {
    use nvm_log::Error::{Full, NoRoom, NoSnapshot, NoSpace, NotContiguous, OutOfRange, TooLarge, Unrepaired};
    let what = match error {
        Full { .. } | NoSnapshot | NotContiguous { .. } | OutOfRange { .. } | TooLarge { .. } | Unrepaired { .. } => {
            return format!(
                "cannot write to the data directory: {error}. Restart this member, and report the error with its log"
            );
        }
        error if !error.is_out_of_space() => return format!("cannot write to the data directory: {error}"),
        NoSpace { bytes } => format!("a snapshot of {bytes} bytes from another member does not fit"),
        NoRoom { bytes, .. } => format!("a new log of {bytes} bytes does not fit"),
        _ => "the log cannot be written".into(),
    };
    format!("the disk is full, so {what}; free up space and restart this member, which will then catch up")
}

#[cfg(test)]
mod tests {
    use super::super::record_writer::tests::{Journal, append};
    use super::*;

    #[test]
    fn a_failing_store_stops_the_member_with_one_line() {
        let (inbox, _requests) = Inbox::new();
        let (groups, waiting) = queue();
        groups.send(vec![append(1), append(2)]).expect("room");
        groups.send(vec![append(3)]).expect("room");
        drop(groups);
        let inbox = Arc::new(inbox);
        run(RecordWriter::new(Journal::failing_at("append 2")), &waiting, &inbox);
        let line = inbox.fault().expect("a fault");
        assert!(line.starts_with("cannot write to the data directory: ") && !line.contains('\n'), "{line}");
        assert_eq!((inbox.durable(), inbox.ending()), (0, Ending::Abrupt));
    }

    #[test]
    fn a_full_disk_is_reported_with_the_missing_space() {
        let dir = std::path::PathBuf::from("/data");
        let source = std::io::ErrorKind::StorageFull.into();
        let full = nvm_log::Error::Io { doing: "flushing the log", source };
        let errors = [(nvm_log::Error::NoSpace { bytes: 4711 }, "4711"), (full, "the log")];
        for (error, what) in errors.into_iter().chain([(nvm_log::Error::NoRoom { dir, bytes: 4711 }, "4711")]) {
            let line = fault_message(&error);
            assert!(line.starts_with("the disk is full, ") && line.contains(what), "{line}");
            assert!(line.contains("; free up space") && !line.contains('\n'), "{line}");
        }
    }

    #[test]
    fn waiting_records_are_written_as_one_group() {
        let (inbox, _requests) = Inbox::new();
        let (groups, waiting) = queue();
        for op in 1..=3 {
            groups.send(vec![append(op)]).expect("room");
        }
        drop(groups);
        let inbox = Arc::new(inbox);
        let journal = Journal::failing_at("append 4");
        run(RecordWriter::new(journal), &waiting, &inbox);
        assert_eq!((inbox.durable(), inbox.fault()), (3, None));
    }
}
