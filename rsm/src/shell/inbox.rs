//! The replica thread's queue, and the values that other threads set for it.
//!
//! No thread ever waits for the replica thread: if the queue is full, messages are dropped and commands are rejected.
//! Anything that must not be lost, such as the number of durable records, is a value that the replica thread reads in
//! each round. The replica thread can therefore wait for the log writer without deadlocking.

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::Thread;

use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::commit_note::CommitNote;
use super::statistics::Counts;
use crate::core::limits::WAITING_MAX_COMMANDS;
use crate::shell::storage::mirror_copy::LogCopy;
use crate::shell::storage::record_writer::WriterEvent;
use crate::{
    Change, ChangeError, ClusterId, Damage, Identity, Incarnation, MemberId, MemoryId, Message, RecordNumber,
    Rejection, SnapshotImage, Viewstamp,
};

/// Maximum number of waiting requests, which is a few milliseconds of work.
const QUEUE_MAX: usize = 16 << 10;
/// The part of the queue that commands leave free for messages. Without it, client overload would look like a member
/// failure.
const RESERVED_FOR_MESSAGES: usize = QUEUE_MAX / 2;
/// Maximum size of the waiting messages in bytes. More are dropped.
const MESSAGES_MAX_BYTES: usize = 64 << 20;

/// The answer to a command.
pub(super) type CommandResult = Result<Vec<u8>, Rejection>;

/// The answer to a membership change: the number of the view that made it.
pub(super) type ChangeResult = Result<u64, ChangeError>;

/// A function to run on the application.
pub(super) type Visit = Box<dyn FnOnce(&mut dyn Any) + Send>;

/// A request for the replica thread.
pub(super) enum Request {
    Message {
        cluster: ClusterId,
        from: Identity,
        message: Message,
        size_bytes: usize,
    },
    Submit {
        command: Vec<u8>,
        urgent: bool,
        reply: oneshot::Sender<CommandResult>,
    },
    SubmitAll {
        commands: Vec<Vec<u8>>,
        reply: oneshot::Sender<Vec<CommandResult>>,
    },
    Unreachable(MemberId, Option<Incarnation>),
    HandOver(Option<MemberId>),
    /// Hands over to this member. The reply is the view in which the handover was proposed, if it was.
    Promote(MemberId, oneshot::Sender<Option<u64>>),
    Change(Change, oneshot::Sender<ChangeResult>),
    Visit(Visit),
    /// Another member has lost its memory and asks for a copy of its log.
    Copy(Identity, MemoryId, oneshot::Sender<Result<LogCopy, String>>),
    /// Requests a snapshot that includes everything executed so far.
    Snapshot(oneshot::Sender<Arc<SnapshotImage>>),
    /// Makes the replica thread read the values that are not in the queue.
    Wake,
}

/// The replica, as seen by the threads that submit requests. See `shared_replica.rs`.
pub(super) trait AtOnce: Send + Sync {
    /// Handles a request if the replica is lightly loaded, and otherwise hands it back.
    fn at_once(&self, request: Request) -> Option<Request>;
}

/// How the member should stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(super) enum Ending {
    /// It keeps running.
    Running = 0,
    /// It finishes outstanding requests first.
    Clean = 1,
    /// It stops immediately, as if it had crashed.
    Abrupt = 2,
}

/// The queue as other threads see it.
pub(super) struct Inbox {
    requests: Sender<Request>,
    /// The replica, and its thread, which is unparked for the requests in the queue.
    replica: OnceLock<(Weak<dyn AtOnce>, Thread)>,
    waiting_commands: AtomicUsize,
    message_bytes: AtomicUsize,
    /// See [`Inbox::set_gathering`].
    is_gathering: AtomicBool,
    durable: AtomicU64,
    no_room: Mutex<Vec<Viewstamp>>,
    damage: Mutex<Vec<Damage>>,
    ending: AtomicU8,
    fault: Mutex<Option<String>>,
    /// See [`crate::Output::has_lost_entries`].
    pub(super) has_lost_entries: AtomicBool,
    dropped_messages: AtomicU64,
    /// The revision that the store must record before its next records.
    pub(super) needed_revision: AtomicU32,
    /// See [`crate::Handle::is_founder`].
    pub(super) is_founder: AtomicBool,
    pub(super) commit_note: CommitNote,
    pub(super) counts: Counts,
}

impl Inbox {
    pub(super) fn new() -> (Inbox, Receiver<Request>) {
        let (requests, receiver) = bounded(QUEUE_MAX);
        let inbox = Inbox {
            requests,
            replica: OnceLock::new(),
            waiting_commands: AtomicUsize::new(0),
            message_bytes: AtomicUsize::new(0),
            is_gathering: AtomicBool::new(false),
            durable: AtomicU64::new(0),
            no_room: Mutex::default(),
            damage: Mutex::default(),
            ending: AtomicU8::new(Ending::Running as u8),
            fault: Mutex::new(None),
            has_lost_entries: AtomicBool::new(false),
            dropped_messages: AtomicU64::new(0),
            needed_revision: AtomicU32::new(0),
            is_founder: AtomicBool::new(false),
            commit_note: CommitNote::default(),
            counts: Counts::default(),
        };
        (inbox, receiver)
    }

    /// From now on, this replica handles requests immediately when it can. Call this on the replica thread.
    pub(super) fn set_replica(&self, replica: Weak<dyn AtOnce>) {
        drop(self.replica.set((replica, std::thread::current())));
    }

    /// Sets whether new commands have to wait for the next entry anyway. If so, they do not wake the replica thread, so
    /// its next wait must end when that entry is due. Call this before the thread checks the queue.
    pub(super) fn set_gathering(&self, is_gathering: bool) {
        self.is_gathering.store(is_gathering, Ordering::SeqCst);
    }

    /// Adds a request to the queue, and wakes the replica thread if it has to act.
    fn enqueue(&self, request: Request) -> Result<(), Rejection> {
        let can_wait = matches!(request, Request::SubmitAll { .. });
        self.requests.try_send(request).map_err(|error| match error {
            TrySendError::Full(_) => Rejection::Busy,
            TrySendError::Disconnected(_) => Rejection::NotPrimary { hint: None },
        })?;
        if can_wait && self.is_gathering.load(Ordering::SeqCst) {
            return Ok(());
        }
        if let Some((_, thread)) = self.replica.get() {
            thread.unpark();
        }
        Ok(())
    }

    /// Handles a request immediately, or queues it.
    fn handle_or_enqueue(&self, request: Request) -> Result<(), Rejection> {
        let unhandled = match self.replica.get().and_then(|(replica, _)| replica.upgrade()) {
            Some(replica) => replica.at_once(request),
            None => Some(request),
        };
        match unhandled {
            Some(request) => self.enqueue(request),
            None => Ok(()),
        }
    }

    /// Queues a message from another member, or drops it if there is no room.
    pub(super) fn message(&self, cluster: ClusterId, from: Identity, message: Message) {
        let size_bytes = size_bytes(&message);
        let before = self.message_bytes.fetch_add(size_bytes, Ordering::Relaxed);
        let has_room = before + size_bytes <= MESSAGES_MAX_BYTES;
        // The calling thread may handle normal-operation messages itself. Others can be slow.
        let is_quick = matches!(message, Message::Append { .. } | Message::Ack { .. } | Message::Heartbeat { .. });
        let request = Request::Message { cluster, from, message, size_bytes };

        let sent = if !has_room {
            Err(Rejection::Busy)
        } else if is_quick {
            self.handle_or_enqueue(request)
        } else {
            self.enqueue(request)
        };
        if sent.is_err() {
            self.message_bytes.fetch_sub(size_bytes, Ordering::Relaxed);
            self.dropped_messages.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Queues commands, or rejects them if there is no room or the member has stopped.
    pub(super) fn submit(&self, request: Request) -> Result<(), Rejection> {
        let commands = command_count(&request);
        let before = self.waiting_commands.fetch_add(commands, Ordering::Relaxed);
        let room = before + commands <= WAITING_MAX_COMMANDS && self.requests.len() < QUEUE_MAX - RESERVED_FOR_MESSAGES;
        let sent = if room { self.handle_or_enqueue(request) } else { Err(Rejection::Busy) };
        if sent.is_err() {
            self.waiting_commands.fetch_sub(commands, Ordering::Relaxed);
        }
        sent
    }

    /// Queues any other request. Returns `false` if there is no room.
    pub(super) fn request(&self, request: Request) -> bool {
        match request {
            Request::Visit(_) => {
                self.requests.len() < QUEUE_MAX - RESERVED_FOR_MESSAGES && self.handle_or_enqueue(request).is_ok()
            }
            request => self.enqueue(request).is_ok(),
        }
    }

    /// Records an event from the log writer's thread.
    pub(super) fn post_writer_event(&self, told: WriterEvent) {
        self.record_writer_event(told);
        // If the queue is full, the replica thread is awake and will read the values.
        drop(self.handle_or_enqueue(Request::Wake));
    }

    /// Records an event from a store that the replica thread writes itself.
    pub(super) fn record_writer_event(&self, told: WriterEvent) {
        match told {
            WriterEvent::Durable(token) => self.durable.store(token, Ordering::Release),
            WriterEvent::NoRoom(viewstamp) => self.no_room.lock().push(viewstamp),
        }
    }

    /// The snapshots for which there was no room. Read [`Self::durable`] first, so that every such snapshot up to that
    /// record is included.
    pub(super) fn take_snapshots_without_room(&self) -> Vec<Viewstamp> {
        std::mem::take(&mut *self.no_room.lock())
    }

    pub(super) fn durable(&self) -> RecordNumber {
        self.durable.load(Ordering::Acquire)
    }

    /// Records damage in the store. For the log, only the first damaged op is kept.
    pub(super) fn note_damage(&self, damage: Damage) {
        let mut noted = self.damage.lock();
        let known = noted.iter_mut().find(|known| std::mem::discriminant(*known) == std::mem::discriminant(&damage));
        match (known, damage) {
            (Some(Damage::Log { op: first }), Damage::Log { op }) => *first = op.min(*first),
            (Some(_), _) => {}
            (None, damage) => noted.push(damage),
        }
        drop(noted);
        self.wake();
    }

    pub(super) fn take_damage(&self) -> Vec<Damage> {
        std::mem::take(&mut *self.damage.lock())
    }

    /// Stops the member with this reason. If there are several, the first one wins.
    pub(super) fn fail(&self, line: String) {
        self.fault.lock().get_or_insert(line);
        self.end(Ending::Abrupt);
    }

    pub(super) fn fault(&self) -> Option<String> {
        self.fault.lock().clone()
    }

    pub(super) fn end(&self, ending: Ending) {
        self.ending.fetch_max(ending as u8, Ordering::AcqRel);
        self.wake();
    }

    pub(super) fn ending(&self) -> Ending {
        match self.ending.load(Ordering::Acquire) {
            0 => Ending::Running,
            1 => Ending::Clean,
            _ => Ending::Abrupt,
        }
    }

    /// Updates the counters for a request that the replica thread has taken from the queue.
    pub(super) fn on_dequeued(&self, request: &Request) {
        match request {
            Request::Message { size_bytes, .. } => {
                self.message_bytes.fetch_sub(*size_bytes, Ordering::Relaxed);
            }
            request => {
                self.waiting_commands.fetch_sub(command_count(request), Ordering::Relaxed);
            }
        }
    }

    /// Number of dropped messages.
    pub(super) fn dropped_messages(&self) -> u64 {
        self.dropped_messages.load(Ordering::Relaxed)
    }

    /// Wakes the replica thread. If the queue is full, the thread is awake and will read the
    /// values.
    fn wake(&self) {
        drop(self.enqueue(Request::Wake));
    }
}

fn command_count(request: &Request) -> usize {
    match request {
        Request::Submit { .. } => 1,
        Request::SubmitAll { commands, .. } => commands.len(),
        _ => 0,
    }
}

/// Approximate size of a message in bytes.
pub(super) fn size_bytes(message: &Message) -> usize {
    /// Upper bound for a message that contains no entries, snapshot pieces or views.
    const PLAIN_MESSAGE_BYTES: usize = 256;
    let payload = match message {
        Message::Append { entries, .. } | Message::Entries { entries, .. } | Message::Kept { entries, .. } => {
            entries.iter().map(|entry| entry.size_bytes()).sum()
        }
        Message::Chunk { bytes, .. } => bytes.len(),
        Message::Paxos(_) | Message::Ask(_) | Message::Configuration(_) | Message::Found { .. } => 4096,
        _ => 0,
    };
    PLAIN_MESSAGE_BYTES + payload
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Incarnation, Viewstamp};

    fn submit(inbox: &Inbox) -> Result<(), Rejection> {
        let (reply, _) = oneshot::channel();
        inbox.submit(Request::Submit { command: vec![1], urgent: false, reply })
    }

    fn chunk(size: usize) -> Message {
        Message::Chunk { view: 1, viewstamp: Viewstamp::default(), offset: 0, bytes: vec![0; size] }
    }

    const FROM: Identity = Identity { member: MemberId(2), incarnation: Incarnation(2) };

    #[test]
    fn a_flood_of_commands_leaves_room_for_messages() {
        let (inbox, requests) = Inbox::new();
        while submit(&inbox).is_ok() {}
        assert_eq!(submit(&inbox), Err(Rejection::Busy));
        assert_eq!(requests.len(), QUEUE_MAX - RESERVED_FOR_MESSAGES);
        inbox.message(ClusterId(1), FROM, chunk(1));
        assert_eq!((requests.len(), inbox.dropped_messages()), (QUEUE_MAX - RESERVED_FOR_MESSAGES + 1, 0));
        inbox.on_dequeued(&requests.recv().expect("a command"));
        inbox.on_dequeued(&requests.recv().expect("a command"));
        assert_eq!(submit(&inbox), Ok(()));
    }

    #[test]
    fn messages_over_the_size_limit_are_dropped() {
        let (inbox, requests) = Inbox::new();
        for _ in 0..65 {
            inbox.message(ClusterId(1), FROM, chunk(1 << 20));
        }
        assert_eq!((requests.len(), inbox.dropped_messages()), (63, 2));
        inbox.on_dequeued(&requests.recv().expect("a message"));
        inbox.message(ClusterId(1), FROM, chunk(1 << 20));
        assert_eq!(inbox.dropped_messages(), 2);
    }

    #[test]
    fn commands_for_a_stopped_member_are_not_executed() {
        let (inbox, requests) = Inbox::new();
        drop(requests);
        assert_eq!(submit(&inbox), Err(Rejection::NotPrimary { hint: None }));
    }

    #[test]
    fn all_snapshots_without_room_are_reported() {
        let (inbox, _requests) = Inbox::new();
        let own = Viewstamp { view: 1, op: 5 };
        let fetched = Viewstamp { view: 1, op: 9 };
        for told in
            [WriterEvent::NoRoom(own), WriterEvent::Durable(1), WriterEvent::NoRoom(fetched), WriterEvent::Durable(2)]
        {
            inbox.record_writer_event(told);
        }
        assert_eq!(inbox.durable(), 2);
        assert_eq!(inbox.take_snapshots_without_room(), [own, fetched]);
        assert_eq!(inbox.take_snapshots_without_room(), []);
    }

    #[test]
    fn only_the_first_fault_is_kept() {
        let (inbox, _requests) = Inbox::new();
        inbox.end(Ending::Clean);
        inbox.fail("first".into());
        inbox.fail("second".into());
        inbox.end(Ending::Clean);
        assert_eq!((inbox.fault().as_deref(), inbox.ending()), (Some("first"), Ending::Abrupt));
    }
}
