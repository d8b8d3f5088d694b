//! The replica thread, one round at a time. The test plays the log writer.

use std::any::Any;
use std::assert_matches;

use super::super::inbox::{AtOnce, Visit};
use super::super::shared_replica::SharedReplica;
use super::*;
use crate::shell::net::link::{Link, LinkContext};
use crate::shell::net::peers::Peers;
use crate::shell::storage::log_writer;
use crate::shell::storage::record_writer::WriterEvent;
use crate::{
    Application, Bootstrap, ClusterId, Control, Entry, Identity, Incarnation, Kind, Payload, Settings, Slot, SlotState,
    StateMachine, StoredState, Timing, View,
};

/// Records the notifications.
#[derive(Default)]
struct Listener(Vec<&'static str>);

impl StateMachine for Listener {
    fn apply(&mut self, _: u64, _: &[u8]) -> Vec<u8> {
        Vec::new()
    }
    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }
    fn restore(&mut self, _: &[u8]) -> Result<(), String> {
        Ok(())
    }
    fn hash(&self) -> u64 {
        0
    }
}

impl Application for Listener {
    fn serving(&mut self) {
        self.0.push("serving");
    }
    fn stopped_serving(&mut self) {
        self.0.push("stopped");
    }
    fn executed(&mut self) {
        self.0.push("executed");
    }
}

fn identity(member: u64) -> Identity {
    Identity { member: MemberId(member), incarnation: Incarnation(u128::from(member)) }
}

struct Fixture {
    thread: ReplicaThread<nvm_log::Store>,
    groups: Receiver<Vec<Record>>,
    link: Link,
}

impl Fixture {
    fn notifications(&mut self) -> &[&'static str] {
        let application = self.thread.replica.machine_mut().as_any();
        &application.downcast_ref::<Listener>().expect("the application of these tests").0
    }
}

/// Member 2 of two with a new store. Its link to member 1 is not connected.
fn fixture() -> Fixture {
    fixture_of(slots())
}

fn fixture_of(slots: Vec<Slot>) -> Fixture {
    let (inbox, requests) = Inbox::new();
    let inbox = Arc::new(inbox);
    let break_points = Arc::new(BreakPoints::default());
    let context = LinkContext {
        identity: parking_lot::Mutex::new(identity(2)),
        cluster: parking_lot::Mutex::new(ClusterId(0)),
        inbox: Arc::clone(&inbox),
        break_points: Arc::clone(&break_points),
        peers: Peers::default(),
        revisions: Default::default(),
        clocks: Default::default(),
        serving_view: Default::default(),
        tls: None,
    };
    let (spawn, spawned) = crossbeam_channel::unbounded();
    let mut links = Links::new(Arc::new(context), Box::new(move |link| drop(spawn.send(link))));
    links.add(MemberId(1), "127.0.0.1:1".parse().expect("an address"));
    let link = spawned.recv().expect("it is new");
    let members = slots.into_iter().map(|slot| (slot.member, slot.address, slot.kind)).collect();
    let settings = Settings {
        bootstrap: Bootstrap { name: "test".into(), members, mode: "nvm".into() },
        address: "a:2".into(),
        timing: Timing::default(),
        snapshot_every_bytes: 1 << 20,
        log_capacity_bytes: 16 << 20,
    };
    let recovered = StoredState {
        identity: identity(2),
        control: Control::default(),
        snapshot: None,
        skipped: None,
        entries: vec![],
        dead_bytes: 0,
    };
    let replica = Replica::new(settings, recovered, AnyApplication::new(Listener::default()), 1, 0).expect("a replica");
    let (writer, groups) = log_writer::queue();
    let thread = ReplicaThread {
        status: watch::channel(Arc::new(replica.status())).0,
        last_primary: watch::channel(None).0,
        replica,
        clock: Clock::start(),
        tick: Timing::default().tick,
        requests,
        inbox,
        writer: Writer::Thread(writer, std::thread::current()),
        links,
        break_points,
        catch_up: CatchUpReport::new(Instant::now(), 0, Default::default()),
        ring: None,
        skipped: Default::default(),
        state: ThreadState::default(),
    };
    Fixture { thread, groups, link }
}

fn slots() -> Vec<Slot> {
    let slot = |member| Slot {
        member: MemberId(member),
        incarnation: Incarnation(u128::from(member)),
        address: format!("a:{member}"),
        kind: Kind::Replica,
        state: SlotState::InSync,
    };
    vec![slot(1), slot(2)]
}

fn view() -> View {
    View { number: 1, parent: 0, cluster: ClusterId(5), primary: MemberId(1), slots: slots() }
}

impl Fixture {
    fn run_rounds(&mut self, count: usize) {
        for _ in 0..count {
            let mut ready = crossbeam_channel::Select::new();
            ready.recv(&self.thread.requests);
            let _is_tick_due = ready.ready_timeout(self.thread.pause()).is_err();
            drop(ready);
            assert!(self.thread.round(), "the member goes on");
        }
    }

    fn found_stored_was_sent(&mut self) -> bool {
        self.link.waiting().iter().any(|message| matches!(message, Message::FoundStored { .. }))
    }
}

#[test]
fn a_promise_is_sent_when_its_record_is_durable() {
    let mut bench = fixture();
    bench.thread.inbox.message(ClusterId(0), identity(1), Message::Found { view: view() });
    bench.run_rounds(3);
    let records = bench.groups.try_recv().expect("records");
    assert_matches!(&records[..], [Record::Control(Control { bootstrap_view: Some(_), .. })], "{records:?}");
    assert!(!bench.found_stored_was_sent());
    bench.thread.inbox.post_writer_event(WriterEvent::Durable(1));
    bench.run_rounds(1);
    assert!(bench.found_stored_was_sent());
}

#[test]
fn a_record_that_becomes_durable_in_a_round_is_handled_in_it() {
    let mut bench = fixture();
    bench.thread.inbox.message(ClusterId(0), identity(1), Message::Found { view: view() });
    bench.run_rounds(3);
    let inbox = Arc::clone(&bench.thread.inbox);
    let visit: Visit = Box::new(move |_| inbox.post_writer_event(WriterEvent::Durable(1)));
    for visit in [Box::new(|_: &mut dyn Any| {}), visit] {
        assert!(bench.thread.inbox.request(Request::Visit(visit)));
    }
    bench.run_rounds(1);
    assert!(bench.found_stored_was_sent(), "without a request the next round waits for a tick");
}

#[test]
fn under_load_commands_wait_a_limited_time_for_the_last_entry_to_commit() {
    let mut bench = fixture_of(slots().split_off(1));
    while !bench.thread.state.serving {
        bench.thread.inbox.post_writer_event(WriterEvent::Durable(bench.thread.state.last_record));
        bench.run_rounds(1);
        bench.groups.try_iter().for_each(drop);
    }
    let thread = &mut bench.thread;
    let start = 60_000_000;
    // Returns the number of ops in uncommitted entries.
    let submit = |thread: &mut ReplicaThread<_>, count: usize, now: Micros| {
        thread.handle_request(Request::SubmitAll { commands: vec![vec![1]; count], reply: oneshot::channel().0 });
        thread.process_pending(now);
        thread.replica.uncommitted_ops()
    };
    assert_eq!([4, 1, 2, 3].map(|count| submit(thread, count, start)), [4, 5, 5, 5]);
    assert_eq!(submit(thread, 1, start + BATCH_DELAY_MAX), 11);
    assert_eq!(submit(thread, 2, start + BATCH_DELAY_MAX), 11);
    thread.state.next_tick = Micros::MAX;
    assert!(thread.pause() <= Duration::from_micros(start + 2 * BATCH_DELAY_MAX), "it wakes for these commands");
    let output = std::mem::take(&mut thread.state.output);
    assert!(thread.carry_out(output));
    thread.inbox.record_writer_event(WriterEvent::Durable(thread.state.last_record));
    thread.take_durable();
    assert_eq!(submit(thread, 1, start + BATCH_DELAY_MAX), 3, "the commit ends the wait");
}

#[test]
fn messages_without_a_record_are_sent_first() {
    let mut bench = fixture();
    let send = |after| Send { to: MemberId(1), after, message: Message::StepDown { view: after } };
    let output = Output { send: vec![send(2), send(0), send(1)], ..Output::default() };
    bench.thread.state.durable = 1;
    assert!(bench.thread.carry_out(output));
    assert_eq!(bench.link.waiting(), [Message::StepDown { view: 0 }, Message::StepDown { view: 1 }]);
}

#[test]
fn a_failed_step_sends_no_messages() {
    let mut bench = fixture();
    let entry = Entry { viewstamp: Viewstamp::default(), previous: Viewstamp::default(), payload: Payload::Barrier };
    let (reply, mut answer) = tokio::sync::oneshot::channel();
    let tag = bench.thread.state.waiters.add_one(reply);
    let output = Output {
        persist: vec![Record::Append(Arc::new(entry))],
        send: vec![Send { to: MemberId(1), after: 0, message: Message::StepDown { view: 1 } }],
        answers: vec![(tag, Ok(vec![1]))],
        changes: Vec::new(),
        serving: Some(true),
        needs_skipped: false,
        executed_ops: 1,
        fault: Some("the state differs".into()),
        has_lost_entries: false,
    };
    bench.thread.state.output = output;
    assert!(!bench.thread.run_until_idle());
    assert!(bench.groups.is_empty() && bench.link.waiting().is_empty() && answer.try_recv().is_err());
    assert!(bench.notifications().is_empty());
    assert_eq!(bench.thread.inbox.fault().as_deref(), Some("the state differs"));
    assert!(!bench.thread.round());
}

#[test]
fn the_application_is_notified_only_while_it_serves() {
    let mut bench = fixture();
    let told = [(None, 1), (Some(true), 2), (None, 1), (Some(true), 1), (Some(false), 1), (None, 1), (Some(false), 0)];
    for (serving, executed_ops) in told {
        bench.thread.notify_application(serving, executed_ops);
    }
    assert_eq!(bench.notifications(), ["serving", "executed", "stopped", "serving", "stopped"]);
}

#[test]
fn a_request_does_not_overtake_queued_requests() {
    let mut bench = fixture();
    let inbox = Arc::clone(&bench.thread.inbox);
    let order = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let visit = |number: u32| {
        let order = Arc::clone(&order);
        Request::Visit(Box::new(move |_| order.lock().push(number)))
    };
    assert!(inbox.request(visit(1)), "it waits, because no thread handles requests at once yet");
    bench.run_rounds(1);
    let replica = Arc::new(SharedReplica::new(bench.thread));
    inbox.set_replica(Arc::downgrade(&replica) as std::sync::Weak<dyn AtOnce>);
    assert!(inbox.request(visit(2)));
    assert_eq!(*order.lock(), [1, 2], "this thread handles it");

    let nested = Arc::clone(&inbox);
    let third = visit(3);
    let fourth = visit(4);
    let first =
        Request::Visit(Box::new(move |_| assert!(nested.request(third), "it waits, because the replica is in use")));
    assert!(inbox.request(first) && inbox.request(fourth));
    assert_eq!(*order.lock(), [1, 2], "the fourth waits behind the third");
    inbox.end(Ending::Clean);
    replica.run();
    assert_eq!(*order.lock(), [1, 2, 3, 4]);
}

#[test]
fn only_a_clean_shutdown_finishes_pending_work() {
    for (ending, records) in [(Ending::Clean, 1), (Ending::Abrupt, 0)] {
        let mut bench = fixture();
        bench.thread.inbox.message(ClusterId(0), identity(1), Message::Found { view: view() });
        bench.thread.inbox.end(ending);
        assert!(!bench.thread.round());
        assert_eq!(bench.groups.len(), records, "{ending:?}");
    }
}

#[test]
fn a_message_is_held_until_its_record_is_durable() {
    let mut held = HeldMessages::default();
    for (after, view) in [(3, 30), (1, 10), (2, 20), (3, 31)] {
        held.hold(after, MemberId(2), Message::StepDown { view });
    }
    let views = |released: Vec<(MemberId, Message)>| -> Vec<u64> {
        let view = |message| match message {
            Message::StepDown { view } => view,
            other => panic!("{other:?}"),
        };
        released.into_iter().map(|(_, message)| view(message)).collect()
    };
    assert_eq!(views(held.release(0)), [0; 0]);
    assert_eq!(views(held.release(2)), [10, 20]);
    assert_eq!(views(held.release(3)), [30, 31]);
    assert_eq!(held.count, 0);
}

#[test]
fn waiting_messages_have_a_limit() {
    let mut held = HeldMessages::default();
    for _ in 0..2 * HELD_MAX_MESSAGES {
        held.hold(1, MemberId(2), Message::StepDown { view: 1 });
    }
    assert_eq!(held.release(1).len(), HELD_MAX_MESSAGES);
}
